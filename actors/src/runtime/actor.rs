//! The actor that holds one aggregate's live state and handles its messages one at a time.
//!
//! The state may be ahead of the log (*speculative*), so the actor never replies directly: every
//! reply goes through the shard's sequencer, which holds it until the last record applied to the
//! state is committed. A *ticket* is that record's number in the sequencer's queue.
//!
//! A panic in domain code quarantines only this aggregate. The actor reports the quarantine until
//! it is passivated; a later activation tries again. Commands stored earlier remain valid, and
//! their retries still get their replies.

mod blocking;
mod decision;
mod erased;
mod keys;
mod lending;
mod live;
mod lookup;
mod message;
mod refusal;
mod request;
pub(super) mod room;
mod size;
mod timers;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef};

use self::erased::{Erased, Tombstone};
use self::keys::Keys;
pub(crate) use self::keys::stored_views;
pub(crate) use self::lending::{Lend, TransactionRequest};
pub(crate) use self::live::Live;
use self::lookup::{Lookup, Stored};
pub(crate) use self::message::{AggregateMessage, CommandMessage, Instruction, Key};
use super::admission::Occupancy;
use super::metrics::CommandMetrics;
use super::shard_term::ShardTerm;
use super::state_cache::CachedState;
use super::types::decider::Decider;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::replay::fold::LoadError;

/// The message handler of an aggregate's actor. Its data lives in [`AggregateState`].
#[derive(Debug)]
pub(crate) struct AggregateActor;

pub(crate) struct AggregateArguments {
    pub(crate) rules: Arc<dyn Decider>,
    pub(crate) stream: StreamName,
    pub(crate) shard_term: Arc<ShardTerm>,
    pub(crate) metrics: Arc<CommandMetrics>,
    pub(crate) occupancy: Arc<Occupancy>,
    pub(crate) cached: Option<CachedState>,
}

pub(crate) struct AggregateState {
    rules: Arc<dyn Decider>,
    pub(crate) stream: StreamName,
    pub(crate) shard_term: Arc<ShardTerm>,
    pub(crate) metrics: Arc<CommandMetrics>,
    pub(crate) occupancy: Arc<Occupancy>,
    pub(crate) phase: Phase,
    /// A state from the cache, consumed by the first activation.
    cached: Option<CachedState>,
}

impl From<AggregateArguments> for AggregateState {
    fn from(arguments: AggregateArguments) -> Self {
        let state = Self {
            rules: arguments.rules,
            stream: arguments.stream,
            shard_term: arguments.shard_term,
            metrics: arguments.metrics,
            occupancy: arguments.occupancy,
            phase: Phase::Cold,
            cached: arguments.cached,
        };
        state.report_revision();
        state
    }
}

impl Drop for AggregateState {
    fn drop(&mut self) {
        self.shard_term.services().resize(&self.occupancy, 0);
    }
}

/// An actor's lifecycle phase.
pub(crate) enum Phase {
    /// Not loaded; the next message triggers the load.
    Cold,
    /// The state is loaded, and the actor is serving requests.
    Live(Box<Live>),
    /// The domain code failed or the stream could not be loaded. Holds the reason, the idempotency keys (earlier
    /// replies stay valid), and the sequencer's number for the last record appended.
    Quarantined(String, Keys, u64),
    /// The aggregate's tombstone has been appended.
    Erased(Box<Erased>),
}

impl Actor for AggregateActor {
    type Msg = AggregateMessage;
    type State = AggregateState;
    type Arguments = AggregateArguments;

    async fn pre_start(
        &self,
        _myself: ActorRef<Self::Msg>,
        arguments: Self::Arguments,
    ) -> Result<Self::State, ActorProcessingErr> {
        Ok(arguments.into())
    }

    async fn handle(
        &self,
        myself: ActorRef<Self::Msg>,
        message: Self::Msg,
        state: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        let message = match message {
            AggregateMessage::Passivate => {
                state.passivate();
                (state.shard_term).offer_spare(myself.get_cell());
                return Ok(());
            }
            AggregateMessage::Assign(arguments) => {
                *state = AggregateState::from(*arguments);
                return Ok(());
            }
            request => request,
        };
        if state.has_quarantine_expired() {
            state.phase = Phase::Cold;
            let clock = &state.shard_term.services().clock;
            state.occupancy.count_uses(clock.monotonic_ns());
        }
        if let Some(ticket) = state.reloads_after(&message) {
            Box::pin(state.unload(ticket)).await;
        }
        if matches!(state.phase, Phase::Cold)
            && let Err(failure) = Box::pin(state.activate()).await
        {
            // The failure may be transient: the next message retries.
            message.fail(failure);
            return Ok(());
        }
        if let Phase::Live(live) = &mut state.phase
            && message
                .key()
                .is_some_and(|key| live.keys.is_filter_due(key))
        {
            Box::pin(live.keys.extend_filter(&state.shard_term, &state.stream)).await;
            state.report_size();
        }
        let lookup = state.lookup(&message);
        let stored = match lookup {
            Some(lookup) => Box::pin(lookup.run(&state.shard_term, &state.stream)).await,
            None => Ok(Stored::default()),
        };
        match (stored, message) {
            (Ok(stored), AggregateMessage::Lend(lend)) => {
                Box::pin(state.join_transaction(lend, stored)).await?;
            }
            (Ok(stored), message) if state.rules.is_module() || state.rules.has_unique() => {
                Box::pin(state.handle_with_waits(message, &stored)).await;
            }
            (Ok(stored), message) => state.handle(message, &stored),
            (Err(error), message) => {
                message.fail(LoadError::from(error).into_failure(&state.stream));
            }
        }
        state.report_size();
        Ok(())
    }
}

impl AggregateState {
    /// If the state must be reloaded for this message, returns the sequencer's number for the record that must commit
    /// first.
    fn reloads_after(&self, message: &AggregateMessage) -> Option<u64> {
        let is_newer = |current: Arc<dyn Decider>| current.revision() != self.rules.revision();
        let is_outdated = (self.rules.is_module() || self.is_placeholder())
            && self.current_rules().is_some_and(is_newer);
        match &self.phase {
            Phase::Live(live) if live.is_stale || is_outdated => Some(live.ticket),
            Phase::Live(live) if live.has_been_replayed(&self.stream, &self.shard_term) => {
                Some(live.ticket)
            }
            // Try loading again: an erasure needs a state for the `erase` hook, and newly deployed code may have
            // fixed the cause of the quarantine.
            Phase::Quarantined(_, _, ticket) if message.is_erasure() || is_outdated => {
                let clock = &self.shard_term.services().clock;
                self.occupancy.count_uses(clock.monotonic_ns());
                Some(*ticket)
            }
            _ => None,
        }
    }

    /// Waits until the record numbered `ticket` is committed, then drops the state. Reloading any earlier would
    /// miss events, because a load reads only committed records.
    async fn unload(&mut self, ticket: u64) {
        // This is rare, so polling will do.
        let sequencer = self.shard_term.sequencer();
        while !sequencer.has_committed(ticket) && !sequencer.is_closed() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.phase = Phase::Cold;
    }

    /// The current code of the stream's type, if registered.
    fn current_rules(&self) -> Option<Arc<dyn Decider>> {
        let types = self.shard_term.services().types()?;
        Some(Arc::clone(
            &types.dyn_type(self.stream.aggregate_type())?.rules,
        ))
    }

    fn is_placeholder(&self) -> bool {
        self.rules.name() != self.stream.aggregate_type()
    }

    async fn activate(&mut self) -> Result<(), Failure> {
        if let Some((rules, types)) = self.current_rules().zip(self.shard_term.services().types()) {
            self.rules = rules.with_reactors(&types).unwrap_or(rules);
            self.report_revision();
        }
        if self.is_placeholder() {
            return self.activate_placeholder().await;
        }
        match Live::activate(
            Arc::clone(&self.rules),
            &self.stream,
            &self.shard_term,
            self.cached.take(),
        )
        .await
        {
            Ok(live) => self.phase = Phase::Live(Box::new(live)),
            Err(failure) if failure.is_erased() => {
                let erased = Box::pin(Erased::load(&self.stream, &self.shard_term)).await?;
                self.phase = Phase::Erased(Box::new(erased));
            }
            Err(failure) if failure.kind == FailureKind::Quarantined => {
                self.quarantine(&failure.detail);
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    /// Activates an aggregate whose type is not registered on this node. The stream is not loaded, but
    /// idempotency keys can be looked up. Such an actor receives only requests to store a refusal.
    async fn activate_placeholder(&mut self) -> Result<(), Failure> {
        let term = &self.shard_term;
        let released = term.sequencer().released_position();
        let indexed = (term.services().journal).wait_indexed(term.shard(), released);
        let indexed = indexed.await;
        indexed.map_err(|error| LoadError::from(error).into_failure(&self.stream))?;
        let reason = "its type is not registered on this node".to_owned();
        self.phase = Phase::Quarantined(reason, Keys::default(), 0);
        Ok(())
    }

    fn lookup<'a>(&mut self, message: &'a AggregateMessage) -> Option<Lookup<'a>> {
        let key = message.key()?;
        let erases_empty =
            message.is_erasure() && matches!(&self.phase, Phase::Live(live) if !live.has_events());
        let timers_position = match &self.phase {
            Phase::Live(live) => live.timers_position,
            _ => 0,
        };
        let keys = match &mut self.phase {
            Phase::Live(live) => &mut live.keys,
            Phase::Quarantined(_, keys, _) => keys,
            Phase::Erased(erased) => &mut erased.keys,
            Phase::Cold => return None,
        };
        Lookup::of(
            key,
            keys.hashes_to_look_up(&self.shard_term, key),
            timers_position,
            erases_empty,
        )
    }

    fn handle(&mut self, message: AggregateMessage, stored: &Stored) {
        let live = match &mut self.phase {
            Phase::Live(live) => live,
            Phase::Quarantined(reason, keys, ticket) => {
                let (stream, term) = (&self.stream, &self.shard_term);
                if let AggregateMessage::Command(command) = message {
                    let again = keys.answer_duplicate(
                        &*self.rules,
                        stream,
                        term,
                        &self.metrics,
                        command,
                        &stored.records,
                    );
                    if let Some(command) = again {
                        refusal::store_or_fail(stream, term, (reason, keys, ticket), *command);
                    }
                } else if let Some(reply) = message.into_reply() {
                    // Confirm leadership first: a newer leader may have a usable state.
                    (term.sequencer()).answer_after(*ticket, quarantined(reason), reply);
                }
                return;
            }
            Phase::Erased(erased) => {
                let (stream, term) = (&self.stream, &self.shard_term);
                return erased.handle(
                    &*self.rules,
                    stream,
                    term,
                    &self.metrics,
                    message,
                    &stored.records,
                );
            }
            Phase::Cold => {
                return message.fail(Failure::new(FailureKind::Internal, "not activated"));
            }
        };
        let result = match message {
            AggregateMessage::Command(command) => {
                let _deciding = self.occupancy.decide();
                live.command(
                    &self.stream,
                    &self.shard_term,
                    &self.metrics,
                    command,
                    stored,
                )
            }
            AggregateMessage::Read(reply, audience) => {
                let read = live.read(
                    &self.stream,
                    &self.shard_term,
                    &self.occupancy,
                    audience,
                    reply,
                );
                read.map(|()| None)
            }
            AggregateMessage::Lend(_)
            | AggregateMessage::Passivate
            | AggregateMessage::Assign(_) => Ok(None),
        };
        self.conclude(result);
    }

    /// Async [`Self::handle`], for types that may wait for a JavaScript engine or unique-value claims.
    async fn handle_with_waits(&mut self, message: AggregateMessage, stored: &Stored) {
        let (term, is_module) = (Arc::clone(&self.shard_term), self.rules.is_module());
        // A batch takes one command per aggregate, so batching would slow a hot aggregate.
        let is_batched = is_module
            && matches!(
                (&self.phase, &message),
                (Phase::Live(_), AggregateMessage::Command(_))
            )
            && !self.occupancy.is_hot();
        let turn = match is_module && !is_batched {
            true => term.services().revisions.turn().await,
            false => None,
        };
        let (live, command) = match (&mut self.phase, message) {
            (Phase::Live(live), AggregateMessage::Command(command)) => (live, command),
            (_, message) => return self.handle(message, stored),
        };
        let (stream, metrics) = (&self.stream, &*self.metrics);
        let deciding = self.occupancy.decide();
        let result = match is_batched {
            true => {
                live.module_command(stream, &term, metrics, command, stored)
                    .await
            }
            false => live.command(stream, &term, metrics, command, stored),
        };
        drop(turn);
        if let Some(held) = live.held.take() {
            Box::pin(live.claim_and_store(stream, &term, metrics, held)).await;
        }
        drop(deciding);
        self.conclude(result);
    }

    fn conclude(&mut self, result: Result<Option<Tombstone>, String>) {
        match result {
            Ok(None) => {}
            Ok(Some(tombstone)) => self.drop_state(tombstone),
            Err(reason) => self.quarantine(&reason),
        }
    }

    /// Drops an erased aggregate's state, keeping its recent idempotency keys.
    fn drop_state(&mut self, tombstone: Tombstone) {
        if let Phase::Live(live) = std::mem::replace(&mut self.phase, Phase::Cold) {
            self.phase = Phase::Erased(Box::new(Erased {
                tombstone,
                ticket: live.ticket,
                keys: live.keys,
                is_shortened: false,
            }));
        }
    }

    /// Takes part in a transaction.
    ///
    /// # Errors
    /// If the transaction does not give the state back, which happens only after a runtime panic. The lost state may
    /// have included uncommitted events, so the shard must restart from its log.
    async fn join_transaction(
        &mut self,
        lend: Lend,
        stored: Stored,
    ) -> Result<(), ActorProcessingErr> {
        let mut again = self.lend(lend, stored).await?;
        while let Some((lend, ticket)) = again {
            self.unload(ticket).await;
            if let Err(failure) = Box::pin(self.activate()).await {
                lend.decline(0, failure);
                break;
            }
            // The first attempt already found the idempotency key unused.
            again = self.lend(lend, Stored::default()).await?;
        }
        Ok(())
    }

    /// Gives a transaction temporary ownership of the state. If a deployment replaced the code in the meantime,
    /// returns the request and a sequencer record number. The caller must retry the request once that record is
    /// committed.
    async fn lend(
        &mut self,
        mut lend: Lend,
        stored: Stored,
    ) -> Result<Option<(Lend, u64)>, ActorProcessingErr> {
        let keys = match &self.phase {
            Phase::Live(live) => Some(&live.keys),
            Phase::Quarantined(_, keys, _) => Some(keys),
            Phase::Erased(erased) => Some(&erased.keys),
            Phase::Cold => None,
        };
        let may_have_lost_key = matches!(&self.phase, Phase::Erased(erased)
            if erased.may_have_lost(lend.key(), &self.stream, &self.shard_term));
        if let Some(keys) = keys.filter(|_| !may_have_lost_key) {
            lend.check_key(keys, &stored.records);
        }
        let keys = keys.filter(|_| !matches!(self.phase, Phase::Erased(_)));
        if keys.is_some_and(|keys| lend.must_not_run(keys, &stored)) {
            let reason = "the transaction already has an outcome, or its timer is not due";
            lend.decline(0, Failure::new(FailureKind::NotReady, reason));
            return Ok(None);
        }
        if let (Some(keys), Some(request)) = (keys, lend.own_request()) {
            let earlier = keys
                .earlier_transaction(&self.stream, &self.shard_term, request, &stored.records)
                .await;
            match earlier {
                Ok(Some(earlier)) if lend.is_answered_by(&earlier) => {
                    lend.answer_duplicate(earlier);
                    return Ok(None);
                }
                Ok(_) => {}
                Err(failure) => {
                    lend.decline(0, failure);
                    return Ok(None);
                }
            }
        }
        match std::mem::replace(&mut self.phase, Phase::Cold) {
            Phase::Live(live) => {
                let (lent, returned) = live.lend(&self.stream, &self.metrics, &self.occupancy);
                lend.grant(lent);
                let (live, again) = returned.await?;
                let ticket = live.ticket;
                self.phase = Phase::Live(live);
                return Ok(again.map(|lend| (lend, ticket)));
            }
            Phase::Quarantined(reason, keys, ticket) => {
                let detail = format!("{} is quarantined: {reason}", self.stream);
                lend.decline(ticket, Failure::new(FailureKind::Quarantined, detail));
                self.phase = Phase::Quarantined(reason, keys, ticket);
            }
            Phase::Erased(erased) => {
                lend.decline(erased.ticket, Failure::erased(&self.stream));
                self.phase = Phase::Erased(erased);
            }
            Phase::Cold => lend.decline(0, Failure::new(FailureKind::Internal, "not activated")),
        }
        Ok(None)
    }

    fn quarantine(&mut self, reason: &str) {
        tracing::error!(stream = %self.stream, reason = %self.rules.loggable(reason), "aggregate quarantined");
        self.shard_term.services().metrics.quarantines.increment(1);
        // Stop counting requests as activity, so that the quarantine ends after the idle timeout even under
        // constant traffic. The actor is then passivated or, if it is never idle, reloads on its next message.
        self.occupancy.ignore_uses();
        let (keys, ticket) = match std::mem::replace(&mut self.phase, Phase::Cold) {
            Phase::Live(live) => (live.keys, live.ticket),
            Phase::Cold | Phase::Quarantined(..) | Phase::Erased(_) => (Keys::default(), 0),
        };
        self.phase = Phase::Quarantined(reason.to_owned(), keys, ticket);
    }

    /// Whether the quarantine has outlasted the idle timeout, and all records appended before it are committed.
    fn has_quarantine_expired(&self) -> bool {
        let Phase::Quarantined(_, _, ticket) = &self.phase else {
            return false;
        };
        let services = self.shard_term.services();
        let unused_ns = services
            .clock
            .monotonic_ns()
            .saturating_sub(self.occupancy.last_used_ns());
        unused_ns > services.limits.idle_ns && self.shard_term.sequencer().has_committed(*ticket)
    }

    fn passivate(&mut self) {
        let is_replaced = (self.shard_term).holds_replaced_code(&self.stream, &self.occupancy);
        let state = match std::mem::replace(&mut self.phase, Phase::Cold) {
            // Do not save a state computed by code from before a deployment. The new code replays the stream anyway.
            Phase::Live(_) if is_replaced => None,
            Phase::Live(live) => live.passivate(&self.stream, &self.shard_term),
            // The aggregate was never loaded, for example because its requests were refused before they reached the
            // mailbox. Return its state to the cache.
            Phase::Cold => self.cached.take(),
            Phase::Quarantined(..) | Phase::Erased(_) => None,
        };
        (self.shard_term).cache_state(&self.stream, &self.occupancy, state);
        self.report_size();
    }

    fn report_revision(&self) {
        let revision = self.rules.revision().unwrap_or(0);
        self.occupancy.revision.store(revision, Ordering::Relaxed);
    }

    fn report_size(&self) {
        let bytes = match &self.phase {
            Phase::Live(live) => live.large_bytes() + live.keys.filter_bytes(),
            Phase::Quarantined(_, keys, _) => keys.filter_bytes(),
            Phase::Erased(erased) => erased.keys.filter_bytes(),
            Phase::Cold => 0,
        };
        let is_large = matches!(&self.phase, Phase::Live(live) if live.large_bytes() > 0);
        (self.occupancy.has_large_state).store(is_large, Ordering::Relaxed);
        self.shard_term.services().resize(&self.occupancy, bytes);
    }
}

/// The answer for a quarantined aggregate. Like a read, it depends on the state, so it may be sent only once
/// that state is committed and leadership is confirmed.
pub(crate) fn quarantined(reason: &str) -> Answer {
    Answer::Failed(Failure::new(
        FailureKind::Quarantined,
        format!("this aggregate is quarantined: {reason}"),
    ))
}
