//! Retries dead letters.
//!
//! A dead letter names the first event of an aggregate that could not be handled. The aggregate's later events stay in
//! the journal, on this node or another member. A retry handles the failed event and the later ones in order, up to the
//! build's offset. After that the aggregate is projected normally again.
//!
//! Invariants: an aggregate's rows change in event order, however often it is retried. A retry that makes progress is
//! recorded in the cluster's log before its rows are stored, so that other nodes and later rebuilds repeat it.

use std::fmt::Debug;

use phalanx_actors::format::record::Record;
use phalanx_actors::format::retries::Retry;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{BoxFuture, Streams};
use phalanx_actors::request::Failure;
use phalanx_actors::views::DecodedEvent;
use phalanx_answers::projections::{ParkedEvent, Retried};

use super::projector::ProjectorError;
use super::working_set::WorkingSet;
use crate::state::notes::Note;
use crate::store::dead_letters::StoredDeadLetter;

/// A `StreamPage` ends once it has this many records. A retry stores each page in one database transaction.
const MAX_BATCH_RECORDS: usize = 512;

/// A `StreamPage` ends once its records reach this size.
const MAX_BATCH_BYTES: usize = 4 << 20;

const CANNOT_SKIP: &str = "a state view cannot skip an event; the parked event will be resolved when a later \
    event or a code change makes the aggregate's state produce a valid row";

/// Writes retries into the cluster's log.
pub trait RetryRecorder: Debug + Send + Sync {
    /// Returns once `retry` is committed.
    fn record<'a>(&'a self, retry: &'a Retry) -> BoxFuture<'a, Result<(), Failure>>;
}

/// Some records of one aggregate.
#[derive(Debug)]
pub(crate) struct StreamPage {
    pub(crate) records: Vec<Record>,
    /// The sequence number after `records`.
    pub(crate) next_sequence: u64,
    /// Whether no records follow.
    pub(crate) is_last: bool,
}

impl StreamPage {
    /// Reads a page of the stream from any replica of its shard, starting at sequence number `from` and ending no later
    /// than position `until`.
    pub(crate) async fn read(
        streams: &dyn Streams,
        (shard, stream): (ShardId, &StreamName),
        from: u64,
        until: u64,
    ) -> Result<Self, String> {
        let mut page = Self {
            records: Vec::new(),
            next_sequence: from,
            is_last: false,
        };
        let mut bytes = 0;
        while !page.is_last && page.records.len() < MAX_BATCH_RECORDS && bytes < MAX_BATCH_BYTES {
            let read = streams
                .read(shard, stream, page.next_sequence, until)
                .await?;
            page.is_last = read.is_empty();
            for record in read {
                let next_sequence = record.next_sequence();
                if record.first_position > until || next_sequence <= page.next_sequence {
                    page.is_last = true;
                    break;
                }
                bytes += record.bytes.len();
                page.next_sequence = next_sequence;
                page.records.push(record);
            }
        }
        Ok(page)
    }
}

/// One retry of a dead letter.
pub(super) struct Attempt<'a> {
    set: &'a mut WorkingSet,
    retry: Retry,
    letter: StoredDeadLetter,
    /// The log position at which the retry ends. The projector has skipped the aggregate's events up to here because
    /// of the dead letter.
    until: u64,
    /// Whether the retry is in the log.
    is_recorded: bool,
    /// Whether the skip is stored, which happens with the first page.
    has_skipped: bool,
    /// The next event's sequence number.
    sequence: u64,
    handled: u64,
    parked: Option<ParkedEvent>,
}

impl<'a> Attempt<'a> {
    /// With `skip`, the failed event is dropped instead of retried. `set` must have no pending changes.
    pub(super) fn new(
        set: &'a mut WorkingSet,
        (stream, letter): (StreamName, StoredDeadLetter),
        skip: bool,
        until: u64,
    ) -> Self {
        // Never skip an event that has not been attempted.
        let is_skip = skip && letter.attempts > 0;
        Self {
            retry: Retry::new(
                set.build.name.clone(),
                stream,
                letter.sequence_number,
                is_skip,
            ),
            sequence: letter.sequence_number + u64::from(is_skip),
            set,
            letter,
            until,
            is_recorded: false,
            has_skipped: false,
            handled: 0,
            parked: None,
        }
    }

    /// Marks the retry as already in the log.
    pub(super) fn recorded(mut self) -> Self {
        self.is_recorded = true;
        self
    }

    /// Runs the retry. If this returns an error, the caller must discard the working set.
    pub(super) async fn run(mut self) -> Result<Retried, ProjectorError> {
        let reason = match self.set.definition.is_of_state() {
            true if self.retry.is_skip => Some(CANNOT_SKIP.to_owned()),
            true => self.refold().await?,
            false => self.replay().await?,
        };
        Ok(Retried {
            resolved: reason.is_none(),
            handled: self.handled,
            skipped: self.retry.is_skip && !self.set.definition.is_of_state(),
            parked: self.parked,
            reason,
        })
    }

    /// Handles the events that the dead letter holds back, one page per transaction. If an event fails, stops there and
    /// returns the reason.
    async fn replay(&mut self) -> Result<Option<String>, ProjectorError> {
        loop {
            let (page, events) = self.next_page().await?;
            let (done, refused) = self.set.attempt(events).await?;
            if refused.is_some() || page.is_last {
                return self.conclude(done, refused).await;
            }
            // Move the dead letter to the first event of the next page, so that an interrupted retry resumes there.
            let mut letter = StoredDeadLetter {
                sequence_number: page.next_sequence,
                position: (page.records.last())
                    .map_or(self.letter.position, |it| it.last_position() + 1),
                attempts: 0,
                event_type: None,
                ..self.letter.clone()
            };
            // If the reason says that the event needs newer code, keep it, because `control::upkeep` retries such dead
            // letters automatically.
            if !self.letter.is_too_new() {
                "an attempt ended before this event".clone_into(&mut letter.reason);
            }
            self.commit(done, Some(letter)).await?;
        }
    }

    /// Retries the dead letter of a state view by replaying the aggregate's whole stream in one transaction. Only the
    /// final state has to produce a valid row. Returns the reason if it does not.
    async fn refold(&mut self) -> Result<Option<String>, ProjectorError> {
        self.sequence = 1;
        let mut refused = None;
        loop {
            let (page, events) = self.next_page().await?;
            if !events.is_empty() {
                (_, refused) = self.set.attempt(events).await?;
            }
            if page.is_last {
                return self.conclude(refused.is_none().into(), refused).await;
            }
        }
    }

    async fn next_page(&mut self) -> Result<(StreamPage, Vec<DecodedEvent>), ProjectorError> {
        let (shard, handled) = (self.letter.shard, self.handled);
        let streams = &*self.set.context.streams;
        let page = StreamPage::read(
            streams,
            (shard, &self.retry.stream),
            self.sequence,
            self.until,
        );
        let page =
            (page.await).map_err(|reason| ProjectorError::Unreachable { reason, handled })?;
        let mut events = Vec::new();
        for record in &page.records {
            (self.set.definition).decode(shard, record, self.sequence, &mut events);
        }
        self.sequence = page.next_sequence;
        Ok((page, events))
    }

    async fn conclude(
        &mut self,
        done: usize,
        refused: Option<(DecodedEvent, String)>,
    ) -> Result<Option<String>, ProjectorError> {
        let (attempts, parked_us) = (
            self.letter.attempts.saturating_add(1),
            self.letter.parked_us,
        );
        let letter = refused
            .map(|(event, reason)| StoredDeadLetter::new(&event, reason, attempts, parked_us));
        let reason = letter.as_ref().map(|letter| letter.reason.clone());
        self.parked = letter.as_ref().map(|letter| ParkedEvent {
            sequence_number: letter.sequence_number,
            time_us: letter.time_us,
        });
        self.commit(done, letter).await?;
        Ok(reason)
    }

    /// Stores the changes of `done` events, and updates or deletes the dead letter.
    async fn commit(
        &mut self,
        done: usize,
        letter: Option<StoredDeadLetter>,
    ) -> Result<(), ProjectorError> {
        let has_moved = done > 0 || self.retry.is_skip || letter.is_none();
        if has_moved
            && !self.is_recorded
            && let Some(recorder) = &self.set.context.recorder
        {
            (recorder.record(&self.retry).await).map_err(ProjectorError::Unrecorded)?;
            self.is_recorded = true;
        }
        // Whether the rows may differ from those of a view that never had the dead letter. In a per-aggregate view,
        // the order across aggregates does not matter, so only skipping an event makes a difference.
        let differs = self.retry.is_skip || !self.set.definition.is_scoped();
        let update = &mut self.set.update;
        if has_moved && differs && self.is_recorded {
            update.notes.push(Note::HasRetries);
        }
        if self.retry.is_skip && !std::mem::replace(&mut self.has_skipped, true) {
            update.notes.push(Note::Skipped(1));
        }
        update.letters.push((self.retry.stream.clone(), letter));
        (update.is_out_of_turn, update.is_urgent) = (done > 0, true);
        self.set.commit().await?;
        self.handled += done as u64;
        Ok(())
    }
}
