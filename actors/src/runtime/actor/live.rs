//! A loaded aggregate: its state, and the handling of commands and reads.
//!
//! Only loading and waiting for a JavaScript engine or unique-value claims are async. An `Err` from a method
//! quarantines the aggregate, because its state is no longer reliable.

mod claiming;
mod command;
mod effects;
mod erasure;
mod lent_state;
mod residency;

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::value::RawValue;

use self::claiming::Held;
use self::effects::checked_effects;
pub(super) use self::lent_state::LentState;
use super::blocking::Stopwatch;
use super::erased::Tombstone;
use super::keys::{Keys, PendingKey, principal_hash};
use super::lookup::Stored;
use super::message::{CommandMessage, Instruction};
use super::quarantined;
use super::request::{Content, OwnedRequest, Request, receipt_record};
use super::room::check_room;
use super::size::StateSize;
use super::timers::changes_timers;
use crate::api::aggregate::Context;
use crate::api::names::{Position, StreamName};
use crate::api::request::{
    Accepted, Answer, EventView, Failure, FailureKind, Precondition, StateView,
};
use crate::api::transaction::members::AnyCommand;
use crate::format::codec::CodecError;
use crate::format::effects::{Section, StoredEffect};
use crate::format::erasure::claims::is_claim;
use crate::format::lasting::Receipt;
use crate::format::record::CommandMetadata;
use crate::format::state_hash::Hasher;
use crate::hidden::Space;
use crate::replay::fold::{self, Replayed};
use crate::replay::rules::{DynEvent, RuleError};
use crate::runtime::admission::Occupancy;
use crate::runtime::audience::Audience;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::sequencer::{NewRecord, Reply};
use crate::runtime::shard_term::{ShardTerm, overloaded};
use crate::runtime::types::decider::{Decider, Refused};
use crate::runtime::unique::Change;

/// A loaded aggregate that is ready for commands and reads.
pub(crate) struct Live {
    rules: Arc<dyn Decider>,
    folded: Replayed,
    hasher: Hasher,
    size: StateSize,
    /// The number that the sequencer gave to this aggregate's newest record. Replies wait until that record is
    /// committed. It is 0 if no record was appended since loading.
    pub(crate) ticket: u64,
    /// Sequence number of the newest snapshot.
    snapshot_sequence: u64,
    /// The idempotency keys of answered commands.
    pub(crate) keys: Keys,
    /// Position of the newest record that sets or cancels a timer; 0 if none since loading.
    pub(super) timers_position: u64,
    /// Set if events were applied to the state but then not stored. The aggregate must then be loaded again.
    pub(crate) is_stale: bool,
    /// How the current command or transaction changed the aggregate's values that must be unique.
    unique_change: Option<Box<Change>>,
    /// A command that is waiting for its unique values to be reserved. It must finish before the actor handles another
    /// message.
    pub(super) held: Option<Box<Held>>,
}

/// The outcome of deciding a command, before anything is appended or replied.
pub(super) enum Plan {
    /// There are no events to store.
    Answer(Answer),
    /// The events have been applied to the state. Their record, which includes these effects, must now be appended.
    Store(NewRecord, Accepted, Vec<StoredEffect>),
}

impl Plan {
    fn count(&self, metrics: &CommandMetrics) {
        match self {
            Self::Store(..) | Self::Answer(Answer::Accepted(_)) => metrics.accepted.increment(1),
            Self::Answer(Answer::Rejected { .. }) => metrics.rejected.increment(1),
            Self::Answer(_) => {}
        }
    }
}

impl Live {
    /// Replies with the state once it is committed and leadership is confirmed.
    pub(crate) fn read(
        &mut self,
        stream: &StreamName,
        shard_term: &Arc<ShardTerm>,
        occupancy: &Occupancy,
        audience: Option<Audience>,
        reply: Reply,
    ) -> Result<(), String> {
        let answer = if self.folded.sequence == 0 {
            Answer::NotFound
        } else {
            let (rules, state) = (&*self.rules, &self.folded.state);
            let is_presented_later = audience.is_some() && rules.is_module() && rules.presents();
            let rendered = match is_presented_later {
                // `present` replaces the JSON, so it is not copied. It is still fetched, or the read would have to fold
                // all events since if the next command replaces the engine's state first.
                true => (rules.fetch_state(state))
                    .map(|()| (rules.state_weight(state), RawValue::NULL.to_owned())),
                false => rules.state_json(state).map(|it| (it.get().len(), it)),
            };
            let (bytes, state) = match rendered {
                Ok(rendered) => rendered,
                Err(RuleError::Unavailable(reason)) => {
                    reply.fail(Failure::new(FailureKind::NotReady, reason));
                    return Ok(());
                }
                Err(RuleError::Failed(reason) | RuleError::TooNew(reason)) => {
                    shard_term
                        .sequencer()
                        .answer_after(self.ticket, quarantined(&reason), reply);
                    return Err(reason);
                }
            };
            let services = shard_term.services();
            let charge = match services.admission.charge(bytes) {
                Ok(charge) => charge,
                Err(exhausted) => {
                    reply.fail(overloaded(services, exhausted));
                    return Ok(());
                }
            };
            let view = StateView {
                stream: stream.clone(),
                sequence_number: self.folded.sequence,
                position: self.position(shard_term),
                state,
                term: shard_term.term(),
                charge,
            };
            // Cache the JSON for later reads. Skip large states, whose memory use would double. Also skip states
            // that can change without a command: a module's state changes with a deployment, and a state from
            // older code's snapshot may change when the background replay finishes.
            if view.charge.is_none()
                && !self.rules.is_module()
                && !self.folded.is_unverified
                && shard_term.sequencer().has_committed(self.ticket)
            {
                let state = self
                    .rules
                    .presents()
                    .then(|| Arc::new(self.folded.state.clone()));
                occupancy.keep_rendered(&view, state);
            }
            match audience {
                Some(audience) if is_presented_later => {
                    self.present_later(shard_term, audience, view, reply);
                    return Ok(());
                }
                Some(audience) => audience
                    .show(&*self.rules, &self.folded.state, view, services)
                    .map_or_else(Answer::Failed, Answer::State),
                None => Answer::State(view),
            }
        };
        shard_term
            .sequencer()
            .read_after(self.ticket, answer, reply);
        Ok(())
    }

    /// Runs a module's `present` outside the actor, so that commands do not wait for it in the mailbox. The reply's
    /// permit bounds the number of such tasks.
    fn present_later(
        &self,
        shard_term: &Arc<ShardTerm>,
        audience: Audience,
        view: StateView,
        reply: Reply,
    ) {
        let (rules, state) = (Arc::clone(&self.rules), self.folded.state.clone());
        let (shard_term, ticket) = (Arc::clone(shard_term), self.ticket);
        tokio::spawn(async move {
            let services = shard_term.services();
            let _turn = services.revisions.reader_turn().await;
            if reply.is_awaited() {
                let shown = audience.show(&*rules, &state, view, services);
                let answer = shown.map_or_else(Answer::Failed, Answer::State);
                shard_term.sequencer().read_after(ticket, answer, reply);
            }
        });
    }

    fn decide_and_store(
        &mut self,
        stream: &StreamName,
        shard_term: &ShardTerm,
        metrics: &CommandMetrics,
        message: CommandMessage,
        stored: &Stored,
        now_us: i64,
    ) -> Result<Option<Tombstone>, String> {
        let CommandMessage {
            command,
            name,
            key,
            fingerprint,
            precondition,
            representation,
            dry_run,
            traceparent,
            origin,
            reply,
        } = message;
        let owned = OwnedRequest {
            name,
            key,
            fingerprint,
            representation,
            dry_run,
            traceparent,
            origin,
        };
        let request = owned.borrowed();
        let is_erasure = matches!(command, Instruction::Erase);
        // A claim without records counts as new, although its sequence numbers may begin higher.
        let is_new_claim = || self.folded.position == 0 && is_claim(stream);
        let is_met =
            holds(precondition, self.folded.sequence) || (is_new_claim() && holds(precondition, 0));
        let plan = match command {
            Instruction::Answer(answer) => Ok(Plan::Answer(*answer)),
            Instruction::Erase if !self.has_events() && !stored.has_requests => {
                Ok(Plan::Answer(erasure::not_found(request.key)))
            }
            _ if !is_met => Ok(Plan::Answer(Answer::SequenceMismatch {
                current_sequence_number: self.folded.sequence,
            })),
            Instruction::Decide(command) => {
                let plan =
                    fold::guarded(|| self.plan(stream, shard_term, command, &request, now_us));
                let gains = self.take_gains(stream, shard_term);
                match plan {
                    Ok(plan @ (Plan::Store(..) | Plan::Answer(Answer::Accepted(_))))
                        if !gains.is_empty() =>
                    {
                        self.held = Some(Box::new(Held {
                            plan,
                            gains,
                            request: owned,
                            reply,
                        }));
                        return Ok(None);
                    }
                    plan => plan.inspect(|plan| plan.count(metrics)),
                }
            }
            Instruction::Erase => {
                fold::guarded(|| Ok(self.plan_erasure(stream, shard_term, &request, now_us)))
                    .inspect(|plan| plan.count(metrics))
            }
        };
        match plan {
            Ok(Plan::Store(record, accepted, _)) if is_erasure => {
                let sequence = record.first_sequence;
                let position = self.append(shard_term, record, accepted, &request, reply);
                return Ok(position.map(|position| Tombstone {
                    sequence,
                    position,
                    request_id: request.key.request_id,
                }));
            }
            Ok(plan) => self.execute_plan(stream, shard_term, plan, &request, reply),
            Err(reason) => {
                let answer = quarantined(&reason);
                shard_term
                    .sequencer()
                    .answer_after(self.ticket, answer, reply);
                return Err(reason);
            }
        }
        Ok(None)
    }

    fn execute_plan(
        &mut self,
        stream: &StreamName,
        term: &ShardTerm,
        plan: Plan,
        request: &Request<'_>,
        reply: Reply,
    ) {
        match plan {
            Plan::Answer(answer) => self.answer(stream, term, answer, request, reply),
            Plan::Store(record, accepted, effects) => {
                if let Some(position) = self.append(term, record, accepted, request, reply) {
                    self.note_appended(&effects, position);
                    self.snapshot_if_due(stream, term);
                }
            }
        }
    }

    /// The time of a command, which never precedes that of the last event.
    fn now_us(&self, term: &ShardTerm) -> i64 {
        let clock_us = term.services().clock.now().as_microsecond();
        clock_us.max(self.folded.last_time_us)
    }

    fn context<'a>(
        &self,
        stream: &'a StreamName,
        circumstances: CommandMetadata<'a>,
        now_us: i64,
    ) -> Context<'a> {
        Context::new(
            stream.id(),
            self.folded.sequence,
            Timestamp::from_microsecond(now_us).unwrap_or_default(),
        )
        .sent(
            Some(circumstances.principal).filter(|name| !name.is_empty()),
            circumstances.occurred_at(),
            circumstances.pairs,
        )
    }

    /// Runs all of the domain's code for a command. On success, the events to store have already been applied to the
    /// state. After an error or a panic, the state is unusable.
    fn plan(
        &mut self,
        stream: &StreamName,
        shard_term: &ShardTerm,
        command: AnyCommand,
        request: &Request<'_>,
        now_us: i64,
    ) -> Result<Plan, String> {
        let services = shard_term.services();
        let _stopwatch = (!self.rules.is_module())
            .then(|| Stopwatch::start(Some(self.rules.name()), request.name));
        let is_alone = request.group_time_us.is_none();
        let context = self.context(stream, request.circumstances, now_us);
        let mut decision = match self.rules.decide(&self.folded.state, command, &context) {
            Ok(decision) => decision,
            Err(Refused::Answer(answer)) => return Ok(Plan::Answer(*answer)),
            Err(Refused::Broken(error)) => return Err(error.into()),
        };
        let events = &mut decision.events;
        let encoded = match self.rules.encode(events) {
            Ok(encoded) => encoded,
            Err((index, error)) => {
                let event = events.get(index).and_then(|it| self.rules.event_name(it));
                return Ok(Plan::Answer(unstorable(stream, event, index, &error)));
            }
        };
        let store = !events.is_empty() && !request.dry_run;
        if store
            && is_alone
            && let Err(failure) = check_room(shard_term, Space::of(stream, request.name))
        {
            // Confirm leadership before reporting the failure, because a newer leader may have stored the command.
            return Ok(Plan::Answer(Answer::Failed(failure)));
        }
        if store && let Err(failure) = services.revisions.fences.check(&*self.rules, events) {
            return Ok(Plan::Answer(Answer::Failed(failure)));
        }
        let views = event_views(
            &*self.rules,
            events,
            self.folded.sequence + 1,
            request.representation,
        )?;
        let mut accepted = self.accepted(stream, shard_term, views);
        if !store {
            let answer = self
                .compute_dry_run_values(decision, &context)
                .map(|()| accepted);
            return Ok(Plan::Answer(
                answer.map_or_else(Answer::Failed, Answer::Accepted),
            ));
        }
        accepted.created = self.folded.sequence == 0;
        let known_valid = std::mem::take(&mut decision.checked_effects);
        let declared = self.apply(decision, &context);
        let limit = services.max_effects();
        let checked = declared.and_then(|it| {
            checked_effects(&*self.rules, shard_term, stream, it, &known_valid, limit)
        });
        let effects = match checked {
            Ok(effects) => effects,
            Err(failure) => {
                self.is_stale = true;
                return Ok(Plan::Answer(Answer::Failed(failure)));
            }
        };
        let section = Section {
            cause: request.cause().cloned(),
            effects,
            ..Section::default()
        };
        let has_section = section.cause.is_some() || !section.effects.is_empty();
        let record = request.record(&Content {
            stream,
            first_sequence: self.folded.sequence + 1,
            event_count: u32::try_from(accepted.events.len()).map_err(|_| "too many events")?,
            time_us: now_us,
            events: &encoded,
            state: self.state_hash(shard_term, accepted.sequence_number),
            section: has_section.then_some(&section),
            step_id: request.step_id(&accepted.events),
            header: None,
        });
        let record = record.map_err(|error| error.to_string())?;
        let (weight, max_bytes) = (record.draft.weight(), services.limits.max_record_bytes);
        if is_alone && weight > max_bytes {
            return Err(format!(
                "its events take {weight} bytes, but at most {max_bytes} can be replicated"
            ));
        }
        self.size
            .note_record(weight, &*self.rules, &self.folded.state);
        self.folded.sequence = accepted.sequence_number;
        self.folded.last_time_us = now_us;
        Ok(Plan::Store(record, accepted, section.effects))
    }

    /// Builds the success reply to a command that produced `events`. Its position is that of the current state,
    /// and the sequencer replaces it if a record is appended.
    fn accepted(
        &self,
        stream: &StreamName,
        term: &ShardTerm,
        events: Arc<[EventView]>,
    ) -> Accepted {
        Accepted {
            stream: stream.clone(),
            sequence_number: self.folded.sequence + events.len() as u64,
            position: self.position(term),
            created: false,
            replayed: false,
            events,
        }
    }

    /// Replies to a command that has no events to store. If its idempotency key never expires, a final outcome
    /// is first stored as a receipt.
    fn answer(
        &mut self,
        stream: &StreamName,
        term: &ShardTerm,
        mut answer: Answer,
        request: &Request<'_>,
        reply: Reply,
    ) {
        if let Some(lasting) = &request.key.lasting
            && !lasting.is_retryable(&answer)
            && !request.dry_run
            && let Some(receipt) = Receipt::of(stream, self.folded.sequence, &answer)
        {
            let accepted = receipt.reply(self.position(term));
            match receipt_record(term, request, receipt) {
                Ok(record) => {
                    self.append(term, record, accepted, request, reply);
                    return;
                }
                Err(failure) => answer = Answer::Failed(failure),
            }
        }
        term.sequencer().answer_after(self.ticket, answer, reply);
    }

    /// Appends a record and remembers its idempotency key. Returns its last position, or `None` if the term has ended.
    fn append(
        &mut self,
        term: &ShardTerm,
        record: NewRecord,
        accepted: Accepted,
        request: &Request<'_>,
        reply: Reply,
    ) -> Option<u64> {
        let hash = record.key_hash;
        let (ticket, accepted) = term.sequencer().append(record, accepted, reply)?;
        self.ticket = ticket.number;
        self.keys.push(PendingKey {
            hash,
            remembered: request.key.remembered,
            fingerprint: request.fingerprint,
            principal: principal_hash(request.circumstances.principal),
            request_id: request.key.request_id,
            ticket: ticket.number,
            accepted,
            results: None,
        });
        Some(ticket.last_position)
    }

    /// Tracks an appended record's position and timer changes.
    fn note_appended(&mut self, effects: &[StoredEffect], position: u64) {
        self.folded.position = position;
        if changes_timers(effects) {
            self.timers_position = position;
        }
    }

    fn position(&self, shard_term: &ShardTerm) -> Position {
        Position {
            shard: shard_term.shard(),
            number: self.folded.position,
        }
    }
}

fn event_views(
    rules: &dyn Decider,
    events: &[DynEvent],
    first_sequence: u64,
    representation: bool,
) -> Result<Arc<[EventView]>, String> {
    let view = |sequence_number: u64, event: &DynEvent| -> Result<EventView, String> {
        let event_type = rules.event_name(event).ok_or("an event must be an enum")?;
        let data = if representation {
            Some(rules.event_data(event, event_type)?)
        } else {
            None
        };
        Ok(EventView {
            event_type: event_type.into(),
            sequence_number,
            data,
        })
    };
    // Avoid a temporary vector in the common case.
    if let [event] = events {
        let only: Arc<[EventView]> = Arc::new([view(first_sequence, event)?]);
        return Ok(only);
    }
    (first_sequence..)
        .zip(events)
        .map(|(number, event)| view(number, event))
        .collect()
}

/// The failure for a command whose event at `index` cannot be encoded and decoded again. No event has been
/// applied to the state.
fn unstorable(
    stream: &StreamName,
    event: Option<&str>,
    index: usize,
    error: &CodecError,
) -> Answer {
    let event = event.unwrap_or_default();
    tracing::error!(%stream, event, "refused an event that could not be read back");
    let detail = format!("nothing was stored: event `{event}`: {error}");
    Answer::Failed(Failure::new(FailureKind::Internal, detail).at(format!("/events/{index}")))
}

fn holds(precondition: Precondition, sequence: u64) -> bool {
    match precondition {
        Precondition::Any => true,
        Precondition::AtSequence(expected) => sequence == expected,
        Precondition::Exists => sequence > 0,
        Precondition::Absent => sequence == 0,
        Precondition::Never => false,
    }
}
