//! Decides whether two requests are the same command under the same idempotency key.
//!
//! A record's head stores the key, and a fingerprint of the body, exactly as the client sent them. Equivalent
//! spellings are recognised only on lookup. So a byte-identical retry gets its stored reply even if, during an upgrade,
//! a node with another release handles it.

use super::variant::json_text;

/// Hashes of a command's name and body, which distinguish a retry from a reused key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fingerprint {
    /// The hash of the raw body.
    pub(crate) exact: [u8; 16],
    /// The hash of the canonical body, if that differs.
    pub(crate) canonical: Option<[u8; 16]>,
}

impl Fingerprint {
    /// A dummy value, for records that are never compared with a retry.
    pub(crate) const NONE: Self = Self {
        exact: [0; 16],
        canonical: None,
    };

    /// Matches only byte-identical retries.
    pub(crate) fn of_bytes(command: &str, body: &[u8]) -> Self {
        Self {
            exact: hash(command, body),
            canonical: None,
        }
    }

    /// Also matches retries that serialize the same JSON differently. The body must be valid JSON.
    pub(crate) fn of_value(command: &str, body: &[u8]) -> Self {
        let canonical = json_text::canonical(&json_text::utf8(body));
        let canonical = canonical.filter(|canonical| canonical != body);
        Self {
            canonical: canonical.map(|canonical| hash(command, &canonical)),
            ..Self::of_bytes(command, body)
        }
    }

    /// Whether both identify the same command.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        let value = |of: &Self| of.canonical.unwrap_or(of.exact);
        self.exact == other.exact || value(self) == value(other)
    }
}

fn hash(command: &str, body: &[u8]) -> [u8; 16] {
    let seed = xxhash_rust::xxh3::xxh3_64(command.as_bytes());
    xxhash_rust::xxh3::xxh3_128_with_seed(body, seed).to_le_bytes()
}

/// Converts between the two spellings of a key: `pay-1` and `"pay-1"` (an RFC 8941 string).
pub(crate) fn other_spelling(key: &str) -> Option<String> {
    if let Some(content) = unquote(key) {
        // If the content is itself a quoted string, removing the outer quotes would produce a different key.
        return unquote(&content).is_none().then_some(content);
    }
    let mut quoted = String::with_capacity(key.len() + 2);
    quoted.push('"');
    for character in key.chars() {
        if matches!(character, '"' | '\\') {
            quoted.push('\\');
        }
        quoted.push(character);
    }
    quoted.push('"');
    Some(quoted)
}

/// The content of an idempotency key that is a quoted string; `None` for any other key.
#[must_use]
pub fn unquote(key: &str) -> Option<String> {
    let mut characters = key.strip_prefix('"')?.strip_suffix('"')?.chars();
    let mut content = String::with_capacity(key.len());
    while let Some(character) = characters.next() {
        content.push(match character {
            '"' => return None,
            '\\' => characters
                .next()
                .filter(|next| matches!(next, '"' | '\\'))?,
            plain => plain,
        });
    }
    Some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_come_in_pairs() {
        for (bare, quoted) in [
            ("pay-1", r#""pay-1""#),
            (r#"a"b\c"#, r#""a\"b\\c""#),
            (r#"""#, r#""\"""#),
            (r#""a"b""#, r#""\"a\"b\"""#),
        ] {
            assert_eq!(other_spelling(bare).as_deref(), Some(quoted));
            assert_eq!(other_spelling(quoted).as_deref(), Some(bare));
        }
        assert_eq!(other_spelling(r#""\"a\"""#), None);
    }
}
