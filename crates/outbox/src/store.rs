//! A small replicated key-value store in each shard, kept as events of the hidden type `_outbox`.
//!
//! Only the shard's leader writes the store, and only in its own term. A new leader has no snapshot and must replay
//! the events. To keep that replay short, the store moves to a new stream (a *generation*) after a bounded number of
//! records. Each generation begins with the whole content, so only the newest is read.

use std::collections::BTreeMap;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::hidden::OUTBOX_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::fold;
use phalanx_actors::replay::ports::{self, Journal, JournalError};
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_actors::{Aggregate, CommandModel, Context};
use phalanx_cluster::routing::command_request;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The store moves to its next generation after this many records.
const GENERATION_RECORDS: u64 = 1000;
/// How many records are read at a time.
pub(super) const READ_RECORDS: usize = 256;

/// New values by key; `None` removes one.
pub(super) type Changes = BTreeMap<String, Option<String>>;

/// The hidden aggregate whose events hold the outbox's store. It accepts every write and keeps no state,
/// since [`Store`] is its only writer.
#[derive(Debug)]
pub struct OutboxLog;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum LogCommand {
    Write { replaces: bool, changes: Changes },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum LogEvent {
    /// If `replaces` is set, `changes` replaces the store's whole content.
    Written { replaces: bool, changes: Changes },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
pub enum LogRejection {
    #[error("never")]
    Never,
}

impl Aggregate for OutboxLog {
    const TYPE: &'static str = OUTBOX_TYPE;
    const DESCRIPTION: &'static str = "Subscriptions, their checkpoints and their dead letters.";

    type State = ();
    type Command = LogCommand;
    type Event = LogEvent;
    type Rejection = LogRejection;

    fn decide(_: &(), command: LogCommand, _: &Context<'_>) -> Result<Vec<LogEvent>, LogRejection> {
        let LogCommand::Write { replaces, changes } = command;
        Ok(vec![LogEvent::Written { replaces, changes }])
    }

    fn evolve(_: &mut (), _: &LogEvent) {}
}

/// Why a store cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("failed to decode a record of the subscription store: {0}")]
    Record(#[from] CodecError),
    #[error("failed to decode the stored `{key}`: {source}")]
    Value {
        key: String,
        source: serde_json::Error,
    },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Content(BTreeMap<String, String>);

impl Content {
    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// The size of all keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.0
            .iter()
            .map(|(key, text)| key.len() + text.len())
            .sum()
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StoreError> {
        self.0.get(key).map(|text| decode(key, text)).transpose()
    }

    /// The values whose keys begin with `prefix`, by the rest of the key.
    pub(super) fn all<T: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<BTreeMap<String, T>, StoreError> {
        let named = self.0.iter().filter_map(|(key, text)| {
            let name = key.strip_prefix(prefix)?;
            Some(decode(key, text).map(|value| (name.to_owned(), value)))
        });
        named.collect()
    }

    pub(super) fn fold(&mut self, record: &Record) -> Result<(), StoreError> {
        let events = fold::decode_events::<OutboxLog>(&RecordView::open(&record.bytes)?)?;
        for event in events.into_iter().flat_map(|upcast| upcast.into_events()) {
            let LogEvent::Written { replaces, changes } = event;
            if replaces {
                self.0.clear();
            }
            self.apply(changes);
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, changes: Changes) {
        for (key, value) in changes {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }
}

fn decode<T: DeserializeOwned>(key: &str, text: &str) -> Result<T, StoreError> {
    serde_json::from_str(text).map_err(|source| StoreError::Value {
        key: key.to_owned(),
        source,
    })
}

pub(super) fn encode(value: &impl Serialize) -> Option<String> {
    Some(serde_json::to_string(value).expect("the value is serializable as JSON"))
}

/// A store generation's stream. Generations count from 1.
pub(super) fn stream_of(generation: u64, shard: ShardId, shards: u32) -> StreamName {
    let stream = StreamName::in_shard(OutboxLog::TYPE, &generation.to_string(), shard, shards);
    stream.expect("the shard belongs to this cluster")
}

/// The inverse of [`stream_of`].
pub(super) fn generation_of(stream: &StreamName) -> Option<u64> {
    stream.id().split('.').next()?.parse().ok()
}

/// A shard's store during one term.
#[derive(Debug)]
pub(super) struct Store {
    model: CommandModel,
    shard: ShardId,
    term: u64,
    /// The number of the stream that currently holds the store, or 0 until something is stored.
    generation: u64,
    /// How many more records may be written to the current stream before the store moves to a new one.
    room: u64,
    pub(super) content: Content,
}

impl Store {
    /// Loads the store from its newest stream. The journal must already have indexed the records of all earlier terms.
    pub(super) async fn load(
        journal: &dyn Journal,
        model: CommandModel,
        shard: ShardId,
        term: u64,
    ) -> Result<Self, StoreError> {
        let shards = model.shards();
        let stream = move |generation| stream_of(generation, shard, shards);
        let exists = move |generation| async move {
            let stream = stream(generation);
            let first = journal.fetch_stream(shard, &stream, 1, 1).await;
            first.map(|records| !records.is_empty())
        };
        let generation = last_existing(exists).await?;
        let mut content = Content::default();
        let mut room = 0;
        if generation > 0 {
            let (stream, mut read) = (stream(generation), 0);
            loop {
                let records = journal
                    .fetch_stream(shard, &stream, read + 1, READ_RECORDS)
                    .await?;
                for record in &records {
                    content.fold(record)?;
                    read += u64::from(record.event_count);
                }
                if ports::reached_end(&records, READ_RECORDS) {
                    break;
                }
            }
            room = GENERATION_RECORDS.saturating_sub(read);
        }
        Ok(Self {
            model,
            shard,
            term,
            generation,
            room,
            content,
        })
    }

    /// Commits the changes atomically. Writes nothing if no value differs. Safe to cancel.
    pub(super) async fn write(&mut self, mut changes: Changes) -> Result<(), Failure> {
        changes.retain(|key, value| self.content.0.get(key) != value.as_ref());
        if changes.is_empty() {
            return Ok(());
        }
        // Set `room` to 0 until this write succeeds. If it fails or is cancelled, the next write then stores the whole
        // content again.
        let room = std::mem::take(&mut self.room);
        let replaces = room == 0;
        let mut stored = Changes::new();
        if replaces {
            let whole = self.content.0.iter();
            stored.extend(whole.map(|(key, value)| (key.clone(), Some(value.clone()))));
        }
        stored.extend(changes.clone());
        let generation = self.generation + u64::from(replaces);
        let stream = stream_of(generation, self.shard, self.model.shards());
        let mut request = command_request(&LogCommand::Write {
            replaces,
            changes: stored,
        })?;
        request.key_is_new = true;
        let answer = self.model.submit(Some(self.term), stream, request);
        match Box::pin(answer).await {
            Answer::Accepted(_) => {}
            Answer::Failed(failure) => return Err(failure),
            _ => {
                let detail = "the subscription store refused a write";
                return Err(Failure::new(FailureKind::Internal, detail));
            }
        }
        self.generation = generation;
        self.room = if replaces { GENERATION_RECORDS } else { room } - 1;
        self.content.apply(changes);
        Ok(())
    }
}

/// Binary-searches for the largest `n` such that `exists` holds for all of `1..=n`. Returns 0 if
/// `exists(1)` is false.
async fn last_existing<F>(exists: impl Fn(u64) -> F) -> Result<u64, JournalError>
where
    F: Future<Output = Result<bool, JournalError>>,
{
    let (mut present, mut absent) = (0, 1);
    while exists(absent).await? {
        (present, absent) = (absent, absent * 2);
    }
    while absent - present > 1 {
        let middle = present + (absent - present) / 2;
        if exists(middle).await? {
            present = middle;
        } else {
            absent = middle;
        }
    }
    Ok(present)
}

#[cfg(test)]
mod tests {
    use phalanx_actors::evolution::schema_of;
    use phalanx_actors::format::erasure;
    use phalanx_actors::format::record::{Draft, RecordHead, RecordTrailer};

    use super::*;
    use crate::model::{CHECKPOINT, PARKED, Parked, key};

    fn letter(id: &str, reason: &str) -> Parked {
        Parked {
            id: "0-7-0".to_owned(),
            aggregate_type: "account".to_owned(),
            aggregate_id: id.to_owned(),
            sequence_number: 2,
            event_type: None,
            attempts: 3,
            reason: reason.to_owned(),
            parked_at: jiff::Timestamp::UNIX_EPOCH,
            is_retrying: false,
            is_provisional: false,
            position: 7,
            resume_at: (2, 0),
            skip_to: (2, 1),
        }
    }

    fn record_of(letters: &[Parked]) -> Record {
        let stream = stream_of(1, 0, 1);
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: 1,
            event_count: 1,
            time_us: 0,
            command: "Write",
            key: "key",
            fingerprint: [7; 16],
            flags: 0,
            traceparent: "",
        };
        let changes = Changes::from([
            (key(CHECKPOINT, "s"), encode(&9_u64)),
            (key(PARKED, "other"), None),
            (key(PARKED, "s"), encode(&letters)),
        ]);
        let replaces = true;
        let events = [LogEvent::Written { replaces, changes }];
        let (schema, trailer) = (schema_of::<OutboxLog>(), RecordTrailer::default());
        let draft = Draft::of::<OutboxLog>(&head, schema, &events, trailer).unwrap();
        Record::from_stored(draft.finish(10)).unwrap()
    }

    #[test]
    fn redaction_cuts_only_the_reasons_of_erased_aggregates() {
        let kept = letter("b", "no \"Grace\"");
        let record = record_of(&[letter("a", "no \"Lovelace\""), kept.clone()]);
        let is_erased = |stream: &StreamName| stream.id() == "a";
        let redacted = erasure::redact(&record, &is_erased).unwrap().unwrap();

        let quotes = |record: &Record| String::from_utf8_lossy(&record.bytes).contains("Lovelace");
        assert!(quotes(&record) && !quotes(&redacted));
        assert_eq!(erasure::original_length(&redacted), record.bytes.len());
        assert!(!erasure::is_erased(&redacted));
        let mut content = Content::default();
        content.fold(&redacted).unwrap();
        assert_eq!(content.get::<u64>("checkpoint/s").unwrap(), Some(9));
        let letters = content.get::<Vec<Parked>>("parked/s").unwrap();
        assert_eq!(letters, Some(vec![letter("a", ""), kept]));

        assert_eq!(erasure::redact(&redacted, &is_erased).unwrap(), None);
        assert_eq!(erasure::redact(&record, &|_| false).unwrap(), None);
        assert_eq!(
            erasure::redact(&redacted, &|_| true).unwrap(),
            erasure::redact(&record, &|_| true).unwrap()
        );
    }

    #[tokio::test]
    async fn the_newest_generation_is_found() {
        for newest in 0..70 {
            assert_eq!(
                last_existing(|n| std::future::ready(Ok(n <= newest)))
                    .await
                    .unwrap(),
                newest
            );
        }
        assert_eq!(generation_of(&stream_of(12, 3, 8)), Some(12));
    }
}
