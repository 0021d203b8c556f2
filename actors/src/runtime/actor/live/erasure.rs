//! Decides the built-in command that erases an aggregate.

use super::{Live, Plan, checked_effects};
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::format::effects::Section;
use crate::format::erasure::{NOT_ERASABLE, NOT_FOUND_CODE, REFUSED_CODE, tombstone_events};
use crate::format::lasting::Refusal;
use crate::hidden::Space;
use crate::runtime::actor::erased::tombstone_event;
use crate::runtime::actor::message::Key;
use crate::runtime::actor::request::{Content, Request};
use crate::runtime::actor::room::check_room;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::types::decider::Decider;

impl Live {
    pub(in crate::runtime::actor) fn has_events(&self) -> bool {
        self.folded.sequence > 0
    }

    /// Runs the `erase` hook and builds the tombstone, without changing the state.
    pub(super) fn plan_erasure(
        &self,
        stream: &StreamName,
        term: &ShardTerm,
        request: &Request<'_>,
        now_us: i64,
    ) -> Plan {
        let context = self.context(stream, request.circumstances, now_us);
        let decided = if self.has_events() {
            self.rules.erase(&self.folded.state, &context)
        } else if self.rules.is_erasable(&context) {
            // The aggregate has no events, so the `erase` hook has no state to protect and nothing to clean up.
            Ok(Ok(Vec::new()))
        } else {
            Err(NOT_ERASABLE.into())
        };
        let effects = match decided {
            Ok(effects) => effects,
            Err(reason) => return Plan::Answer(refused(&*self.rules, stream, request, &reason)),
        };
        // Do not limit the number of effects: unlike a command, an erasure cannot be split into smaller ones. The
        // record size limit still applies.
        let effects = checked_effects(&*self.rules, term, stream, effects, &[], usize::MAX);
        let planned = effects.and_then(|effects| {
            let sequence = self.folded.sequence + 1;
            let accepted = self.accepted(stream, term, [tombstone_event(sequence)].into());
            if request.dry_run {
                return Ok(Plan::Answer(Answer::Accepted(accepted)));
            }
            // An erasure sent by an effect may not use the reserved disk space. Effects run automatically, so they
            // could use it all up without anyone noticing.
            let space = request.cause().map_or(Space::Reserve, |_| Space::Ordinary);
            check_room(term, space)?;
            let section = Section {
                cause: request.cause().cloned(),
                effects,
                ..Section::default()
            };
            let record = request.record(&Content {
                stream,
                first_sequence: sequence,
                event_count: 1,
                time_us: context.now.as_microsecond(),
                events: &tombstone_events(),
                state: None,
                section: Some(&section),
                step_id: request.step_id(&accepted.events),
                header: None,
            });
            let max_bytes = term.services().limits.max_record_bytes;
            let record = record
                .ok()
                .filter(|record| record.draft.weight() <= max_bytes);
            let record = record.ok_or_else(too_large)?;
            Ok(Plan::Store(record, accepted, section.effects))
        });
        planned.unwrap_or_else(|failure| Plan::Answer(Answer::Failed(failure)))
    }
}

/// The answer to a request to erase an aggregate that does not exist. An effect gets a rejection, because its outcome
/// must be stored and `NotFound` cannot be.
pub(super) fn not_found(key: &Key) -> Answer {
    if !key.is_of_effect() {
        return Answer::NotFound;
    }
    Refusal::rejection(NOT_FOUND_CODE, "the aggregate has no events").into_answer(0)
}

fn refused(
    rules: &dyn Decider,
    stream: &StreamName,
    request: &Request<'_>,
    reason: &str,
) -> Answer {
    // Log it, since an effect's rejection usually goes unseen.
    if request.key.is_of_effect() && !request.dry_run {
        let reason = rules.loggable(reason);
        tracing::warn!(%stream, reason, "an aggregate refused an erasure requested by an effect");
    }
    Refusal::rejection(REFUSED_CODE, reason).into_answer(0)
}

fn too_large() -> Failure {
    let detail = "nothing was stored: the effects of the erasure are too large to be replicated; raise \
                  transport.max_message_bytes on every node";
    Failure::new(FailureKind::Internal, detail).at("/events")
}
