//! Stores dead letters.
//!
//! Invariant: a view build (one set of a view's tables) has at most one dead letter per aggregate. The dead letter
//! refers to the aggregate's first event that could not be handled. Its later events are not applied or stored here;
//! they remain in the journal.

use std::collections::HashSet;

use phalanx_actors::evolution::needs_newer_build;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::projection::{ColumnType, Value};
use phalanx_actors::views::DecodedEvent;

use super::Store;
use super::database::Connection;
use super::fields::{Fields, number};
use super::sql::placeholders;
use super::sqlite::checksums::{TableDigest, sum};
use crate::state::build::BuildId;
use crate::state::error::StoreError;

/// An event that a view has failed on and set aside. It also holds back all later events of the same aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredDeadLetter {
    pub(crate) id: i64,
    pub(crate) shard: ShardId,
    pub(crate) stream: String,
    pub(crate) sequence_number: u64,
    pub(crate) position: u64,
    pub(crate) event_type: Option<String>,
    pub(crate) time_us: i64,
    pub(crate) reason: String,
    pub(crate) attempts: u32,
    pub(crate) parked_us: i64,
}

/// The columns in the order that [`StoredDeadLetter::read`] expects.
const COLUMNS: &str = "id, shard, stream, sequence_number, position, event_type, \
     time_us, reason, attempts, parked_us";
const TYPES: [ColumnType; 10] = [
    ColumnType::Integer,
    ColumnType::Integer,
    ColumnType::Text,
    ColumnType::Integer,
    ColumnType::Integer,
    ColumnType::Text,
    ColumnType::Integer,
    ColumnType::Text,
    ColumnType::Integer,
    ColumnType::Integer,
];

/// The number of aggregates looked up per statement.
const LOOKUP_STREAMS: usize = 64;

/// Separates the aggregate type from the id when a stream name is stored in PostgreSQL, which rejects the usual NUL.
/// Type names never contain this character, so its first occurrence is the separator.
const SEPARATOR: char = '/';

impl StoredDeadLetter {
    fn read(row: Vec<Value>) -> Result<Self, sqlx::Error> {
        let mut fields = Fields::of(row);
        Ok(Self {
            id: fields.integer()?,
            shard: fields.number_u32()?,
            stream: fields.text()?,
            sequence_number: fields.number()?,
            position: fields.number()?,
            event_type: fields.text_if_any(),
            time_us: fields.integer()?,
            reason: fields.text()?,
            attempts: fields.number_u32()?,
            parked_us: fields.integer()?,
        })
    }

    pub(crate) fn new(event: &DecodedEvent, reason: String, attempts: u32, now_us: i64) -> Self {
        // `is_too_new` recognizes an event that this binary is too old to read by its missing event type. State views
        // decode events lazily, so such an event still has a type here, and only `reason` reveals the problem. Omit the
        // type in that case.
        let is_unread = event.supersedes_letter() && needs_newer_build(&reason);
        Self {
            id: 0,
            shard: event.position.shard,
            stream: event.stream.as_str().to_owned(),
            sequence_number: event.sequence_number,
            position: event.position.number,
            event_type: event.event_type().filter(|_| !is_unread).map(str::to_owned),
            time_us: event.time_us,
            reason,
            attempts,
            parked_us: now_us,
        }
    }

    /// The checksum of the dead letter's stored fields, except the id.
    pub(crate) fn sum(&self) -> u64 {
        let values = [
            self.shard.into(),
            self.stream.as_str().into(),
            number(self.sequence_number),
            number(self.position),
            self.event_type.as_deref().into(),
            self.time_us.into(),
            self.reason.as_str().into(),
            self.attempts.into(),
            self.parked_us.into(),
        ];
        sum(2, &values)
    }

    /// Whether the last attempt failed because the binary was too old to read the event.
    pub(crate) fn is_too_new(&self) -> bool {
        self.event_type.is_none() && needs_newer_build(&self.reason)
    }

    pub(crate) fn stream_name(&self) -> Option<StreamName> {
        from_stored(&self.stream)
    }
}

const COUNT: &str = "SELECT count(*) FROM phalanx_dead_letters WHERE build = ?";

impl Store {
    /// Counts the dead letters of a view build.
    pub(crate) async fn count_letters(&mut self, build: BuildId) -> Result<u64, StoreError> {
        let rows = self
            .rows(COUNT, &[build.into()], &[ColumnType::Integer])
            .await?;
        Ok(Fields::of(rows.into_iter().next().unwrap_or_default()).number()?)
    }

    /// Finds which of `streams` have a dead letter.
    pub(crate) async fn with_letters(
        &mut self,
        build: BuildId,
        streams: &[&StreamName],
    ) -> Result<HashSet<StreamName>, StoreError> {
        let is_shared = self.is_shared();
        among(self.connection()?, build, streams, is_shared).await
    }

    pub(crate) async fn letter_of(
        &mut self,
        build: BuildId,
        stream: &StreamName,
    ) -> Result<Option<StoredDeadLetter>, StoreError> {
        let text =
            format!("SELECT {COLUMNS} FROM phalanx_dead_letters WHERE build = ? AND stream = ?");
        let stream = as_stored(stream.as_str(), self.is_shared());
        let values = [Value::from(build), stream.into()];
        let row = self.rows(&text, &values, &TYPES).await?.into_iter().next();
        Ok(row.map(StoredDeadLetter::read).transpose()?)
    }

    /// Upserts an aggregate's dead letter, preserving its id.
    pub(crate) async fn put_letter(
        &mut self,
        build: BuildId,
        letter: &StoredDeadLetter,
    ) -> Result<(), StoreError> {
        let text = "INSERT INTO phalanx_dead_letters (build, shard, stream, sequence_number, \
             position, event_type, time_us, reason, attempts, parked_us) \
             VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (build, stream) DO UPDATE SET \
             sequence_number = excluded.sequence_number, position = excluded.position, \
             event_type = excluded.event_type, time_us = excluded.time_us, \
             reason = excluded.reason, attempts = excluded.attempts";
        let stream = as_stored(&letter.stream, self.is_shared());
        let values = [
            Value::from(build),
            letter.shard.into(),
            stream.into(),
            number(letter.sequence_number),
            number(letter.position),
            letter.event_type.as_deref().into(),
            letter.time_us.into(),
            letter.reason.as_str().into(),
            letter.attempts.into(),
            letter.parked_us.into(),
        ];
        self.run(text, &values).await?;
        Ok(())
    }

    pub(crate) async fn delete_letter(&mut self, id: i64) -> Result<(), StoreError> {
        let text = "DELETE FROM phalanx_dead_letters WHERE id = ?";
        self.run(text, &[id.into()]).await?;
        Ok(())
    }
}

/// Finds which of `streams` have a dead letter.
pub(crate) async fn among(
    mut connection: Connection<'_>,
    build: BuildId,
    streams: &[&StreamName],
    is_shared: bool,
) -> Result<HashSet<StreamName>, StoreError> {
    let mut found = HashSet::new();
    for chunk in streams.chunks(LOOKUP_STREAMS) {
        // Pad the last chunk with repeats, so that one prepared statement fits all chunks.
        let names = chunk.iter().cycle().take(LOOKUP_STREAMS);
        let mut values = vec![Value::from(build)];
        for name in names {
            values.push(as_stored(name.as_str(), is_shared).into());
        }
        let text = format!(
            "SELECT stream FROM phalanx_dead_letters WHERE build = ? AND stream IN ({})",
            placeholders(LOOKUP_STREAMS)
        );
        for row in connection.rows(text, &values, &[ColumnType::Text]).await? {
            found.extend(from_stored(&Fields::of(row).text()?));
        }
    }
    Ok(found)
}

/// Passes each dead letter of a view build to `visit`, and returns their count and checksum.
pub(crate) async fn digest(
    mut connection: Connection<'_>,
    build: BuildId,
    visit: &mut (dyn FnMut(&StoredDeadLetter) + Send),
) -> Result<TableDigest, StoreError> {
    let text = format!("SELECT {COLUMNS} FROM phalanx_dead_letters WHERE build = ?");
    let (mut digest, mut failure) = (TableDigest::default(), None);
    let mut take = |row| match StoredDeadLetter::read(row) {
        Ok(letter) => {
            digest.add(letter.sum());
            visit(&letter);
            true
        }
        Err(error) => {
            failure = Some(error);
            false
        }
    };
    let values = [Value::from(build)];
    connection.each(text, &values, &TYPES, &mut take).await?;
    failure.map_or(Ok(digest), |error| Err(error.into()))
}

fn from_stored(stream: &str) -> Option<StreamName> {
    if stream.contains('\0') {
        return StreamName::from_stored(stream);
    }
    StreamName::from_stored(&stream.replacen(SEPARATOR, "\0", 1))
}

/// A stream name's stored form; see `SEPARATOR`.
pub(crate) fn as_stored(stream: &str, is_shared: bool) -> String {
    if is_shared {
        stream.replacen('\0', &SEPARATOR.to_string(), 1)
    } else {
        stream.to_owned()
    }
}

/// The position of an aggregate's dead letter, if it has one.
pub(crate) async fn since(
    mut connection: Connection<'_>,
    build: BuildId,
    stream: &StreamName,
    is_shared: bool,
) -> Result<Option<u64>, StoreError> {
    let text =
        "SELECT position FROM phalanx_dead_letters WHERE build = ? AND stream = ?".to_owned();
    let values = [build.into(), as_stored(stream.as_str(), is_shared).into()];
    let rows = connection
        .rows(text, &values, &[ColumnType::Integer])
        .await?;
    let since = rows.into_iter().next().map(|row| Fields::of(row).number());
    Ok(since.transpose()?)
}

/// Counts the dead letters of a view build.
pub(crate) async fn count(
    mut connection: Connection<'_>,
    build: BuildId,
) -> Result<u64, StoreError> {
    let rows = connection
        .rows(COUNT, &[build.into()], &[ColumnType::Integer])
        .await?;
    Ok(Fields::of(rows.into_iter().next().unwrap_or_default()).number()?)
}

/// The highest dead-letter id of a view build, or 0 if it has no dead letters.
pub(crate) async fn last_id(
    mut connection: Connection<'_>,
    build: BuildId,
) -> Result<i64, StoreError> {
    let text = "SELECT id FROM phalanx_dead_letters WHERE build = ? ORDER BY id DESC LIMIT 1";
    let rows = connection
        .rows(text, &[build.into()], &[ColumnType::Integer])
        .await?;
    let last = rows.into_iter().next().map(|row| Fields::of(row).integer());
    Ok(last.transpose()?.unwrap_or(0))
}

/// Lists a view build's dead letters with ids above `after`, in id order.
pub(crate) async fn list(
    mut connection: Connection<'_>,
    build: BuildId,
    after: i64,
    limit: u32,
) -> Result<Vec<StoredDeadLetter>, StoreError> {
    let text = format!(
        "SELECT {COLUMNS} FROM phalanx_dead_letters WHERE build = ? AND id > ? ORDER BY id LIMIT ?"
    );
    let values = [build.into(), after.into(), limit.into()];
    let rows = connection.rows(text, &values, &TYPES).await?;
    let letters: Result<Vec<_>, _> = rows.into_iter().map(StoredDeadLetter::read).collect();
    Ok(letters?)
}
