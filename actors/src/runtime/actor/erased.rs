//! Handles requests to an erased aggregate, which has no state.
//!
//! Invariant: if an effect was handled before the erasure, a redelivery gets the original outcome. Rejecting the
//! redelivery would make the saga compensate for a step that actually succeeded.

use std::sync::Arc;

use super::keys::{Keys, nameless_view};
use super::message::{AggregateMessage, CommandMessage, Instruction, Key};
use super::refusal::store_receipt;
use super::request::Request;
use crate::api::names::{Position, StreamName};
use crate::api::request::{Accepted, Answer, EventView, Failure};
use crate::format::effects::transactions;
use crate::format::erasure::{ERASED_CODE, ERASED_EVENT, is_shortened};
use crate::format::idempotency::Fingerprint;
use crate::format::lasting::{Outcome, Receipt, Refusal};
use crate::format::record::{CommandMetadata, Record, RecordView};
use crate::replay::erasure::last_record;
use crate::replay::fold::LoadError;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::types::decider::Decider;

/// Locates the record that erased an aggregate.
#[derive(Clone, Copy)]
pub(crate) struct Tombstone {
    pub(super) sequence: u64,
    pub(super) position: u64,
    /// The id of the request that stored the tombstone.
    pub(super) request_id: Option<u64>,
}

/// What an actor keeps of an erased aggregate.
pub(crate) struct Erased {
    pub(super) tombstone: Tombstone,
    pub(super) keys: Keys,
    /// Identifies this aggregate's latest write in the sequencer, so that replies can wait for it to commit. The write
    /// is the tombstone or a later receipt. 0 if nothing was written since the tombstone was loaded from the journal.
    pub(super) ticket: u64,
    /// Whether a purge had shortened the stream's first record when it was loaded.
    pub(super) is_shortened: bool,
}

impl Erased {
    /// Loads the tombstone of an erased stream.
    pub(super) async fn load(stream: &StreamName, term: &ShardTerm) -> Result<Self, Failure> {
        let (journal, shard) = (&*term.services().journal, term.shard());
        let failure = |error| LoadError::from(error).into_failure(stream);
        let first = (journal.fetch_stream(shard, stream, 1, 1).await).map_err(failure)?;
        let last = last_record(journal, shard, stream).await.map_err(failure)?;
        let last = last.ok_or_else(|| Failure::erased(stream))?;
        let view = RecordView::open(&last.bytes);
        Ok(Self {
            tombstone: Tombstone {
                sequence: last.first_sequence + u64::from(last.event_count) - 1,
                position: last.last_position(),
                request_id: view.and_then(|view| view.request_id()).ok().flatten(),
            },
            keys: Keys::default(),
            ticket: 0,
            is_shortened: first.first().is_some_and(is_shortened),
        })
    }

    /// Whether a purge may have removed the key, so that nobody can tell whether it was used. A restored cluster can
    /// have shortened records without a purge record.
    pub(super) fn may_have_lost(&self, key: &Key, stream: &StreamName, term: &ShardTerm) -> bool {
        let (journal, tombstone) = (&term.services().journal, self.tombstone.position);
        !key.is_new
            && key.lasting.is_none()
            && (self.is_shortened || journal.is_listed_for_purge(term.shard(), stream, tombstone))
    }

    /// Answers a command or a read. `stored` holds the journal's records for the command's idempotency key.
    pub(super) fn handle(
        &mut self,
        rules: &dyn Decider,
        stream: &StreamName,
        term: &ShardTerm,
        metrics: &CommandMetrics,
        message: AggregateMessage,
        stored: &[Record],
    ) {
        match message {
            AggregateMessage::Command(command) if command.key.is_of_effect() => {
                let new = self
                    .keys
                    .answer_duplicate(rules, stream, term, metrics, command, stored);
                if let Some(command) = new {
                    self.answer_effect(stream, term, *command);
                }
            }
            AggregateMessage::Command(command) if matches!(command.command, Instruction::Erase) => {
                metrics.replayed.increment(1);
                let answer = Answer::Accepted(Accepted {
                    replayed: command.key.replays(self.tombstone.request_id),
                    events: vec![tombstone_event(self.tombstone.sequence)].into(),
                    ..self.accepted(stream, term)
                });
                (term.sequencer()).answer_after(self.ticket, answer, command.reply);
            }
            AggregateMessage::Command(mut command) => {
                command.key.is_target_erased = true;
                let answer = self.answer_client(rules, stream, term, &command, stored);
                let answer = answer.map_or_else(Answer::Failed, Answer::Accepted);
                (term.sequencer()).answer_after(self.ticket, answer, command.reply);
            }
            other => {
                if let Some(reply) = other.into_reply() {
                    let answer = Answer::Failed(Failure::erased(stream));
                    term.sequencer().answer_after(self.ticket, answer, reply);
                }
            }
        }
    }

    /// Refuses a client's command to the erased aggregate. The failure says whether a command with the same
    /// idempotency key was accepted before the erasure.
    ///
    /// If such a command was accepted and the key never expires, returns the original success reply instead.
    /// These keys come from queues, which would stall if they could not learn the outcome.
    fn answer_client(
        &self,
        rules: &dyn Decider,
        stream: &StreamName,
        term: &ShardTerm,
        message: &CommandMessage,
        stored: &[Record],
    ) -> Result<Accepted, Failure> {
        let erased = Failure::erased(stream);
        if self.may_have_lost(&message.key, stream, term) {
            return Err(erased.with_used_key());
        }
        let earlier = self
            .keys
            .earlier_reply(rules, stream, term, message, stored)?;
        let Some((_, Answer::Accepted(mut reply))) = earlier else {
            return Err(erased);
        };
        // Scheduling a command reserves its idempotency key by storing a rejection under that key. This
        // message is such a reservation, and an earlier request has taken its key, so report the key as used.
        if let Instruction::Answer(answer) = &message.command
            && matches!(**answer, Answer::Rejected { .. })
            && transactions::name_in(&message.name).is_none()
        {
            return Err(erased.with_used_key());
        }
        let outcome = Outcome::of(&reply)?;
        if outcome.refusal.is_some() {
            return Err(erased);
        }
        if message.key.lasting.is_none() {
            return Err(erased.with_used_key());
        }
        if !outcome.events.is_empty() {
            let numbers = reply.events.iter().map(|event| event.sequence_number);
            reply.events = numbers.map(nameless_view).collect();
        }
        Ok(reply)
    }

    /// Answers an effect sent to the erased aggregate. A repeated erasure succeeds, a timer is acknowledged
    /// without running, and any other command is rejected.
    fn answer_effect(&mut self, stream: &StreamName, term: &ShardTerm, message: CommandMessage) {
        // The tombstone cancelled every timer, so drop those in flight.
        let is_timer = message.key.timer().is_some();
        let is_accepted = is_timer || matches!(message.command, Instruction::Erase);
        let refusal = (!is_accepted).then(|| Refusal::rejection(ERASED_CODE, ""));
        if is_timer || message.dry_run {
            let answer = match refusal {
                Some(refusal) => refusal.into_answer(self.tombstone.sequence),
                None => Answer::Accepted(self.accepted(stream, term)),
            };
            return (term.sequencer()).answer_after(self.ticket, answer, message.reply);
        }
        // Store none of the request's data. The aggregate may already have been purged, and then nothing would remove
        // that data.
        let request = Request {
            name: "",
            key: &message.key,
            fingerprint: Fingerprint::NONE,
            representation: false,
            dry_run: false,
            traceparent: "",
            circumstances: CommandMetadata::default(),
            group_time_us: None,
        };
        let receipt = Receipt {
            target: stream.clone(),
            sequence_number: self.tombstone.sequence,
            refusal,
        };
        let recent = (&mut self.keys, &mut self.ticket);
        store_receipt(term, recent, &request, receipt, message.reply);
    }

    fn accepted(&self, stream: &StreamName, term: &ShardTerm) -> Accepted {
        Accepted {
            stream: stream.clone(),
            sequence_number: self.tombstone.sequence,
            position: Position {
                shard: term.shard(),
                number: self.tombstone.position,
            },
            created: false,
            replayed: false,
            events: Arc::new([]),
        }
    }
}

/// Builds the event that represents the tombstone in a reply.
pub(super) fn tombstone_event(sequence_number: u64) -> EventView {
    EventView {
        event_type: ERASED_EVENT.into(),
        sequence_number,
        data: None,
    }
}
