//! Folding for callers that know the aggregate type at compile time.

use super::{Bound, LoadError, Replayed, replay};
use crate::api::aggregate::Aggregate;
use crate::api::evolution::Upcast;
use crate::api::names::{ShardId, StreamName};
use crate::format::codec::CodecError;
use crate::format::record::{Record, RecordView};
use crate::replay::ports::Journal;
use crate::replay::rules::{DynState, Native};

/// A state and how far it was folded.
#[derive(Debug)]
pub struct Folded<A: Aggregate> {
    /// The state.
    pub state: A::State,
    /// Number of events folded.
    pub sequence: u64,
    /// Position number of the last event; 0 before the first.
    pub position: u64,
    /// When the last event was decided, in microseconds since the Unix epoch.
    pub last_time_us: i64,
}

impl<A: Aggregate> Default for Folded<A> {
    fn default() -> Self {
        Self::of(Replayed::new(DynState::new(A::State::default())))
    }
}

impl<A: Aggregate> Folded<A> {
    fn of(replayed: Replayed) -> Self {
        Self {
            state: replayed.state.into_inner(),
            sequence: replayed.sequence,
            position: replayed.position,
            last_time_us: replayed.last_time_us,
        }
    }

    fn replayed(&self, state: A::State) -> Replayed {
        Replayed {
            sequence: self.sequence,
            position: self.position,
            last_time_us: self.last_time_us,
            state: DynState::new(state),
            is_unverified: false,
        }
    }

    /// Encodes a snapshot.
    ///
    /// # Errors
    /// When the state does not round-trip.
    pub fn to_snapshot(&self) -> Result<Vec<u8>, CodecError> {
        let replayed = self.replayed(self.state.clone());
        replayed.to_snapshot(&Native::<A>::default())
    }

    /// Decodes a snapshot. Returns `None` if it is damaged, has another state version or shape, or makes the
    /// domain's code fail.
    #[must_use]
    pub fn from_snapshot(bytes: &[u8]) -> Option<Self> {
        Replayed::from_snapshot(&Native::<A>::default(), bytes).map(Self::of)
    }

    /// Folds the stream's next record, up to sequence number `until`.
    ///
    /// # Errors
    /// A gap or an overlap, an event of an unknown shape, a panic in the domain's code, or an
    /// [erased](LoadError::is_erased) stream. The state is unusable then.
    pub fn fold(&mut self, record: &Record, until: u64) -> Result<(), LoadError> {
        let state = std::mem::take(&mut self.state);
        let mut replayed = self.replayed(state);
        let folded = replayed.fold(&Native::<A>::default(), std::slice::from_ref(record), until);
        *self = Self::of(replayed);
        folded
    }
}

/// Loads a stream's state at `bound`, starting from the newest snapshot that is not past `bound`. Also returns
/// that snapshot's sequence number, or 0 if no snapshot was used.
///
/// # Errors
/// See [`LoadError`].
pub async fn load<A: Aggregate>(
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    bound: Bound,
) -> Result<(Folded<A>, u64), LoadError> {
    let (replayed, at) = replay(&Native::<A>::default(), journal, shard, stream, bound).await?;
    Ok((Folded::of(replayed), at))
}

/// Decodes and upcasts a record's events: one entry per stored event, in order. Stubs and tombstones have none.
///
/// # Errors
/// When an event has a newer schema version or an unknown shape.
pub fn decode_events<A: Aggregate>(
    view: &RecordView<'_>,
) -> Result<Vec<Upcast<A::Event>>, CodecError> {
    Native::<A>::default().decode_typed(view)
}

/// The last event of a hidden aggregate's record.
///
/// # Errors
/// As for [`decode_events`], and when the record has no event.
pub fn last_event<A: Aggregate>(record: &Record) -> Result<A::Event, CodecError> {
    let last = decode_events::<A>(&RecordView::open(&record.bytes)?)?.pop();
    let last = last.and_then(|it| it.into_events().into_iter().last());
    last.ok_or_else(|| CodecError::decoding("the record has no event"))
}
