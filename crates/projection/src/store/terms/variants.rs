//! Extra search terms (*variants*): words split from adjacent symbols, and unaccented spellings.
//!
//! Invariant: the terms that release 0.4.0 stores for a text are still stored, and variants come in addition, because
//! a view that was built without variants is searched with those terms.

use std::collections::BTreeSet;

use phalanx_actors::projection::Table;
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

use super::stored_terms;

/// Characters that users omit when searching: apostrophes, and invisible ones such as soft hyphens.
const UNTYPED: [char; 9] = [
    '\'', '’', 'ʻ', 'ʼ', '\u{ad}', '\u{200b}', '\u{200c}', '\u{200d}', '\u{2060}',
];

/// Whether a searchable view's tables lack spelling variants, as those built by release 0.4.0 or earlier do.
pub(crate) fn lacks_variants(tables: &[Table]) -> bool {
    let is_searchable = |view: &Table| view.shown().any(|it| view.is_searchable(&it.name));
    tables.first().is_some_and(is_searchable) && !tables.iter().any(Table::has_variants)
}

/// The terms of a text, and their variants.
pub(super) fn with_variants(text: &str) -> BTreeSet<String> {
    let mut terms = stored_terms(text);
    if text.contains(is_spelt_symbol) {
        let mut spaced = String::new();
        for character in text.chars() {
            match is_spelt_symbol(character) {
                true => spaced.extend([' ', character, ' ']),
                false => spaced.push(character),
            }
        }
        terms.extend(stored_terms(&spaced));
    }
    if text.contains(UNTYPED) {
        terms.extend(stored_terms(&text.replace(UNTYPED, "")));
    }
    let mut variants = Vec::new();
    for term in terms.iter().filter(|term| !term.is_ascii()) {
        let spelling = plain(term.chars());
        if spelling != *term {
            variants.push(plain_term(&spelling));
        }
    }
    terms.extend(variants);
    terms
}

/// Whether `character` is a symbol such as `™`, `№` or `²`, which normalization turns into letters or digits that
/// would merge with the adjacent word.
fn is_spelt_symbol(character: char) -> bool {
    let is_symbol = !character.is_alphanumeric()
        || matches!(
            character,
            '¹' | '²' | '³' | '\u{2070}'..='\u{2079}' // Superscripts
                | '¼'..='¾' | '\u{2150}'..='\u{215f}' // Fractions
                | '\u{2460}'..='\u{24ff}' // In circles and parentheses
        );
    is_symbol
        && !character.is_ascii()
        && std::iter::once(character).nfkd().any(char::is_alphanumeric)
}

/// The term for a word's unaccented variant. No word starts with `~`, so a `[search]` filter never matches this term.
pub(crate) fn plain_term(spelling: &str) -> String {
    format!("~{spelling}")
}

/// Strips accents and expands ligatures in a lowercase word.
pub(crate) fn plain(word: impl Iterator<Item = char>) -> String {
    let mut spelling = String::new();
    for letter in word.filter_map(base) {
        // These letters are mapped here rather than in `base`, because changing the output of `base` would invalidate
        // existing pagination cursors.
        match letter {
            'æ' => spelling.push_str("ae"),
            'œ' => spelling.push_str("oe"),
            'þ' => spelling.push_str("th"),
            'ð' => spelling.push('d'),
            'ŋ' => spelling.push('n'),
            'ŧ' => spelling.push('t'),
            _ => spelling.push(letter),
        }
    }
    spelling
}

/// Returns `character` without its accents, or `None` if it is itself an accent. The vowel points of Hebrew and Arabic
/// count as accents. The combining marks of Asian scripts do not, because people never omit them when writing.
pub(crate) fn base(character: char) -> Option<char> {
    let is_accent = |it: char| it < '\u{700}' && is_combining_mark(it);
    let mut parts = std::iter::once(character).nfd();
    match parts.next()? {
        first if is_accent(first) => None,
        _ if !parts.all(is_accent) => Some(character),
        // Unicode normalization does not separate a stroke from its letter, so map these letters explicitly.
        'ø' => Some('o'),
        'ł' => Some('l'),
        'đ' => Some('d'),
        'ħ' => Some('h'),
        first => Some(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_variants_stay_the_same() {
        for (text, terms) in [
            ("Plain text", "plain text"),
            ("Acme™Pro", "acme acmetmpro pro tm"),
            ("№5 m²", "2 5 m m2 no no5"),
            ("Café™", "café cafétm tm ~cafe ~cafetm"),
            ("CŒUR Ǽsir Þórð", "cœur ~aesir ~coeur ~thord þórð ǽsir"),
            ("ガ Ａ１", "a1 ガ"),
        ] {
            assert_eq!(Vec::from_iter(with_variants(text)).join(" "), terms);
        }
    }
}
