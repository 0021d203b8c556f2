//! Decides whether two requests are the same command under the same idempotency key.
//!
//! A record's head stores the key, and a fingerprint of the body, exactly as the client sent them. Equivalent
//! spellings are recognised only on lookup. So a byte-identical retry gets its stored reply even if, during an upgrade,
//! a node with another release handles it.

use super::variant::json_text;
use crate::text::as_utf8;

/// How many bytes of [`Fingerprint::canonical`] hash an inbox's command. The rest hold its [`event_checksum`].
const MAPPED_BYTES: usize = 14;

/// Hashes of a command's name and body, which distinguish a retry from a reused key.
#[derive(Debug, Clone, Copy)]
pub struct Fingerprint {
    /// The hash of the raw body.
    pub exact: [u8; 16],
    /// The hash of the canonical body, if that differs. An inbox's command [always has it](Self::with_event).
    pub canonical: Option<[u8; 16]>,
}

impl Fingerprint {
    /// A dummy value, for records that are never compared with a retry.
    pub const NONE: Self = Self {
        exact: [0; 16],
        canonical: None,
    };

    /// Matches only byte-identical retries.
    pub fn of_bytes(command: &str, body: &[u8]) -> Self {
        Self {
            exact: hash(command, body),
            canonical: None,
        }
    }

    /// Also matches retries that serialize the same JSON differently. The body must be valid JSON.
    pub fn of_value(command: &str, body: &[u8]) -> Self {
        let canonical = json_text::canonical(&as_utf8(body));
        let canonical = canonical.filter(|canonical| canonical != body);
        Self {
            canonical: canonical.map(|canonical| hash(command, &canonical)),
            ..Self::of_bytes(command, body)
        }
    }

    /// Whether both identify the same command.
    pub fn matches(&self, other: &Self) -> bool {
        self.exact == other.exact || self.value() == other.value()
    }

    pub(crate) fn value(&self) -> [u8; 16] {
        self.canonical.unwrap_or(self.exact)
    }

    /// Adds the checksum of the event that an inbox has mapped to the command. `exact` stays, so a release that does
    /// not know the checksum still recognises a repeat.
    pub fn with_event(self, checksum: u16) -> Self {
        let mut value = self.value();
        value[MAPPED_BYTES..].copy_from_slice(&checksum.to_le_bytes());
        Self {
            canonical: Some(value),
            ..self
        }
    }

    /// Whether this stored fingerprint has the command of `mapped`, which is [`Self::with_event`].
    pub fn has_command_of(&self, mapped: &Self) -> bool {
        self.value()[..MAPPED_BYTES] == mapped.value()[..MAPPED_BYTES]
            || (self.canonical.is_none() && self.exact == mapped.exact)
    }

    /// Whether this stored fingerprint has the event of `mapped`, which is [`Self::with_event`].
    pub fn has_event_of(&self, mapped: &Self) -> bool {
        self.canonical
            .is_some_and(|it| it[MAPPED_BYTES..] == mapped.value()[MAPPED_BYTES..])
    }
}

/// The checksum of an incoming event with this JSON. It is stored, so its form must never change. It is too short to
/// reveal the data, because an event may concern other aggregates, whose purge leaves it.
pub fn event_checksum<'a>(context: impl IntoIterator<Item = Option<&'a [u8]>>, json: &[u8]) -> u16 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    for part in context {
        hasher.update(&part.map_or(u64::MAX, |it| it.len() as u64).to_le_bytes());
        hasher.update(part.unwrap_or_default());
    }
    hasher.update(
        json_text::canonical(&as_utf8(json))
            .as_deref()
            .unwrap_or(json),
    );
    let [low, high, ..] = hasher.digest().to_le_bytes();
    u16::from_le_bytes([low, high])
}

fn hash(command: &str, body: &[u8]) -> [u8; 16] {
    let seed = xxhash_rust::xxh3::xxh3_64(command.as_bytes());
    xxhash_rust::xxh3::xxh3_128_with_seed(body, seed).to_le_bytes()
}

/// Converts between the two spellings of a key: `pay-1` and `"pay-1"` (an RFC 8941 string).
pub fn other_spelling(key: &str) -> Option<String> {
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
    fn a_mapped_command_is_compared_with_fingerprints_with_and_without_its_event() {
        let plain = |body: &str| Fingerprint::of_value("Add", body.as_bytes());
        let mapped = plain(r#"{"b": 2, "a": 1}"#).with_event(7);
        for body in [r#"{"a":1,"b":2}"#, r#"{"b": 2, "a": 1}"#] {
            for stored in [plain(body), plain(body).with_event(8)] {
                assert!(stored.has_command_of(&mapped) && !stored.has_event_of(&mapped));
            }
        }
        let remapped = plain("{}").with_event(7);
        assert!(!remapped.has_command_of(&mapped) && remapped.has_event_of(&mapped));
        // As the last release compares it.
        assert!(mapped.matches(&plain(r#"{"b": 2, "a": 1}"#)));
    }

    #[test]
    fn an_events_checksum_keeps_its_form() {
        for json in [r#"{"a":1,"b":2}"#, r#"{"b": 2.0, "a": 1}"#] {
            assert_eq!(
                event_checksum([Some(&b"paid"[..]), None], json.as_bytes()),
                29711
            );
        }
    }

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
