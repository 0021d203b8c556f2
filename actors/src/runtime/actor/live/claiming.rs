//! Tracks the unique values that a command adds, and delays it until they are claimed.

use super::{Live, Plan};
use crate::api::aggregate::Context;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure};
use crate::api::transaction::members::internal;
use crate::api::unique::value_taken;
use crate::replay::fold;
use crate::runtime::actor::request::OwnedRequest;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::sequencer::Reply;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::types::decider::{Decision, Declared};
use crate::runtime::unique::{self, Gain, Verdict};

/// A command that waits for its unique values to be claimed. Its events are applied to the state, but not yet appended
/// to the log.
pub(in crate::runtime::actor) struct Held {
    pub(super) plan: Plan,
    pub(super) gains: Vec<Gain>,
    pub(super) request: OwnedRequest,
    pub(super) reply: Reply,
}

impl Live {
    /// Folds a decision's events into the state. They stay applied even if this returns an error.
    pub(super) fn apply(
        &mut self,
        decision: Decision,
        context: &Context<'_>,
    ) -> Result<Declared, Failure> {
        // The check costs as much as the state is large, so it shares the budget of the state's hash.
        let is_checked = self.rules.checks_states() && self.hasher.is_due();
        let before = is_checked.then(|| self.folded.state.clone());
        let (declared, change) =
            unique::apply(&*self.rules, &mut self.folded.state, decision, context)?;
        if let Some(before) = before {
            self.rules.check_state(&before, &self.folded.state)?;
        }
        match (&mut self.unique_change, change) {
            // In a transaction, only the final state's unique values count.
            (Some(earlier), Some(later)) => earlier.after = later.after,
            (none @ None, change) => *none = change,
            (Some(_), None) => {}
        }
        Ok(declared)
    }

    /// Computes a dry run's unique values without changing the state.
    pub(super) fn compute_dry_run_values(
        &mut self,
        decision: Decision,
        context: &Context<'_>,
    ) -> Result<(), Failure> {
        if !decision.events.is_empty() && self.rules.has_unique() {
            let mut state = self.folded.state.clone();
            let applied =
                fold::guarded(|| Ok(unique::apply(&*self.rules, &mut state, decision, context)));
            self.unique_change = applied.map_err(internal)??.1;
        }
        Ok(())
    }

    /// Returns the unique values that the aggregate has gained since the last call, which must be claimed.
    pub(super) fn take_gains(&mut self, stream: &StreamName, term: &ShardTerm) -> Vec<Gain> {
        let change = self.unique_change.take();
        change.map_or_else(Vec::new, |it| it.gains(&*self.rules, term, stream))
    }

    /// Claims the unique values of the waiting command, then stores the command, or refuses it if a claim fails.
    pub(in crate::runtime::actor) async fn claim_and_store(
        &mut self,
        stream: &StreamName,
        term: &ShardTerm,
        metrics: &CommandMetrics,
        held: Box<Held>,
    ) {
        let participants = std::slice::from_ref(stream);
        let verdict = unique::take(term, &held.gains, participants, held.request.dry_run).await;
        let Held {
            plan,
            gains,
            request,
            reply,
        } = *held;
        let sequence_before = match &plan {
            Plan::Store(record, ..) => Some(record.first_sequence - 1),
            Plan::Answer(_) => None,
        };
        let plan = match (verdict, plan) {
            (Ok(Verdict::Granted(claims)), Plan::Store(record, accepted, effects)) => {
                match unique::depend_on(record, claims.into_iter().flatten().collect()) {
                    Ok(record) => Plan::Store(record, accepted, effects),
                    Err(failure) => Plan::Answer(Answer::Failed(failure)),
                }
            }
            (Ok(Verdict::Granted(_)), dry_run) => dry_run,
            (Ok(Verdict::Taken(index)), _) => Plan::Answer(value_taken(&gains[index].value.name)),
            (Err(failure), _) => Plan::Answer(Answer::Failed(failure)),
        };
        // The command was refused after its events were applied, so the state must be reloaded. An occasional
        // reload is cheaper than copying the state before every command to allow a rollback.
        if let (Plan::Answer(_), Some(sequence)) = (&plan, sequence_before) {
            self.is_stale = true;
            self.folded.sequence = sequence;
        }
        plan.count(metrics);
        self.execute_plan(stream, term, plan, &request.borrowed(), reply);
    }
}
