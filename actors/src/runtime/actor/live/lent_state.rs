//! An aggregate while it is lent to a transaction.
//!
//! Commands mutate the state in place, as usual. The state is copied before the first command, and restored
//! unless the transaction is appended. So a failure or panic leaves no changes and causes no quarantine.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::value::RawValue;
use tokio::sync::oneshot;

use super::{Live, Plan};
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure, FailureKind};
use crate::api::transaction::members::{AnyCommand, internal};
use crate::format::effects::StoredEffect;
use crate::format::state_hash::Hasher;
use crate::replay::fold::{self, Replayed};
use crate::replay::rules::RuleError;
use crate::runtime::actor::Lend;
use crate::runtime::actor::keys::Keys;
use crate::runtime::actor::request::Request;
use crate::runtime::actor::size::StateSize;
use crate::runtime::admission::Occupancy;
use crate::runtime::metrics::CommandMetrics;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::unique::{self, Gain, UniqueValue};

/// How far a state has been folded.
#[derive(Clone, Copy)]
pub(in crate::runtime::actor) struct Progress {
    pub(in crate::runtime::actor) sequence: u64,
    pub(in crate::runtime::actor) position: u64,
    pub(in crate::runtime::actor) last_time_us: i64,
    pub(in crate::runtime::actor) ticket: u64,
}

/// What a transaction hands back to an actor: its aggregate and, if a deployment replaced the code meanwhile, a request
/// to lend the aggregate again.
type Returned = (Box<Live>, Option<Lend>);

/// An aggregate that its actor has handed over to a transaction until the transaction is decided.
pub(in crate::runtime::actor) struct LentState {
    live: Box<Live>,
    stream: StreamName,
    metrics: Arc<CommandMetrics>,
    occupancy: Arc<Occupancy>,
    savepoint: Option<Savepoint>,
    owner: oneshot::Sender<Returned>,
}

/// Everything that [`Live::plan`] changes.
struct Savepoint {
    folded: Replayed,
    hasher: Hasher,
    size: StateSize,
    is_stale: bool,
}

impl Live {
    /// Hands the aggregate over to a transaction as a `LentState`. The actor gets it back through the returned channel.
    pub(in crate::runtime::actor) fn lend(
        self: Box<Self>,
        stream: &StreamName,
        metrics: &Arc<CommandMetrics>,
        occupancy: &Arc<Occupancy>,
    ) -> (Box<LentState>, oneshot::Receiver<Returned>) {
        let (owner, returned) = oneshot::channel();
        let lent = Box::new(LentState {
            live: self,
            stream: stream.clone(),
            metrics: Arc::clone(metrics),
            occupancy: Arc::clone(occupancy),
            savepoint: None,
            owner,
        });
        (lent, returned)
    }

    fn save(&self) -> Savepoint {
        Savepoint {
            folded: self.folded.clone(),
            hasher: self.hasher.clone(),
            size: self.size.clone(),
            is_stale: self.is_stale,
        }
    }
}

impl LentState {
    pub(in crate::runtime::actor) fn stream(&self) -> &StreamName {
        &self.stream
    }

    pub(in crate::runtime::actor) fn occupancy(&self) -> &Arc<Occupancy> {
        &self.occupancy
    }

    pub(in crate::runtime::actor) fn metrics(&self) -> &CommandMetrics {
        &self.metrics
    }

    pub(in crate::runtime::actor) fn keys(&mut self) -> &mut Keys {
        &mut self.live.keys
    }

    /// The module revision of the aggregate's code; `None` for Rust types.
    pub(in crate::runtime::actor) fn revision(&self) -> Option<u64> {
        self.live.rules.revision()
    }

    /// The aggregate's state, including the events that the transaction's commands have produced so far.
    pub(in crate::runtime::actor) fn state(&self) -> &dyn Any {
        self.live.folded.state.as_any()
    }

    pub(in crate::runtime::actor) fn state_json(&self) -> Result<Box<RawValue>, Failure> {
        let json = self.live.rules.state_json(&self.live.folded.state);
        json.map_err(|error| match error {
            RuleError::Unavailable(reason) => Failure::new(FailureKind::Overloaded, reason),
            error => internal(format!(
                "failed to serialize the state of {}: {error}",
                self.stream
            )),
        })
    }

    pub(in crate::runtime::actor) fn progress(&self) -> Progress {
        let folded = &self.live.folded;
        Progress {
            sequence: folded.sequence,
            position: folded.position,
            last_time_us: folded.last_time_us,
            ticket: self.live.ticket,
        }
    }

    /// Decides a command and folds its events.
    pub(in crate::runtime::actor) fn plan(
        &mut self,
        term: &ShardTerm,
        command: AnyCommand,
        request: &Request<'_>,
    ) -> Plan {
        let plan = fold::guarded(|| {
            if self.savepoint.is_none() {
                self.savepoint = Some(self.live.save());
            }
            let now_us = request
                .group_time_us
                .unwrap_or_else(|| self.live.now_us(term));
            self.live.plan(&self.stream, term, command, request, now_us)
        });
        plan.unwrap_or_else(|reason| failed(&self.stream, &reason))
    }

    pub(in crate::runtime::actor) fn has_unique(&self) -> bool {
        self.live.rules.has_unique()
    }

    /// The unique values that the transaction added.
    pub(in crate::runtime::actor) fn take_gains(&mut self, term: &ShardTerm) -> Vec<Gain> {
        self.live.take_gains(&self.stream, term)
    }

    /// The unique values of the state after the transaction's commands. `Ok(None)` if one of the type's unique
    /// functions fails on that state.
    pub(in crate::runtime::actor) fn unique_values(
        &self,
    ) -> Result<Option<BTreeSet<UniqueValue>>, Failure> {
        let Live { rules, folded, .. } = &*self.live;
        if folded.sequence == 0 {
            return Ok(Some(BTreeSet::new()));
        }
        unique::values_if_readable(&**rules, &folded.state, &self.stream)
    }

    /// Tracks an appended record that ends at `position`.
    pub(in crate::runtime::actor) fn note_appended(
        &mut self,
        effects: &[StoredEffect],
        position: u64,
    ) {
        self.live.note_appended(effects, position);
    }

    /// Keeps the transaction's changes to the state, once its records are appended. `ticket` is the sequencer's number
    /// for the last of those records.
    pub(in crate::runtime::actor) fn keep(&mut self, term: &ShardTerm, ticket: u64) {
        self.savepoint = None;
        self.live.ticket = ticket;
        self.live.snapshot_if_due(&self.stream, term);
    }

    /// Returns the aggregate to its actor, first rolling back the state unless [`Self::keep`] was called. If
    /// `again` is set, the actor reloads the aggregate and lends it once more.
    pub(in crate::runtime::actor) fn hand_back(self, again: Option<Lend>) {
        let Self {
            mut live,
            savepoint,
            owner,
            ..
        } = self;
        live.unique_change = None;
        if let Some(savepoint) = savepoint {
            live.folded = savepoint.folded;
            live.hasher = savepoint.hasher;
            live.size = savepoint.size;
            live.is_stale = savepoint.is_stale;
        }
        // Ignore a failed send: the actor stops only when this node's term as leader has ended.
        let _gone = owner.send((live, again));
    }
}

fn failed(stream: &StreamName, reason: &str) -> Plan {
    tracing::error!(%stream, %reason, "a command in a transaction failed");
    Plan::Answer(Answer::Failed(internal(format!("{stream}: {reason}"))))
}
