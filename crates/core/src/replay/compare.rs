//! Compares two states of an aggregate: at two points in its history, or its actual state and a
//! hypothetical one with inserted events.
//!
//! It replays from the journal, involves no actor and stores nothing. A failure in a hypothetical
//! history fails only that request, and does not mean that the real aggregate is broken.
//!
//! Invariant: the two histories differ only because of the inserted events. So only the recorded events after the
//! first insertion are recomputed for the hypothetical state ([`Rules::fold_range`]); earlier ones are
//! folded as stored.

use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::vec::IntoIter;

use super::fold::{self, Bound, CHUNK, LoadError, Replayed};
use super::history::Compared;
use super::ports::{self, Journal};
use super::rules::{DynEvent, DynState, RuleError, Rules};
use crate::api::evolution::Upcast;
use crate::api::names::{Position, ShardId, StreamName};
use crate::api::request::{EventView, Failure, FailureKind, StateView};
use crate::format::record::{Record, RecordView};

mod request;

pub use self::request::{parse, parse_event, parse_variant};

/// The maximum number of events that a comparison lists; clients can read further ones from the aggregate's history.
/// If an upcaster splits the last event, all of its parts are listed, even beyond this limit.
pub const MAX_EVENTS_BETWEEN: usize = 1000;

/// A hypothetical event.
pub struct Inserted {
    /// The number of recorded events before this event.
    pub after_sequence: u64,
    pub event: DynEvent,
    /// The event's index in the request.
    pub place: usize,
}

/// A hypothetical history: the recorded events plus inserted ones. It is folded in step with the recorded history.
pub struct Branch<'a> {
    rules: &'a dyn Rules,
    pub state: DynState,
    waiting: Peekable<IntoIter<Inserted>>,
    added: u64,
}

/// Where and why a hypothetical history fails to fold.
#[derive(Debug)]
pub struct BranchError {
    /// `Ok`: an inserted event's index in the request. `Err`: a recorded event's sequence number.
    at: Result<usize, u64>,
    reason: RuleError,
}

impl<'a> Branch<'a> {
    /// Starts a hypothetical history from `state`, the actual state at `sequence`. No event may be inserted earlier
    /// than `sequence`. Events that are inserted at the same sequence number keep their order.
    pub fn new(
        rules: &'a dyn Rules,
        state: DynState,
        sequence: u64,
        mut inserted: Vec<Inserted>,
    ) -> Result<Self, BranchError> {
        inserted.sort_by_key(|insertion| insertion.after_sequence);
        let mut branch = Self {
            rules,
            state,
            waiting: inserted.into_iter().peekable(),
            added: 0,
        };
        branch.insert(sequence)?;
        Ok(branch)
    }

    /// Recomputes the recorded events in `range` for the hypothetical state, and folds them and the inserted events.
    /// Those between two insertions are folded together, which saves calls to a module.
    fn fold(
        &mut self,
        stream: &StreamName,
        records: &[Record],
        range: RangeInclusive<u64>,
    ) -> Result<(), Failure> {
        let (mut first, last) = range.into_inner();
        while first <= last {
            let end = (self.waiting.peek()).map_or(last, |it| it.after_sequence.clamp(first, last));
            let folded = (self.rules).fold_range(&mut self.state, records, first..=end, true);
            folded.map_err(|error| match error {
                LoadError::Fold { sequence, reason } => Failure::from(BranchError {
                    at: Err(sequence),
                    reason: RuleError::Failed(reason),
                }),
                LoadError::Journal(_) => error.into_failure(stream),
            })?;
            self.insert(end)?;
            first = end + 1;
        }
        Ok(())
    }

    /// Folds the events that are inserted after the recorded event `sequence`.
    pub fn insert(&mut self, sequence: u64) -> Result<(), BranchError> {
        while let Some(insertion) = self.waiting.next_if(|i| i.after_sequence == sequence) {
            let event = std::slice::from_ref(&insertion.event);
            let at = Ok(insertion.place);
            fold::guarded_rules(|| self.rules.evolve(&mut self.state, event))
                .map_err(|reason| BranchError { at, reason })?;
            self.added += 1;
        }
        Ok(())
    }

    /// The first inserted event that has not been folded. Once all recorded events are folded, such an event lies
    /// beyond the end of the stream.
    pub fn first_unapplied(&mut self) -> Option<&Inserted> {
        self.waiting.peek()
    }
}

impl From<BranchError> for Failure {
    fn from(broken: BranchError) -> Self {
        let BranchError { at, reason } = broken;
        if let RuleError::Unavailable(reason) = reason {
            return Self::new(FailureKind::NotReady, reason);
        }
        let detail = match at {
            Ok(_) => format!("the inserted event cannot be folded at its position: {reason}"),
            Err(sequence) => format!(
                "recorded event {sequence} cannot be folded after the inserted events: {reason}"
            ),
        };
        let pointer = at.ok().map(|place| format!("/insert/{place}"));
        Self {
            pointer,
            ..Self::new(FailureKind::Hypothesis, detail)
        }
    }
}

/// Returns the aggregate's actual state, and the state that it would have with the `inserted` events. `None` if
/// the aggregate has no events.
pub async fn what_if(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    inserted: Vec<Inserted>,
) -> Result<Option<Compared>, Failure> {
    let first = inserted.iter().map(|insertion| insertion.after_sequence);
    let bound = Bound {
        sequence: first.min().unwrap_or(u64::MAX),
        ..Bound::NEWEST
    };
    let loaded = fold::replay(rules, journal, shard, stream, bound).await;
    let (mut actual, _) = loaded.map_err(|error| error.into_failure(stream))?;
    let mut branch = Branch::new(rules, actual.state.clone(), actual.sequence, inserted)?;
    walk(
        rules,
        journal,
        shard,
        stream,
        &mut actual,
        u64::MAX,
        |records, range| branch.fold(stream, records, range),
    )
    .await?;
    if actual.sequence == 0 {
        return Ok(None);
    }
    if let Some(insertion) = branch.first_unapplied() {
        return Err(Failure {
            pointer: Some(format!("/insert/{}/after_sequence", insertion.place)),
            ..Failure::new(
                FailureKind::MalformedBody,
                format!(
                    "there is no event {}: the aggregate is at sequence number {}",
                    insertion.after_sequence, actual.sequence
                ),
            )
        });
    }
    let before = view(rules, shard, stream, &actual)?;
    let state = rules.state_json(&branch.state).map_err(|reason| {
        let detail = format!("the hypothetical state cannot be shown: {reason}");
        Failure::new(FailureKind::Hypothesis, detail)
    })?;
    let after = StateView {
        sequence_number: actual.sequence + branch.added,
        state,
        ..before.clone()
    };
    Ok(Some(Compared {
        before,
        after,
        events: Vec::new(),
    }))
}

/// Returns the aggregate's states at the sequence numbers `from` and `to`, each clamped to the stream's end, and
/// the events between them. `None` if the aggregate has no events.
pub async fn between(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    from: u64,
    to: u64,
) -> Result<Option<Compared>, Failure> {
    let bound = Bound {
        sequence: from,
        ..Bound::NEWEST
    };
    let loaded = fold::replay(rules, journal, shard, stream, bound).await;
    let (mut folded, _) = loaded.map_err(|error| error.into_failure(stream))?;
    if folded.sequence == 0 {
        return Ok(None);
    }
    let before = view(rules, shard, stream, &folded)?;
    let mut events: Vec<EventView> = Vec::new();
    let mut reached = from;
    // Upcasters may drop events, so reading `MAX_EVENTS_BETWEEN` stored events may not fill the list.
    while folded.sequence == reached && reached < to && events.len() < MAX_EVENTS_BETWEEN {
        reached = to.min(reached.saturating_add(MAX_EVENTS_BETWEEN as u64));
        let mut list = |sequence_number, event: &DynEvent| {
            let last = events.last().map(|it| it.sequence_number);
            if events.len() < MAX_EVENTS_BETWEEN || last == Some(sequence_number) {
                events.push(EventView {
                    event_type: rules.event_name(event).unwrap_or_default().into(),
                    sequence_number,
                    data: None,
                });
            }
        };
        let name = |records: &[Record], range: RangeInclusive<u64>| {
            let listed = each_event(|it| rules.decode_all(it), records, &range, &mut list);
            listed.map_err(|it| it.into_failure(stream))
        };
        walk(rules, journal, shard, stream, &mut folded, reached, name).await?;
    }
    if folded.sequence == reached && reached < to {
        // The remaining events will not be listed, so the state at `to` can be replayed from a snapshot.
        let bound = Bound {
            sequence: to,
            ..Bound::NEWEST
        };
        let loaded = fold::replay(rules, journal, shard, stream, bound).await;
        (folded, _) = loaded.map_err(|error| error.into_failure(stream))?;
    }
    let after = view(rules, shard, stream, &folded)?;
    Ok(Some(Compared {
        before,
        after,
        events,
    }))
}

/// Advances `folded` to sequence number `until`. After each read, calls `visit` with its records and the sequence
/// numbers that it has folded.
async fn walk(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    folded: &mut Replayed,
    until: u64,
    mut visit: impl FnMut(&[Record], RangeInclusive<u64>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while folded.sequence < until {
        let first = folded.sequence + 1;
        let records = journal
            .fetch_stream(shard, stream, first, CHUNK)
            .await
            .map_err(|error| LoadError::from(error).into_failure(stream))?;
        let Some(record) = records.first() else {
            return Ok(());
        };
        // The first record may be partly folded. Count it from its start, but fold only its remaining events.
        folded.sequence = folded.sequence.min(record.first_sequence.saturating_sub(1));
        let apply = |state: &mut DynState| rules.fold_range(state, &records, first..=until, false);
        (folded.fold_with(&records, until, apply)).map_err(|error| error.into_failure(stream))?;
        visit(&records, first..=folded.sequence)?;
        if ports::reached_end(&records, CHUNK) {
            return Ok(());
        }
        drop(records);
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Those of the consecutive records that have an event in `range`.
pub fn overlapping<'a>(records: &'a [Record], range: &RangeInclusive<u64>) -> &'a [Record] {
    let is_earlier = |it: &Record| it.first_sequence + u64::from(it.event_count) <= *range.start();
    let records = &records[records.partition_point(is_earlier)..];
    &records[..records.partition_point(|it| it.first_sequence <= *range.end())]
}

/// Calls `visit` with each event that the stored events in `range` upcast to: usually one for each sequence number,
/// possibly several or none. `visit` may panic.
pub(super) fn each_event<E>(
    decode: impl Fn(&RecordView<'_>) -> Result<Vec<Upcast<E>>, RuleError>,
    records: &[Record],
    range: &RangeInclusive<u64>,
    mut visit: impl FnMut(u64, &E),
) -> Result<(), LoadError> {
    for record in overlapping(records, range) {
        let events = fold::guarded_rules(|| decode(&RecordView::open(&record.bytes)?));
        let events = events.map_err(|error| LoadError::of_code(record.first_sequence, error))?;
        let numbered = (record.first_sequence..).zip(events);
        for (sequence, upcast) in numbered.filter(|(at, _)| range.contains(at)) {
            let visited = fold::guarded(|| {
                for event in upcast.events() {
                    visit(sequence, event);
                }
                Ok(())
            });
            visited.map_err(|reason| LoadError::Fold { sequence, reason })?;
        }
    }
    Ok(())
}

fn view(
    rules: &dyn Rules,
    shard: ShardId,
    stream: &StreamName,
    folded: &Replayed,
) -> Result<StateView, Failure> {
    let sequence = folded.sequence;
    let state = rules
        .state_json(&folded.state)
        .map_err(|reason| LoadError::of_code(sequence, reason).into_failure(stream))?;
    Ok(StateView {
        stream: stream.clone(),
        sequence_number: sequence,
        position: Position {
            shard,
            number: folded.position,
        },
        state,
        term: 0,
        charge: None,
    })
}
