//! The metadata of a command: a few keys with its sender's own text, such as a reason or a device.
//!
//! Its one form, in memory, in records and between nodes, is `key=value` and a line feed for each key, in the order of
//! the keys. That needs no escapes, because a key has no `=` and a value no control character.

use std::fmt;

use serde::{Serialize, Serializer};

/// The data format of a record with metadata.
pub const FORMAT: u32 = 7;
/// A key's CloudEvents attribute is this and the key.
pub const ATTRIBUTE_PREFIX: &str = "meta";

// `crates/engine/runtime/metadata.js` has the same limits.
const MAX_KEYS: usize = 16;
const MAX_KEY_BYTES: usize = 16;
const MAX_BYTES: usize = 1024;

/// What the sender of a command said about it, such as `reason` and `device`. Nothing has verified that text.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Metadata<'a>(&'a str);

impl<'a> Metadata<'a> {
    /// That of a command without metadata.
    #[doc(hidden)]
    pub const NONE: Self = Self("");

    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&'a str> {
        let found = self.iter().find(|(known, _)| *known == key);
        found.map(|(_, value)| value)
    }

    /// The keys with their values, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        let lines = self.0.split_terminator('\n');
        lines.filter_map(|line| line.split_once('='))
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads what [`Self::stored`] gave.
    #[doc(hidden)]
    #[must_use]
    pub fn from_stored(text: &'a str) -> Self {
        Self(text)
    }

    /// The form in records and between nodes.
    #[doc(hidden)]
    #[must_use]
    pub fn stored(&self) -> &'a str {
        self.0
    }
}

impl fmt::Debug for Metadata<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for Metadata<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

/// Why keys and values cannot be metadata. No message quotes a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidMetadata {
    /// A key has another form.
    #[error("a key of the metadata must be 1 to {MAX_KEY_BYTES} characters from a-z and 0-9")]
    Key,
    /// This key has two values.
    #[error("the metadata has the key `{0}` twice")]
    Repeated(String),
    /// The value of this key has a control character.
    #[error("the metadata's `{0}` has a control character")]
    Control(String),
    /// There are too many keys.
    #[error("the metadata has more than {MAX_KEYS} keys")]
    TooMany,
    /// Keys and values are too long.
    #[error("the metadata's keys and values have more than {MAX_BYTES} bytes")]
    TooLong,
}

/// Checks the form of a key.
///
/// # Errors
/// [`InvalidMetadata::Key`].
pub fn check_key(key: &str) -> Result<(), InvalidMetadata> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let is_valid = (1..=MAX_KEY_BYTES).contains(&key.len()) && key.bytes().all(is_allowed);
    is_valid.then_some(()).ok_or(InvalidMetadata::Key)
}

/// Owned [`Metadata`]. An empty one allocates nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MetadataBuf(Box<str>);

impl MetadataBuf {
    /// Checks and sorts keys with their values.
    ///
    /// # Errors
    /// See [`InvalidMetadata`].
    pub fn new(
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Result<Self, InvalidMetadata> {
        let mut pairs: Vec<_> = pairs.into_iter().take(MAX_KEYS + 1).collect();
        if pairs.len() > MAX_KEYS {
            return Err(InvalidMetadata::TooMany);
        }
        pairs.sort_by(|left, right| left.0.as_ref().cmp(right.0.as_ref()));
        let (mut text, mut bytes, mut previous) = (String::new(), 0, "");
        for (key, value) in &pairs {
            let (key, value): (&str, &str) = (key.as_ref(), value.as_ref());
            check_key(key)?;
            if std::mem::replace(&mut previous, key) == key {
                return Err(InvalidMetadata::Repeated(key.to_owned()));
            }
            bytes += key.len() + value.len();
            if bytes > MAX_BYTES {
                return Err(InvalidMetadata::TooLong);
            }
            if value.contains(char::is_control) {
                return Err(InvalidMetadata::Control(key.to_owned()));
            }
            text.extend([key, "=", value, "\n"]);
        }
        Ok(Self(text.into()))
    }

    /// The keys and values.
    #[must_use]
    pub fn borrowed(&self) -> Metadata<'_> {
        Metadata(&self.0)
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Metadata<'_>> for MetadataBuf {
    fn from(metadata: Metadata<'_>) -> Self {
        Self(metadata.0.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_and_values_stay_as_they_were_given() {
        let pairs = [("reason", "a=b, \"c\""), ("device", ""), ("b2", "Zo\u{eb}")];
        let owned = MetadataBuf::new(pairs).unwrap();
        let metadata = owned.borrowed();
        assert_eq!(
            metadata.stored(),
            "b2=Zo\u{eb}\ndevice=\nreason=a=b, \"c\"\n"
        );
        assert_eq!(metadata.get("reason"), Some("a=b, \"c\""));
        assert_eq!(metadata.get("device"), Some(""));
        assert_eq!(metadata.get("b"), None);
        assert_eq!(
            serde_json::to_value(metadata).unwrap(),
            serde_json::json!({"b2": "Zo\u{eb}", "device": "", "reason": "a=b, \"c\""})
        );
    }

    #[test]
    fn each_limit_holds_exactly() {
        let one = |key: &str, value: &str| MetadataBuf::new([(key, value)]).err();
        assert_eq!(one(&"k".repeat(16), "v"), None);
        for key in ["", "Reason", "a-b", "a_b", "\u{e9}", "k234567890abcdefg"] {
            assert_eq!(one(key, "v"), Some(InvalidMetadata::Key), "{key}");
        }
        for value in ["a\nb=c", "\0", "\t", "\u{7f}", "\u{85}"] {
            let expected = InvalidMetadata::Control("k".to_owned());
            assert_eq!(one("k", value), Some(expected));
        }
        let long = "\u{e9}".repeat(511);
        assert_eq!(one("kk", &long), None);
        assert_eq!(one("kkk", &long), Some(InvalidMetadata::TooLong));
        let many = |count: u32| MetadataBuf::new((0..count).map(|it| (it.to_string(), ""))).err();
        assert_eq!((many(16), many(17)), (None, Some(InvalidMetadata::TooMany)));
        assert_eq!(
            MetadataBuf::new([("a", "1"), ("b", "2"), ("a", "1")]),
            Err(InvalidMetadata::Repeated("a".to_owned()))
        );
    }
}
