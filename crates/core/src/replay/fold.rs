//! Folds stored records into a state. Activating an aggregate and reading its past states both use this.
//!
//! Sequence numbers must be contiguous; a gap is corruption, except in a [sparse](erasure::claims::is_sparse) stream.

mod typed;

use std::any::Any;
use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use self::typed::{Folded, decode_events, last_event, load};
use super::metrics::replayed_events;
use super::ports::{self, Journal, JournalError};
use super::rules::{DynState, RuleError, Rules};
use super::{builds, snapshots};
use crate::api::evolution::mask_newer_build;
use crate::api::names::{ShardId, StreamName};
use crate::api::request::{Failure, FailureKind};
use crate::format::codec::{self, CodecError, ValueType};
use crate::format::erasure;
use crate::format::record::Record;

/// Records per read; the task yields between reads.
pub(crate) const CHUNK: usize = 256;

/// The `reason` of a [`LoadError::Fold`] for an erased aggregate.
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
        /// The sequence number of the event that failed, or of the first event of its record.
        sequence: u64,
        /// What went wrong.
        reason: String,
    },
}

/// A module's code is temporarily unavailable; the stream is not at fault. Wrapped in [`JournalError::Io`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Postponed(pub(crate) String);

impl LoadError {
    /// Converts an error of the domain's code. The result is [`Self::Fold`], unless a module's code could not be run.
    #[doc(hidden)]
    #[must_use]
    pub fn of_code(sequence: u64, error: RuleError) -> Self {
        match error {
            RuleError::Unavailable(reason) => {
                JournalError::Io(std::sync::Arc::new(Postponed(reason))).into()
            }
            RuleError::Failed(reason) | RuleError::TooNew(reason) => {
                Self::Fold { sequence, reason }
            }
        }
    }

    /// Whether the cause is an erasure rather than a fault.
    #[must_use]
    pub fn is_erased(&self) -> bool {
        matches!(self, Self::Fold { reason, .. } if reason == ERASED)
    }

    /// Whether a module's code was temporarily unavailable.
    #[doc(hidden)]
    #[must_use]
    pub fn is_postponed(&self) -> bool {
        matches!(self, Self::Journal(JournalError::Io(error)) if error.is::<Postponed>())
    }

    /// The failure returned to the client.
    #[must_use]
    pub fn into_failure(self, stream: &StreamName) -> Failure {
        match self {
            Self::Journal(JournalError::Io(error)) if error.is::<Postponed>() => {
                Failure::new(FailureKind::NotReady, error.to_string())
            }
            Self::Journal(error) => {
                tracing::error!(%stream, %error, "failed to load an aggregate");
                let kind = match error {
                    // The damaged replica leaves service. If the shard has other voters, one of them will lead it soon,
                    // so a retry can succeed.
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

/// Fails if the record shows that its aggregate is erased.
pub fn check_not_erased(record: &Record) -> Result<(), LoadError> {
    if !erasure::is_erased(record) {
        return Ok(());
    }
    Err(LoadError::Fold {
        sequence: record.first_sequence,
        reason: ERASED.to_owned(),
    })
}

/// A state and how far it was folded. Serialized, it is the content of a snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Replayed<S = DynState> {
    /// Number of events folded.
    pub sequence: u64,
    /// Position number of the last event; 0 before the first.
    pub position: u64,
    /// When the last event was decided, in microseconds since the Unix epoch.
    pub last_time_us: i64,
    pub state: S,
    /// Whether the state was loaded from a snapshot that another version of the code wrote. A full replay may produce a
    /// different state, so this one must not be saved.
    #[serde(skip)]
    pub is_unverified: bool,
}

impl<S> Replayed<S> {
    /// Before the first event.
    pub fn new(state: S) -> Self {
        Self {
            sequence: 0,
            position: 0,
            last_time_us: i64::MIN,
            state,
            is_unverified: false,
        }
    }

    /// A copy of this fold progress that holds `state` instead.
    pub fn with_state<T>(&self, state: T) -> Replayed<T> {
        Replayed {
            sequence: self.sequence,
            position: self.position,
            last_time_us: self.last_time_us,
            state,
            is_unverified: self.is_unverified,
        }
    }

    pub(crate) fn map<T>(self, convert: impl FnOnce(S) -> T) -> Replayed<T> {
        self.with_state(()).with_state(convert(self.state))
    }
}

impl Replayed {
    /// Encodes a snapshot. Fails if the state does not round-trip.
    pub fn to_snapshot(&self, rules: &dyn Rules) -> Result<Vec<u8>, CodecError> {
        let append = |out: &mut Vec<u8>| rules.append_snapshot(out, self);
        let mut sealed = codec::draft(ValueType::Snapshot, rules.state_version(), 64, append)?;
        codec::finish(&mut sealed);
        Ok(sealed)
    }

    /// Decodes a snapshot. Returns `None` if it is damaged, has another state version or shape, or makes the
    /// domain's code fail.
    pub fn from_snapshot(rules: &dyn Rules, bytes: &[u8]) -> Option<Self> {
        let (envelope, _) = builds::split(bytes);
        let (version, content) = codec::open(ValueType::Snapshot, envelope).ok()?;
        if version != rules.state_version() {
            return None;
        }
        guarded(|| Ok(rules.read_snapshot(content).ok())).ok()?
    }

    /// Folds the stream's next records, up to sequence number `until`. After an error the state is unusable.
    pub fn fold(
        &mut self,
        rules: &dyn Rules,
        records: &[Record],
        until: u64,
    ) -> Result<(), LoadError> {
        self.fold_with(records, until, |state| rules.fold(state, records, until))
    }

    /// Like [`Self::fold`], but `apply` changes the state.
    pub(crate) fn fold_with(
        &mut self,
        records: &[Record],
        until: u64,
        apply: impl FnOnce(&mut DynState) -> Result<(), LoadError>,
    ) -> Result<(), LoadError> {
        let mut reached = self.sequence;
        for record in records {
            check_follows(record, reached)?;
            reached = record.last_sequence();
        }
        apply(&mut self.state)?;
        for record in records {
            let before = record.first_sequence - 1;
            let count = u64::from(record.event_count).min(until.saturating_sub(before));
            if count > 0 {
                self.sequence = before + count;
                self.position = record.first_position + (count - 1);
                self.last_time_us = record.time_us;
            }
        }
        Ok(())
    }
}

/// Fails unless the record starts at `sequence + 1`.
fn check_follows(record: &Record, sequence: u64) -> Result<(), LoadError> {
    check_not_erased(record)?;
    let expected = sequence + 1;
    let reason = match record.first_sequence.cmp(&expected) {
        Ordering::Equal => return Ok(()),
        Ordering::Greater if erasure::claims::is_sparse(&record.stream) => return Ok(()),
        Ordering::Greater => format!("event {expected} is missing"),
        Ordering::Less => format!("event {sequence} appears twice"),
    };
    Err(LoadError::Fold {
        sequence: record.first_sequence,
        reason,
    })
}

/// Limits how far a stream is folded. Folding stops at whichever limit it reaches first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bound {
    /// The sequence number of the last event to fold.
    pub sequence: u64,
    /// Only events decided at or before this time are folded. In microseconds since the Unix epoch.
    pub time_us: i64,
}

impl Bound {
    /// No limit.
    pub const NEWEST: Self = Self {
        sequence: u64::MAX,
        time_us: i64::MAX,
    };
}

/// Loads a stream's state at `bound`, starting from the newest snapshot that is not past `bound`. Also returns
/// that snapshot's sequence number, or 0 if no snapshot was used.
pub async fn replay(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<(Replayed, u64), LoadError> {
    let start = snapshots::nearest(rules, journal, shard, stream, bound).await?;
    if let Some(start) = start {
        let at = start.sequence;
        // `resume` returns `None` if the stream lacks the record at which the snapshot was taken.
        match resume(rules, journal, shard, stream, start, bound).await {
            Ok(Some(folded)) => return Ok((folded, at)),
            Ok(None) => {}
            // The snapshot may no longer fit the code; the events are authoritative.
            Err(ref error @ LoadError::Fold { sequence, .. }) if !error.is_erased() => {
                tracing::warn!(%stream, sequence, "failed to fold events onto a snapshot; replaying from the start");
            }
            Err(error) => return Err(error),
        }
    }
    Ok((
        replay_from_start(rules, journal, shard, stream, bound).await?,
        0,
    ))
}

/// Like [`replay`], without a snapshot.
pub async fn replay_from_start(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<Replayed, LoadError> {
    let initial = guarded(|| Ok(Replayed::new(rules.initial())));
    let mut folded = initial.map_err(|reason| LoadError::Fold {
        sequence: 1,
        reason,
    })?;
    fold_from_journal(rules, journal, shard, stream, &mut folded, bound).await?;
    Ok(folded)
}

async fn resume(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    mut start: Replayed,
    bound: Bound,
) -> Result<Option<Replayed>, LoadError> {
    let at = start.sequence;
    let covering = journal.fetch_stream(shard, stream, at, 1).await?;
    covering.iter().try_for_each(check_not_erased)?;
    let fits = |record| snapshots::ends_in(&start, record);
    if !covering.first().is_some_and(fits) {
        tracing::warn!(%stream, "a snapshot does not match its stream; replaying from the start");
        return Ok(None);
    }
    fold_from_journal(rules, journal, shard, stream, &mut start, bound).await?;
    Ok(Some(start))
}

/// Folds what the journal has beyond `folded`, up to `bound`.
async fn fold_from_journal(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    folded: &mut Replayed,
    bound: Bound,
) -> Result<(), LoadError> {
    loop {
        let records = journal
            .fetch_stream(shard, stream, folded.sequence + 1, CHUNK)
            .await?;
        // Fail for an erased aggregate, even if `bound` is so early that no event would be folded.
        records.first().map_or(Ok(()), check_not_erased)?;
        let before = folded.sequence;
        let mut reached = before;
        let is_within = |record: &&Record| {
            let is_within = reached < bound.sequence && record.time_us <= bound.time_us;
            reached += u64::from(record.event_count);
            is_within
        };
        let within = records.iter().take_while(is_within).count();
        folded.fold(rules, &records[..within], bound.sequence)?;
        if folded.sequence > before {
            let events = records[..within].iter().map(|it| u64::from(it.event_count));
            let events = (folded.sequence - before).min(events.sum());
            replayed_events().increment(events);
        }
        if within < records.len() || ports::reached_end(&records, CHUNK) {
            return Ok(());
        }
        drop(records);
        tokio::task::yield_now().await;
    }
}

/// A state as JSON.
///
/// # Errors
/// When serializing fails or panics.
pub fn to_json<S: Serialize>(state: &S) -> Result<Box<RawValue>, String> {
    guarded(|| serde_json::value::to_raw_value(state).map_err(|error| error.to_string()))
}

/// Runs domain code, turning a panic into an error. Anything it was mutating is then unusable.
pub fn guarded<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| Err(panic_text(&*panic)))
}

/// Like [`guarded`], but for code that returns a `RuleError`. A panic becomes `RuleError::Failed`.
pub fn guarded_rules<T>(run: impl FnOnce() -> Result<T, RuleError>) -> Result<T, RuleError> {
    guarded(|| Ok(run())).map_err(RuleError::Failed)?
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    let text = mask_newer_build(text.unwrap_or("no message"));
    format!("its code panicked: {text}")
}
