//! Changes a shard's `Phase` (serving, sealed or standby), and appends the batches that a standby copies.

use std::sync::Arc;

use super::{BookkeepingCommand, BookkeepingRejection, Leadership, answered};
use crate::api::aggregate::{Aggregate, Context};
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Failure, FailureKind};
use crate::format::group::Tracker;
use crate::format::phase::{self, Mark, Phase, PhaseChange, PhaseEvent};
use crate::format::record::{Draft, Record};
use crate::hidden::{Copying, PHASE_TYPE, Reads, Space};
use crate::runtime::actor::room::check_room;
use crate::runtime::sequencer::NewRecord;
use crate::runtime::types::AnswerReceiver;

impl Leadership {
    /// Whether the shard is serving, sealed or a standby. The phase never changes within a term.
    #[doc(hidden)]
    #[must_use]
    pub fn phase(&self) -> &Phase {
        &self.term.phase.current
    }

    /// Fails unless the shard accepts commands.
    ///
    /// # Errors
    /// [`Failure::sealed`] or [`Failure::standby`].
    #[doc(hidden)]
    pub fn require_serving(&self) -> Result<(), Failure> {
        self.term.phase.require_serving()
    }

    /// Runs a read barrier without waiting for the index, and returns the last acknowledged position. Success also
    /// proves that no newer leader had changed [`Self::phase`] when the call began.
    ///
    /// # Errors
    /// When the term is ending or the node is overloaded.
    #[doc(hidden)]
    pub async fn head(&self) -> Result<u64, Failure> {
        let (reply, receiver) = self.reply(0)?;
        self.term.sequencer().answer_after_all(reply);
        answered(receiver).await?;
        Ok(self.term.sequencer().released_position())
    }

    /// Changes the shard's phase if `change` applies to the current phase. A change ends the term, and works even
    /// on a full disk. `gap` holds records that only skip unused positions; they are appended just before the
    /// record of the new phase.
    ///
    /// # Errors
    /// When the term is ending or the node is overloaded.
    #[doc(hidden)]
    pub async fn change_phase(
        &self,
        change: &PhaseChange,
        gap: Vec<Record>,
    ) -> Result<(), Failure> {
        let Some(next) = self.phase().after(change) else {
            // There is nothing to change in the current phase. Still confirm leadership before reporting success: a
            // newer leader may have moved the shard to another phase, in which the change is needed.
            return self.head().await.map(drop);
        };
        let services = self.term.services();
        let record = phase::change_record(
            self.shard(),
            services.layout().shards(),
            self.term.phase.sequence + 1,
            services.clock.now().as_microsecond(),
            &next,
        );
        let receiver = self.append(gap, record.map_err(internal)?, true)?;
        answered(receiver).await.map_err(into_retryable)
    }

    /// Reads a `Mark`, which records how far a standby has copied. If `number` is `None`, runs a read barrier and
    /// returns the newest mark. This works in every phase of the shard.
    ///
    /// # Errors
    /// When the term has ended, the node is overloaded or the journal fails.
    #[doc(hidden)]
    pub async fn mark(&self, number: Option<u64>) -> Result<Option<Mark>, Failure> {
        let stream = self.mark_stream()?;
        if let Some(number) = number {
            self.released_indexed().await?;
            return self.read_mark(&stream, number).await;
        }
        let mut newest = self.term.newest_mark.lock().await;
        self.find_newest_mark(&stream, &mut newest).await?;
        Ok(newest.clone())
    }

    /// Appends a batch of records that a standby has copied, and waits until they are indexed. The records get new
    /// positions, and share one log entry with a progress `Mark` that holds `content`.
    ///
    /// Appends nothing unless the newest mark has the number `after` (0 if there is no mark yet). Either way,
    /// returns the newest mark.
    ///
    /// # Errors
    /// As for [`Self::mark`], and when the disk is full. [`FailureKind::Internal`] outside [`Phase::Standby`], and
    /// for a batch that cannot be stored.
    #[doc(hidden)]
    pub async fn copy(
        &self,
        after: u64,
        records: Vec<Record>,
        content: Vec<u8>,
    ) -> Result<Option<Mark>, Failure> {
        if !matches!(self.phase(), Phase::Standby(_)) {
            return Err(internal("only a standby's shard accepts copied records"));
        }
        check_batch(&records)?;
        let stream = self.mark_stream()?;
        let mut newest = self.term.newest_mark.lock().await;
        self.find_newest_mark(&stream, &mut newest).await?;
        if newest.as_ref().map_or(0, |it| it.number) == after {
            check_room(&self.term, Space::Ordinary)?;
            let time_us = self.term.services().clock.now().as_microsecond();
            let mark = phase::record(&stream, after + 1, time_us, PhaseEvent::Marked { content });
            let ends_term = records
                .iter()
                .filter_map(|it| it.stream.hidden_type())
                .any(|it| it.reads == Reads::Standby);
            let receiver = self.append(records, mark.map_err(internal)?, ends_term)?;
            self.indexed_after(receiver).await.map_err(into_retryable)?;
            *newest = self.read_mark(&stream, after + 1).await?;
        }
        Ok(newest.clone())
    }

    fn mark_stream(&self) -> Result<StreamName, Failure> {
        let shards = self.term.services().layout().shards();
        phase::mark_stream(self.shard(), shards).map_err(internal)
    }

    /// Advances `known` to the standby's newest progress record (`Mark`) by exponential search. This takes one read if
    /// `known` is already the newest.
    async fn find_newest_mark(
        &self,
        stream: &StreamName,
        known: &mut Option<Mark>,
    ) -> Result<(), Failure> {
        // A cancelled call to `copy` may have appended a batch that is not indexed yet, so wait for it.
        self.barrier().await?;
        let (mut step, mut has_overshot) = (1_u64, false);
        while step > 0 {
            let number = known.as_ref().map_or(0, |it| it.number) + step;
            match self.read_mark(stream, number).await? {
                Some(mark) => *known = Some(mark),
                None => has_overshot = true,
            }
            step = if has_overshot { step / 2 } else { step * 2 };
        }
        Ok(())
    }

    async fn read_mark(&self, stream: &StreamName, number: u64) -> Result<Option<Mark>, Failure> {
        let journal = &self.term.services().journal;
        let records = journal.fetch_stream(self.shard(), stream, number, 1).await;
        let records =
            records.map_err(|error| Failure::new(FailureKind::NotReady, error.to_string()))?;
        let record = records.first().filter(|it| it.first_sequence == number);
        record.map(phase::mark_of).transpose().map_err(internal)
    }

    /// Appends the records and then `last`, with nothing between them.
    fn append(
        &self,
        mut records: Vec<Record>,
        last: Record,
        ends_term: bool,
    ) -> Result<AnswerReceiver, Failure> {
        let accepted = Accepted {
            stream: last.stream.clone(),
            sequence_number: last.first_sequence,
            position: Position {
                shard: self.shard(),
                number: 0,
            },
            created: false,
            replayed: false,
            events: Arc::new([]),
        };
        records.push(last);
        let bytes: usize = records.iter().map(|it| it.bytes.len()).sum();
        let limit = self.term.services().limits.max_record_bytes;
        if bytes > limit {
            // Such a batch could never be replicated, and would block the shard.
            return Err(internal(format!(
                "a batch of records has {bytes} bytes, but at most {limit} fit into one log entry; raise transport.max_message_bytes"
            )));
        }
        let (reply, receiver) = self.reply(bytes)?;
        let records = Vec::from_iter(records.into_iter().map(without_position));
        let sequencer = self.term.sequencer();
        sequencer.append_records(records, accepted, reply, ends_term);
        Ok(receiver)
    }
}

fn without_position(record: Record) -> NewRecord {
    NewRecord {
        draft: Draft::copy_of(&record),
        stream: record.stream,
        first_sequence: record.first_sequence,
        time_us: record.time_us,
        key_hash: record.key_hash,
        flags: record.flags,
    }
}

/// Refuses a batch that would damage the standby's log.
fn check_batch(records: &[Record]) -> Result<(), Failure> {
    let mut group = Tracker::default();
    for record in records {
        if let Some(kind) = record.stream.hidden_type()
            && kind.copying == Copying::Own
        {
            return Err(internal(format!(
                "a standby cannot copy records of the internal type {}",
                kind.name
            )));
        }
        group.push(record);
    }
    if group.is_open() {
        return Err(internal("a copied batch ends inside a transaction"));
    }
    Ok(())
}

/// Turns `OutcomeUnknown` into a retryable `NoLeader`, since phase changes and copied batches are idempotent.
fn into_retryable(failure: Failure) -> Failure {
    match failure.kind {
        FailureKind::OutcomeUnknown => Failure::new(
            FailureKind::NoLeader,
            "the shard's leader changed before it could confirm the write",
        ),
        _ => failure,
    }
}

fn internal(error: impl ToString) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}

/// The hidden aggregate type that stores a shard's phase changes and a standby's progress. It is registered so that
/// readers of the log recognize these records.
#[derive(Debug)]
pub struct PhaseLog;

impl Aggregate for PhaseLog {
    const TYPE: &'static str = PHASE_TYPE;
    const DESCRIPTION: &'static str = "A shard's phase, and the progress of a standby's copy.";

    type State = ();
    type Command = BookkeepingCommand;
    type Event = PhaseEvent;
    type Rejection = BookkeepingRejection;

    fn decide(
        (): &(),
        _: BookkeepingCommand,
        _: &Context<'_>,
    ) -> Result<Vec<PhaseEvent>, BookkeepingRejection> {
        Err(BookkeepingRejection::TakesNoCommands {})
    }

    fn evolve((): &mut (), _: &PhaseEvent) {}
}
