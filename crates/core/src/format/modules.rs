//! The stored forms of modules: their events, and the hidden streams that hold their code.
//!
//! ```text
//! event    0xFE | revision, name (bincode) | data (JSON)
//! ```
//!
//! Each event records the module *revision* that activated the code which produced the event. A node that does not
//! have that revision yet must wait for it before reading the event. No event of a Rust type begins with `0xFE`.
//!
//! | stream of `_modules` | holds |
//! |---|---|
//! | `code.<SHA-256>` | a source, a manifest or an index. It is in the shard of `code.head`, and is written first |
//! | `code.head` | the newest revision, with the hash of its index |
//! | `code.check` | the newest revision whose background check has ended, with its results |
//! | one in each shard | the shard's *marker*: the oldest revision with which its leaders may decide |

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use super::erasure;
use super::record::{Draft, FLAG_CREATED, FLAG_GENERATED_KEY, Record, RecordHead, RecordView};
use crate::api::aggregate::{Aggregate, Context};
use crate::api::names::{InvalidId, ShardId, StreamName, hash_name};
use crate::hidden::MODULES_TYPE;
use crate::replay::fold;

const EVENT_TAG: u8 = 0xFE;
const HEAD_ID: &str = "code.head";
/// The name prefix of `code.*` streams. Only this prefix is hashed to find their shard.
const CODE_PREFIX: &[u8] = b"_modules\0code.";

/// The stream that names the newest revision.
#[must_use]
pub fn head_stream() -> StreamName {
    StreamName::new(MODULES_TYPE, HEAD_ID).expect("a valid id")
}

/// The stream with the results of background checks.
#[must_use]
pub fn check_stream() -> StreamName {
    StreamName::new(MODULES_TYPE, "code.check").expect("a valid id")
}

/// The stream of the source, manifest or index with this SHA-256.
///
/// # Errors
/// When the hash is not valid in an id.
pub fn text_stream(sha256: &str) -> Result<StreamName, InvalidId> {
    StreamName::new(MODULES_TYPE, &format!("code.{sha256}"))
}

/// The stream that records a shard's minimum module revision.
///
/// # Errors
/// When there is no such shard.
pub fn marker_stream(shard: ShardId, shards: u32) -> Result<StreamName, InvalidId> {
    StreamName::in_shard(MODULES_TYPE, "marker", shard, shards)
}

/// Whether a record belongs to a `code.*` stream.
#[must_use]
pub fn is_code(record: &Record) -> bool {
    record.stream.as_str().as_bytes().starts_with(CODE_PREFIX)
}

/// Whether this is a `code.*` stream other than `code.head`.
pub fn is_text(stream: &StreamName) -> bool {
    stream.as_str().as_bytes().starts_with(CODE_PREFIX) && stream.id() != HEAD_ID
}

/// The shard hash of `code.*` streams; `None` for other names.
pub(crate) fn code_hash(name: &[u8]) -> Option<u64> {
    name.starts_with(CODE_PREFIX)
        .then(|| hash_name(CODE_PREFIX))
}

/// An event of a module's aggregate.
#[derive(Debug)]
pub struct ModuleEvent<'a> {
    pub revision: u64,
    pub name: &'a str,
    pub data: &'a str,
}

impl<'a> ModuleEvent<'a> {
    pub fn append(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.push(EVENT_TAG);
        codec::append(out, &(self.revision, self.name))?;
        out.extend_from_slice(self.data.as_bytes());
        Ok(())
    }

    pub fn read(bytes: &'a [u8]) -> Result<Self, CodecError> {
        let Some((&EVENT_TAG, rest)) = bytes.split_first() else {
            return Err(CodecError::decoding(
                "the event was written by a Rust type, not a module",
            ));
        };
        let ((revision, name), data) = codec::take_borrowed(rest)?;
        let data = std::str::from_utf8(data).map_err(CodecError::decoding)?;
        Ok(Self {
            revision,
            name,
            data,
        })
    }
}

/// The module revision that wrote a record; `None` for Rust types, stubs and tombstones.
#[must_use]
pub fn revision_of(record: &Record) -> Option<u64> {
    if erasure::is_erased(record) {
        return None;
    }
    let event = RecordView::open(&record.bytes)
        .ok()?
        .events()
        .next()?
        .ok()?;
    (event.bytes.first() == Some(&EVENT_TAG)).then_some(())?;
    Some(ModuleEvent::read(event.bytes).ok()?.revision)
}

/// The name, version and JSON of each event in a record of a module's aggregate, as they are stored.
///
/// # Errors
/// For any other record.
pub fn stored_events(record: &Record) -> Result<Vec<(&str, u16, &str)>, CodecError> {
    let mut events = Vec::new();
    for stored in RecordView::open(&record.bytes)?.events() {
        let stored = stored?;
        let event = ModuleEvent::read(stored.bytes)?;
        events.push((event.name, stored.version, event.data));
    }
    Ok(events)
}

/// The state of a [`ModuleLog`] stream after this record; `None` if the record belongs to another type.
#[must_use]
pub fn content_of(record: &Record) -> Option<Content> {
    if record.stream.aggregate_type() != MODULES_TYPE {
        return None;
    }
    let events = fold::decode_events::<ModuleLog>(&RecordView::open(&record.bytes).ok()?).ok()?;
    let ModuleLogEvent::Stored { revision, text } =
        events.into_iter().next_back()?.into_events().pop()?;
    Some(Content { revision, text })
}

/// Whether a record holds a manifest with a `runtime`, which format 6 releases would ignore.
pub(super) fn needs_format_7(record: &Record) -> bool {
    content_of(record).is_some_and(|it| it.text.starts_with(r#"{"format":7,"#))
}

/// The first record of a stream of [`ModuleLog`], for a journal that is written without a node.
///
/// # Errors
/// When the text is too large for a record.
pub fn first_record(
    stream: &StreamName,
    content: Content,
    time_us: i64,
) -> Result<Draft, CodecError> {
    let head = RecordHead {
        stream: stream.as_str(),
        first_sequence: 1,
        event_count: 1,
        time_us,
        command: "Store",
        key: "",
        fingerprint: [0; 16],
        flags: FLAG_CREATED | FLAG_GENERATED_KEY,
        traceparent: "",
    };
    let Content { revision, text } = content;
    Draft::new(&head, 1, &[ModuleLogEvent::Stored { revision, text }])
}

/// The hidden aggregate type `_modules`.
#[derive(Debug)]
#[non_exhaustive]
pub struct ModuleLog;

/// The state of a `_modules` stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Content {
    /// The module revision; 0 for a source, manifest or index.
    pub revision: u64,
    /// The text, or the hash of the revision's index.
    pub text: String,
}

impl Content {
    /// Creates the content of a stream.
    #[must_use]
    pub fn new(revision: u64, text: String) -> Self {
        Self { revision, text }
    }
}

/// The command of [`ModuleLog`].
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum ModuleLogCommand {
    /// Fills an empty stream, or raises its revision. Otherwise it does nothing.
    Store {
        /// See [`Content`].
        revision: u64,
        /// See [`Content`].
        text: String,
    },
}

/// The event of [`ModuleLog`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum ModuleLogEvent {
    /// The stream's new [`Content`].
    Stored {
        /// See [`Content`].
        revision: u64,
        /// See [`Content`].
        text: String,
    },
}

/// The rejection of [`ModuleLog`].
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ModuleLogRejection {
    /// There is nothing to store.
    #[error("the text is empty")]
    Empty {},
}

impl Aggregate for ModuleLog {
    const TYPE: &'static str = MODULES_TYPE;
    const DESCRIPTION: &'static str = "The code of modules, and which versions are active.";

    type State = Content;
    type Command = ModuleLogCommand;
    type Event = ModuleLogEvent;
    type Rejection = ModuleLogRejection;

    fn decide(
        state: &Content,
        ModuleLogCommand::Store { revision, text }: ModuleLogCommand,
        context: &Context<'_>,
    ) -> Result<Vec<ModuleLogEvent>, ModuleLogRejection> {
        if text.is_empty() {
            return Err(ModuleLogRejection::Empty {});
        }
        let is_new = context.sequence_number == 0 || revision > state.revision;
        Ok(Vec::from_iter(
            is_new.then_some(ModuleLogEvent::Stored { revision, text }),
        ))
    }

    fn evolve(state: &mut Content, ModuleLogEvent::Stored { revision, text }: &ModuleLogEvent) {
        state.revision = *revision;
        state.text.clone_from(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_in_the_shard_of_the_head_at_every_count() {
        let text = text_stream("ab").unwrap();
        assert!((1..100).all(|shards| text.shard(shards) == head_stream().shard(shards)));
    }

    #[test]
    fn stored_forms_keep_their_bytes() {
        let mut bytes = Vec::new();
        let event = ModuleEvent {
            revision: 7,
            name: "Held",
            data: r#"{"a":1}"#,
        };
        event.append(&mut bytes).unwrap();
        assert_eq!(bytes, b"\xfe\x07\x04Held{\"a\":1}");
        let read = ModuleEvent::read(&bytes).unwrap();
        assert_eq!(
            (read.revision, read.name, read.data),
            (7, "Held", event.data)
        );
        let stored = ModuleLogEvent::Stored {
            revision: 2,
            text: "ab".to_owned(),
        };
        assert_eq!(codec::to_bytes(&stored).unwrap(), b"\x00\x02\x02ab");
        assert!(ModuleEvent::read(b"\x00\x02\x02ab").is_err());
    }
}
