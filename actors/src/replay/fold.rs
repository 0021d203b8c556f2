//! Folds stored records into a state, for activation, history and past states alike.
//!
//! Sequence numbers must be contiguous; a gap is corruption and is never skipped.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::metrics::REPLAYED_EVENTS_TOTAL;
use super::ports::{self, Journal, JournalError};
use super::{builds, snapshots};
use crate::api::aggregate::Aggregate;
use crate::api::evolution::{self, Upcast};
use crate::api::names::{ShardId, StreamName};
use crate::api::request::{Failure, FailureKind};
use crate::format::codec::{self, CodecError, ValueType};
use crate::format::erasure;
use crate::format::payload::{self, Encoding};
use crate::format::record::{Record, RecordView};

/// Records per read; between reads other tasks get their turn.
pub(crate) const CHUNK: usize = 256;

/// The reason of a [`LoadError::Fold`] at a stub or a tombstone.
const ERASED: &str = "the aggregate is erased";

/// Why a stream could not be folded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The journal failed or is damaged.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A record is intact but this code cannot fold it.
    #[error("event {sequence} cannot be folded: {reason}")]
    Fold {
        /// The first event of the record.
        sequence: u64,
        /// What went wrong.
        reason: String,
    },
}

impl LoadError {
    /// Whether the stream is erased, which is no fault.
    #[must_use]
    pub fn is_erased(&self) -> bool {
        matches!(self, Self::Fold { reason, .. } if reason == ERASED)
    }

    /// What the client hears.
    #[must_use]
    pub fn into_failure(self, stream: &StreamName) -> Failure {
        match self {
            Self::Journal(error) => {
                tracing::error!(%stream, %error, "failed to load an aggregate");
                let kind = match error {
                    // The node refuses the shard from now on, and somebody else may lead it soon.
                    JournalError::Corrupt { .. } => FailureKind::NotReady,
                    JournalError::Io(_) => FailureKind::Internal,
                };
                Failure::new(kind, error.to_string())
            }
            Self::Fold { .. } if self.is_erased() => Failure::erased(stream),
            Self::Fold { .. } => Failure::new(FailureKind::Quarantined, self.to_string()),
        }
    }
}

/// Fails at a stub or a tombstone.
pub(crate) fn check_not_erased(record: &Record) -> Result<(), LoadError> {
    if !erasure::is_erased(record) {
        return Ok(());
    }
    Err(LoadError::Fold {
        sequence: record.first_sequence,
        reason: ERASED.to_owned(),
    })
}

/// A state and how far it was folded.
#[derive(Debug)]
pub struct Folded<A: Aggregate> {
    /// The state.
    pub state: A::State,
    /// Number of events folded.
    pub sequence: u64,
    /// Position number of the last one; 0 before the first.
    pub position: u64,
    /// When the last one was decided, in microseconds since the Unix epoch.
    pub last_time_us: i64,
}

impl<A: Aggregate> Default for Folded<A> {
    fn default() -> Self {
        Self {
            state: A::State::default(),
            sequence: 0,
            position: 0,
            last_time_us: i64::MIN,
        }
    }
}

#[derive(Serialize)]
struct SnapshotOut<'a, S> {
    sequence: u64,
    position: u64,
    last_time_us: i64,
    state: &'a S,
}

#[derive(Deserialize)]
struct SnapshotIn<S> {
    sequence: u64,
    position: u64,
    last_time_us: i64,
    state: S,
}

impl<A: Aggregate> Folded<A> {
    /// The stored form.
    ///
    /// # Errors
    /// When the state would not be read back as it is.
    pub fn to_snapshot(&self) -> Result<Vec<u8>, CodecError> {
        let snapshot = SnapshotOut {
            sequence: self.sequence,
            position: self.position,
            last_time_us: self.last_time_us,
            state: &self.state,
        };
        let write = |encoding: Encoding, out: &mut Vec<u8>| encoding.append(out, &snapshot);
        let read = |bytes: &[u8]| Ok(payload::decode::<SnapshotIn<A::State>>(bytes)?.state);
        let version = evolution::state_version::<A>();
        let mut sealed = codec::draft(ValueType::Snapshot, version, 64, |out| {
            payload::append_checked(out, &self.state, write, read, payload::debug_eq)?;
            Ok(())
        })?;
        codec::finish(&mut sealed);
        Ok(sealed)
    }

    /// Reads a snapshot; `None` when it is damaged, of another version or shape, or the domain's code fails
    /// on it.
    #[must_use]
    pub fn from_snapshot(bytes: &[u8]) -> Option<Self> {
        let (envelope, _) = builds::split(bytes);
        let (version, content) = codec::open(ValueType::Snapshot, envelope).ok()?;
        if version != evolution::state_version::<A>() {
            return None;
        }
        let read = || payload::decode(content).map_err(|error| error.to_string());
        let snapshot: SnapshotIn<A::State> = guarded(read).ok()?;
        Some(Self {
            state: snapshot.state,
            sequence: snapshot.sequence,
            position: snapshot.position,
            last_time_us: snapshot.last_time_us,
        })
    }

    /// Folds a record that begins where the last one ended, up to `until` events in all.
    ///
    /// # Errors
    /// A gap or an overlap, an event of an unknown shape, a panic in the domain's code, or an
    /// [erased](LoadError::is_erased) stream. The state is unusable then.
    pub fn fold(&mut self, record: &Record, until: u64) -> Result<(), LoadError> {
        check_not_erased(record)?;
        let broken = |reason: String| LoadError::Fold {
            sequence: record.first_sequence,
            reason,
        };
        let expected = self.sequence + 1;
        if record.first_sequence > expected {
            return Err(broken(format!("event {expected} is missing")));
        }
        if record.first_sequence < expected {
            return Err(broken(format!("event {} appears twice", self.sequence)));
        }
        guarded(|| self.fold_events(record, until)).map_err(broken)
    }

    fn fold_events(&mut self, record: &Record, until: u64) -> Result<(), String> {
        let view = RecordView::open(&record.bytes).map_err(|e| e.to_string())?;
        let events = decode_events::<A>(&view).map_err(|e| e.to_string())?;
        let numbers = (record.first_sequence..).zip(record.first_position..);
        for ((sequence, position), upcast) in numbers.zip(&events) {
            if sequence > until {
                break;
            }
            for event in upcast.events() {
                A::evolve(&mut self.state, event);
            }
            self.sequence = sequence;
            self.position = position;
            self.last_time_us = record.time_us;
        }
        Ok(())
    }
}

/// How far to fold: whichever comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    /// The last event, by its sequence number.
    pub sequence: u64,
    /// The last moment, in microseconds since the Unix epoch.
    pub time_us: i64,
}

impl Bound {
    /// Everything.
    pub const NEWEST: Self = Self {
        sequence: u64::MAX,
        time_us: i64::MAX,
    };
}

/// Loads a stream's state at a bound, from the last snapshot that is not beyond it; also gives the
/// sequence number of that snapshot.
///
/// # Errors
/// See [`LoadError`].
pub async fn load<A: Aggregate>(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<(Folded<A>, u64), LoadError> {
    let start = snapshots::nearest::<A>(journal, shard, stream, bound).await?;
    if let Some(start) = start {
        let at = start.sequence;
        // The record that the snapshot ends in must be there, or the snapshot is of another world.
        match resume(journal, shard, stream, start, bound).await {
            Ok(Some(folded)) => return Ok((folded, at)),
            Ok(None) => {}
            // Perhaps the snapshot does not fit the code any more; the events decide.
            Err(error @ LoadError::Fold { .. }) if !error.is_erased() => {
                tracing::warn!(%stream, %error, "failed to fold events onto a snapshot; replaying from the start");
            }
            Err(error) => return Err(error),
        }
    }
    let initial = guarded(|| Ok(Folded::default()));
    let mut folded = initial.map_err(|reason| LoadError::Fold {
        sequence: 1,
        reason,
    })?;
    fold_from_journal(journal, shard, stream, &mut folded, bound).await?;
    Ok((folded, 0))
}

async fn resume<A: Aggregate>(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    mut start: Folded<A>,
    bound: Bound,
) -> Result<Option<Folded<A>>, LoadError> {
    let at = start.sequence;
    let covering = journal.fetch_stream(shard, stream, at, 1).await?;
    covering.iter().try_for_each(check_not_erased)?;
    let fits = |record| snapshots::ends_in(&start, record);
    if !covering.first().is_some_and(fits) {
        tracing::warn!(%stream, "a snapshot does not match its stream; replaying from the start");
        return Ok(None);
    }
    fold_from_journal(journal, shard, stream, &mut start, bound).await?;
    Ok(Some(start))
}

/// Folds what the journal has beyond `folded`, up to `bound`.
async fn fold_from_journal<A: Aggregate>(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    folded: &mut Folded<A>,
    bound: Bound,
) -> Result<(), LoadError> {
    loop {
        let records = journal
            .fetch_stream(shard, stream, folded.sequence + 1, CHUNK)
            .await?;
        // Also where the bound lies before the first event.
        records.first().map_or(Ok(()), check_not_erased)?;
        let before = folded.sequence;
        let mut is_done = ports::reached_end(&records, CHUNK);
        for record in &records {
            if folded.sequence >= bound.sequence || record.time_us > bound.time_us {
                is_done = true;
                break;
            }
            folded.fold(record, bound.sequence)?;
        }
        if folded.sequence > before {
            metrics::counter!(REPLAYED_EVENTS_TOTAL).increment(folded.sequence - before);
        }
        if is_done {
            return Ok(());
        }
        drop(records);
        tokio::task::yield_now().await;
    }
}

/// What a record's events are today: one entry for each that is stored, in order. A stub or a tombstone has none.
///
/// # Errors
/// When one is of a newer schema version or of an unknown shape.
pub fn decode_events<A: Aggregate>(
    view: &RecordView<'_>,
) -> Result<Vec<Upcast<A::Event>>, CodecError> {
    if erasure::is_erased_version(view.event_schema_version) {
        return Ok(Vec::new());
    }
    evolution::schema_of::<A>().decode_all(view)
}

/// A state as JSON.
///
/// # Errors
/// When serializing fails or panics.
pub fn to_json<S: Serialize>(state: &S) -> Result<Box<RawValue>, String> {
    guarded(|| serde_json::value::to_raw_value(state).map_err(|error| error.to_string()))
}

/// Runs code of the domain; a panic becomes a reason. What the code was changing is unusable then.
pub(crate) fn guarded<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_text(&*panic)))
}

/// What a panic said.
fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("its code panicked: {}", text.unwrap_or("no message"))
}
