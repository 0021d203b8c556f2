//! The terms tables of a view: one row for each item of a list and each word of a searchable text.
//!
//! They are stored like the view's other tables, so search gives the same rows in every store, and checksums and
//! scrubs cover them. Invariant: a row's terms are a function of its stored value, and change in the same transaction
//! as the row. That function is part of the stored format.

pub(crate) mod variants;

use std::collections::BTreeSet;

use phalanx_actors::projection::{ColumnKind, Key, Value, terms_table};
use phalanx_actors::views::{Change, Columns, Dialect, Stored};
use ring::digest::{SHA256, digest};
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

use super::database::Connection;
use super::sql::TableSql;
use super::sqlite::checksums::TableDigest;
use crate::state::build::Build;
use crate::state::error::StoreError;

/// Words are truncated to this length, to fit PostgreSQL's index.
const MAX_WORD_CHARS: usize = 64;

/// The number of terms to collect before writing them.
const BATCH_TERMS: usize = 4096;

/// The terms under which a text is indexed.
fn stored_terms(text: &str) -> BTreeSet<String> {
    let runs = runs(text);
    let terms = runs
        .iter()
        .flat_map(|run| run.chunks(1).chain(run.windows(2)));
    terms.map(term).collect()
}

/// The terms that a text must have to match `search`. In scripts without spaces, each term is a pair of adjacent
/// characters, so that a match depends on the order of the characters.
pub(crate) fn search_terms<T: FromIterator<String>>(search: &str) -> T {
    let runs = runs(search);
    let terms = runs
        .iter()
        .flat_map(|run| run.windows(run.len().clamp(1, 2)));
    terms.map(term).collect()
}

fn term(parts: &[String]) -> String {
    let characters = parts.iter().flat_map(|part| part.chars());
    characters.take(MAX_WORD_CHARS).collect()
}

/// Splits case-folded, normalized text into runs of letters and digits. A run holds one word or, in
/// scripts without spaces, one string per character with its combining marks.
fn runs(text: &str) -> Vec<Vec<String>> {
    // Fold via upper case, so that `ß` equals `ss` and `ς` equals `σ`.
    let folded = text.nfkd().flat_map(char::to_lowercase);
    let folded = folded.flat_map(char::to_uppercase);
    let mut runs: Vec<Vec<String>> = Vec::new();
    let mut run: Vec<String> = Vec::new();
    // Recompose (NFC), so that a Hangul syllable is one character.
    for character in folded.flat_map(char::to_lowercase).nfc() {
        let in_unspaced = run.last().is_some_and(|part| part.starts_with(is_unspaced));
        // Skip zero-width spaces and joiners: users cannot see them, and do not type them in a search.
        if in_unspaced && matches!(character, '\u{200b}'..='\u{200d}') {
            continue;
        }
        if is_combining_mark(character) {
            // Drop a combining dot after `i`, so that `İ`, which lowercases to `i` plus that dot, matches `i`.
            if let Some(part) = run.last_mut()
                && !(character == '\u{307}' && part.ends_with('i'))
            {
                part.push(character);
            }
            continue;
        }
        let is_letter = character.is_alphanumeric();
        if !run.is_empty() && (!is_letter || is_unspaced(character) != in_unspaced) {
            runs.push(std::mem::take(&mut run));
        }
        if is_letter {
            match run.last_mut() {
                Some(word) if !in_unspaced => word.push(character),
                _ => run.push(character.to_string()),
            }
        }
    }
    if !run.is_empty() {
        runs.push(run);
    }
    runs
}

/// Whether a character's script has no spaces between words or (in Korean) before particles.
fn is_unspaced(character: char) -> bool {
    matches!(
        character,
        '\u{0e00}'..='\u{0eff}' // Thai and Lao
            | '\u{1000}'..='\u{109f}' // Myanmar
            | '\u{1100}'..='\u{11ff}' // Hangul letters
            | '\u{1780}'..='\u{17ff}' // Khmer
            | '\u{3005}'..='\u{3007}' // Han repetition, closing and zero
            | '\u{3040}'..='\u{30ff}' // Kana
            | '\u{3400}'..='\u{9fff}' // Han
            | '\u{ac00}'..='\u{d7ff}' // Hangul syllables
            | '\u{20000}'..='\u{3ffff}' // Rare Han
    )
}

/// Keeps the terms table of one column in step with the view.
#[derive(Debug)]
pub(crate) struct Terms {
    /// The column's index in the view.
    column: usize,
    is_list: bool,
    has_variants: bool,
    /// The index of the terms table among the view's tables.
    table: usize,
    sql: TableSql,
}

/// A row to insert into or delete from a terms table.
struct Entry<'a> {
    /// This entry's key, the term, and the key of the view's row.
    values: [Value; 3],
    is_added: bool,
    cause: &'a Change<'a>,
}

impl Terms {
    /// Creates a `Terms` for each terms table of a view build.
    pub(crate) fn of(build: &Build, dialect: Dialect) -> Vec<Self> {
        let Some(view) = build.tables.first() else {
            return Vec::new();
        };
        let columns = view.columns.iter().enumerate();
        let terms = columns.filter_map(|(at, column)| {
            let name = terms_table(&column.name);
            let table = build.tables.iter().position(|table| table.name == name)?;
            let definition = build.tables.get(table)?;
            Some(Self {
                column: at,
                is_list: view.kind(&column.name) == ColumnKind::List,
                has_variants: definition.has_variants(),
                table,
                sql: TableSql::new(definition, dialect, &build.stored_as(&name)),
            })
        });
        terms.collect()
    }

    /// Updates the terms table for `changes`, which must include the old rows.
    pub(crate) async fn write(
        &mut self,
        mut connection: Connection<'_>,
        changes: &[Change<'_>],
        tally: &mut TableDigest,
    ) -> Result<(), StoreError> {
        let mut entries = Vec::new();
        for change in changes {
            if change.columns.contains(self.column) {
                self.add_entries(change, &mut entries)?;
            }
            if entries.len() >= BATCH_TERMS {
                self.store(connection.reborrow(), &entries, tally).await?;
                entries.clear();
            }
        }
        self.store(connection, &entries, tally).await
    }

    fn add_entries<'a>(
        &self,
        cause: &'a Change<'a>,
        entries: &mut Vec<Entry<'a>>,
    ) -> Result<(), StoreError> {
        let before = match cause.stored {
            Stored::Row(row) => self.terms(row),
            Stored::Absent => BTreeSet::new(),
            Stored::Unknown => {
                let rows = format!("{:?}", cause.key);
                return Err(StoreError::Unread { rows });
            }
        };
        let after = cause.values.map(|row| self.terms(row)).unwrap_or_default();
        let row = key_hash(cause.key);
        entries.extend(before.symmetric_difference(&after).map(|term| Entry {
            // The key has a fixed length, which fits any index, and keeps a row's entries adjacent.
            values: [
                format!("{row}{}", hash(term.as_bytes())).into(),
                term.into(),
                cause.key.clone(),
            ],
            is_added: after.contains(term),
            cause,
        }));
        Ok(())
    }

    fn terms(&self, row: &[Value]) -> BTreeSet<String> {
        match row.get(self.column) {
            // `Rows::put` ensures that a list column holds an array of strings.
            Some(Value::Text(text)) if self.is_list => {
                serde_json::from_str(text).unwrap_or_default()
            }
            Some(Value::Text(text)) if self.has_variants => variants::with_variants(text),
            Some(Value::Text(text)) => stored_terms(text),
            _ => BTreeSet::new(),
        }
    }

    async fn store(
        &mut self,
        connection: Connection<'_>,
        entries: &[Entry<'_>],
        tally: &mut TableDigest,
    ) -> Result<(), StoreError> {
        let changes = self.changes(entries);
        self.sql.write(connection, changes, tally).await
    }

    fn changes<'a>(&self, entries: &'a [Entry<'_>]) -> Vec<Change<'a>> {
        let mut changes = Vec::with_capacity(entries.len());
        for entry in entries {
            let [key, ..] = &entry.values;
            let row = entry.values.as_slice();
            let (values, stored) = match entry.is_added {
                true => (Some(row), Stored::Absent),
                false => (None, Stored::Row(row)),
            };
            changes.push(Change {
                table: self.table,
                key,
                values,
                stored,
                columns: Columns::ALL,
                position: entry.cause.position,
            });
        }
        changes
    }
}

fn key_hash(key: &Key) -> String {
    match key {
        Value::Null => hash(&[]),
        Value::Text(text) => hash(text.as_bytes()),
        Value::Integer(number) => hash(&number.to_le_bytes()),
        Value::Boolean(yes) => hash(&[u8::from(*yes)]),
        Value::Time(time) => hash(&time.as_microsecond().to_le_bytes()),
    }
}

/// Returns the first 128 bits of the SHA-256 hash, in hex. The hash is cryptographic because users choose the keys and
/// terms, and must not be able to cause a collision.
fn hash(bytes: &[u8]) -> String {
    let digest = digest(&SHA256, bytes);
    let first = digest.as_ref().first_chunk::<16>().copied();
    let first = first.unwrap_or_default();
    format!("{:032x}", u128::from_be_bytes(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(text: &str) -> Vec<String> {
        stored_terms(text).into_iter().collect()
    }

    #[test]
    fn words_are_runs_of_letters_and_digits() {
        assert_eq!(
            sorted("  O'Neil-Ada, 42%\0\"ada\"*"),
            ["42", "ada", "neil", "o"]
        );
        assert_eq!(sorted("rust東京go"), ["go", "rust", "京", "東", "東京"]);
        assert_eq!(sorted("हिन्दी").len(), 1);
        assert_eq!(sorted(&"x".repeat(5000)), ["x".repeat(MAX_WORD_CHARS)]);
        assert!(sorted(" -- \u{2764}\u{fe0f}").is_empty());
    }

    #[test]
    fn letter_case_and_normal_form_do_not_count_and_accents_do() {
        for (one, other) in [
            ("Straße", "STRASSE"),
            ("ΟΔΟΣ", "οδος"),
            ("İzmir", "izmir"),
            ("Caf\u{e9}", "CAFE\u{301}"),
            ("\u{fb01}n", "\u{ff26}in"),
        ] {
            assert_eq!(stored_terms(one), search_terms(other), "{one}");
        }
        assert_ne!(stored_terms("caf\u{e9}"), search_terms("cafe"));
    }

    #[test]
    fn unspaced_scripts_are_found_by_adjacent_characters() {
        for (text, search, is_found) in [
            ("ซ่อมจักรยานด่วน", "จักรยาน", true),
            ("ซ่อม\u{200b}จักรยาน", "ซ่อมจักรยาน", true),
            ("ข้าว", "ขาว", false),
            ("ສ້ອມລົດຖີບ", "ລົດຖີບ", true),
            ("ជួសជុលកង់", "កង់", true),
            ("စက်ဘီးပြင်", "စက်ဘီး", true),
            ("자전거를 수리", "자전거", true),
            ("자전거를", "\u{110c}\u{1161}", true),
            ("전거", "저", false),
            ("東京都", "東京", true),
            ("東京都", "京", true),
            ("京東 配送", "東京", false),
            ("東、京", "東京", false),
            ("ガイドブック", "ｶﾞｲﾄﾞ", true),
        ] {
            let wanted: BTreeSet<String> = search_terms(search);
            assert!(!wanted.is_empty(), "{search}");
            assert_eq!(
                wanted.is_subset(&stored_terms(text)),
                is_found,
                "{search} in {text}"
            );
        }
    }

    #[test]
    fn the_hash_in_stored_keys_stays_the_same() {
        assert_eq!(key_hash(&"abc".into()), "ba7816bf8f01cfea414140de5dae2223");
    }
}
