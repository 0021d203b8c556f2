//! Computes the unique values that a decision adds, and those of a stored state.
//!
//! A value is reserved by a claim, which may be in any shard. Claims are therefore acquired through [`Claims`].
//!
//! Invariant: an aggregate is marked as deciding before it claims a value, and stays marked until its events are
//! appended or dropped. So another aggregate that finds the claim can wait for the mark to clear, and then learn from
//! the log whether the value was really taken.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::Deserialize;

use super::sequencer::NewRecord;
use super::shard_term::{Services, ShardTerm};
use super::types::decider::{Decider, Decision, Declared};
use crate::api::aggregate::Context;
use crate::api::names::{Position, StreamName};
use crate::api::request::{Failure, FailureKind};
use crate::api::transaction::members::internal;
use crate::api::unique::Values;
use crate::format::record::FLAG_EFFECTS;
use crate::format::unique::claim_stream;
use crate::replay::erasure::last_record;
use crate::replay::fold::{self, Bound, LoadError};
use crate::replay::ports::BoxFuture;
use crate::replay::rules::{DynState, RuleError};

/// Identifies the code that computes a type's unique values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UniqueCode {
    /// The type.
    pub aggregate_type: &'static str,
    /// A hash of the names of the type's unique functions and, for a module, of their source code.
    pub signature: u64,
    /// The revision that activated the module, or the id of the Rust binary. Different versions may compute different
    /// unique values from the same state.
    pub version: u64,
    /// Whether this is module code, whose versions only increase and reach all leaders at once.
    pub is_module: bool,
}

impl UniqueCode {
    pub(crate) fn of(rules: &dyn Decider, services: &Services) -> Self {
        let build = || services.journal.builds().running();
        Self {
            aggregate_type: rules.name(),
            signature: rules.unique_signature(),
            version: rules.revision().unwrap_or_else(build),
            is_module: rules.is_module(),
        }
    }
}

/// A unique value, identified by the stream of the claim that reserves it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UniqueValue {
    /// The name of the `unique` function that computed the value.
    pub name: String,
    /// The stream of the claim that reserves the value.
    pub claim: StreamName,
}

pub(crate) fn claims_of(aggregate_type: &str, values: &Values) -> BTreeSet<UniqueValue> {
    let claims = values.iter().map(|(name, value)| UniqueValue {
        name: name.to_string(),
        claim: claim_stream(aggregate_type, name, value),
    });
    claims.collect()
}

/// A unique value that a decision adds to an aggregate.
#[derive(Debug, Clone)]
pub struct Gain {
    /// Identifies the code that decided the command and computed the value.
    pub code: UniqueCode,
    /// The aggregate that gains the value.
    pub holder: StreamName,
    /// The value.
    pub value: UniqueValue,
}

/// The result of [`Claims::take`].
#[derive(Debug)]
pub enum Verdict {
    /// All values are granted. Has one entry per element of `gains`. An entry is `Some` if an existing claim was
    /// changed: a restore may keep the command's events only if it also keeps the claim's record at that position.
    Granted(Vec<Option<Position>>),
    /// Another aggregate holds the value at this index of `gains`.
    Taken(usize),
}

/// Says by its id whether an aggregate is considered.
pub type IdFilter<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// Claims unique values in any shard.
pub trait Claims: Debug + Send + Sync + 'static {
    /// Claims the unique values that one command or transaction adds, within a bounded time. If a value is already
    /// claimed, its listed holders are asked whether they still have it, except for those in `participants`. A dry run
    /// claims nothing.
    fn take<'a>(
        &'a self,
        gains: &'a [Gain],
        participants: &'a [StreamName],
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<Verdict, Failure>>;

    /// The ids of the visible aggregates that have the value of `claim`. The caller applies the timeout.
    fn holders<'a>(
        &'a self,
        code: &'a UniqueCode,
        claim: &'a StreamName,
        is_visible: IdFilter<'a>,
    ) -> BoxFuture<'a, Result<Vec<String>, Failure>>;
}

fn claims(services: &Services) -> Result<Arc<dyn Claims>, Failure> {
    let claims = services.claims.get().and_then(Weak::upgrade);
    claims.ok_or_else(|| {
        Failure::new(
            FailureKind::NotReady,
            "this node cannot check unique values now",
        )
    })
}

pub(crate) async fn take(
    term: &ShardTerm,
    gains: &[Gain],
    participants: &[StreamName],
    is_dry_run: bool,
) -> Result<Verdict, Failure> {
    let claims = claims(term.services())?;
    claims.take(gains, participants, is_dry_run).await
}

pub(crate) async fn holders(
    services: &Services,
    aggregate_type: &str,
    name: &str,
    value: &str,
    is_visible: IdFilter<'_>,
) -> Result<Vec<String>, Failure> {
    let types = services.types().unwrap_or_default();
    let unknown = || super::types::unknown_type(aggregate_type);
    let known = types.dyn_type(aggregate_type).ok_or_else(unknown)?;
    let code = UniqueCode::of(&*known.rules, services);
    let (claims, claim) = (claims(services)?, claim_stream(aggregate_type, name, value));
    claims.holders(&code, &claim, is_visible).await
}

/// Makes the record depend on `positions`: a restore from backup keeps it only if it also keeps the records at those
/// positions.
pub(crate) fn depend_on(
    mut record: NewRecord,
    positions: Vec<Position>,
) -> Result<NewRecord, Failure> {
    if !positions.is_empty() {
        let draft = record.draft.depending_on(positions);
        record.draft = draft.map_err(|error| internal(error.to_string()))?;
        record.flags |= FLAG_EFFECTS;
    }
    Ok(record)
}

/// An aggregate's unique values before and after a decision that changed them.
#[derive(Debug, Deserialize)]
pub(crate) struct Change {
    pub(crate) before: Values,
    pub(crate) after: Values,
}

impl Change {
    pub(crate) fn gains(
        &self,
        rules: &dyn Decider,
        term: &ShardTerm,
        holder: &StreamName,
    ) -> Vec<Gain> {
        let gained = self.after.iter().filter(|it| !self.before.contains(it));
        let code = UniqueCode::of(rules, term.services());
        let values = claims_of(rules.name(), &gained.cloned().collect());
        let gain = |value| Gain {
            code,
            holder: holder.clone(),
            value,
        };
        values.into_iter().map(gain).collect()
    }
}

/// Runs [`Decider::apply`], and also returns any change of unique values. The events are applied even on an error.
pub(crate) fn apply(
    rules: &dyn Decider,
    state: &mut DynState,
    mut decision: Decision,
    context: &Context<'_>,
) -> Result<(Declared, Option<Box<Change>>), Failure> {
    if !rules.has_unique() || rules.is_module() {
        let change = decision.unique.take();
        return Ok((rules.apply(state, decision, context), change));
    }
    let id = context.aggregate_id;
    let before = match context.sequence_number {
        0 => Values::new(),
        _ => rules.unique_values(state, id).unwrap_or_default(),
    };
    let declared = rules.apply(state, decision, context);
    let after = rules.unique_values(state, id).map_err(|error| {
        internal(format!("failed to compute the unique values: {error}")).at("/events")
    })?;
    Ok((
        declared,
        (before != after).then(|| Box::new(Change { before, after })),
    ))
}

/// An aggregate's unique values, from the journal.
#[derive(Debug, Default)]
pub struct StoredValues {
    /// The position number of the aggregate's last record, which may be a tombstone; 0 if it has no records.
    pub position: u64,
    /// The values, or `None` if the replay or a unique function failed.
    pub values: Option<BTreeSet<UniqueValue>>,
}

/// Reads the unique values of a shard's aggregates without loading their actors. Valid for one Raft term.
#[derive(Debug)]
pub struct ShardValues(pub(super) Arc<ShardTerm>);

impl ShardValues {
    /// Returns a `UniqueCode` for each aggregate type that has unique values.
    ///
    /// # Errors
    /// While this node lacks the module revision that the shard requires.
    pub fn codes(&self) -> Result<Vec<UniqueCode>, Failure> {
        self.0.check_revision()?;
        let types = self.0.services().types().unwrap_or_default();
        let known = types.iter().filter_map(|it| types.dyn_type(it.name));
        let unique = known.filter(|it| it.rules.has_unique());
        Ok(unique
            .map(|it| UniqueCode::of(&*it.rules, self.0.services()))
            .collect())
    }

    /// Waits until the aggregate's current decision, if any, has appended or dropped its events.
    pub async fn decided(&self, stream: &StreamName) {
        self.0.decided(stream).await;
    }

    /// Waits until no actor of this type is still handling requests with code that a deployment has replaced.
    pub async fn replaced_code_drained(&self, aggregate_type: &str) {
        let is_running = || {
            self.0.registry.iter().any(|it| {
                !it.occupancy.is_idle()
                    && it.key().aggregate_type() == aggregate_type
                    && self.0.holds_replaced_code(it.key(), &it.occupancy)
            })
        };
        while is_running() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Computes an aggregate's unique values by replaying its events with the currently active code. Sees only the
    /// events that the journal has already indexed.
    ///
    /// # Errors
    /// When the journal or a JavaScript engine fails, or this node lacks the type's code.
    pub async fn stored(&self, stream: &StreamName) -> Result<StoredValues, Failure> {
        self.0.check_revision()?;
        let (services, shard) = (self.0.services(), self.0.shard());
        let types = services.types().unwrap_or_default();
        let unknown = || super::types::unknown_type(stream.aggregate_type());
        let rules = &*types
            .dyn_type(stream.aggregate_type())
            .ok_or_else(unknown)?
            .rules;
        let journal = &*services.journal;
        let slot = services.activations.slot().await;
        let folded = match fold::replay(rules, journal, shard, stream, Bound::NEWEST).await {
            Ok((folded, _)) if folded.is_unverified => {
                services.unverified.add(stream, folded.sequence);
                fold::replay_from_start(rules, journal, shard, stream, Bound::NEWEST).await
            }
            replayed => replayed.map(|(folded, _)| folded),
        };
        drop(slot);
        let without_values = |position| StoredValues {
            position,
            values: Some(BTreeSet::new()),
        };
        let folded = match folded {
            Ok(folded) if folded.sequence == 0 || !rules.has_unique() => {
                return Ok(without_values(folded.position));
            }
            Ok(folded) => folded,
            Err(error) if error.is_erased() => {
                let last = last_record(journal, shard, stream).await;
                let last = last.map_err(|error| LoadError::from(error).into_failure(stream))?;
                return Ok(without_values(last.map_or(0, |it| it.last_position())));
            }
            Err(LoadError::Fold { .. }) => return Ok(StoredValues::default()),
            Err(error) => return Err(error.into_failure(stream)),
        };
        let values = values_if_readable(rules, &folded.state, stream)?;
        Ok(StoredValues {
            position: folded.position,
            values,
        })
    }
}

/// Computes the unique values of `state`. Returns `Ok(None)` if a unique function fails on it.
pub(crate) fn values_if_readable(
    rules: &dyn Decider,
    state: &DynState,
    stream: &StreamName,
) -> Result<Option<BTreeSet<UniqueValue>>, Failure> {
    match rules.unique_values(state, stream.id()) {
        Err(RuleError::Unavailable(reason)) => Err(Failure::new(FailureKind::Overloaded, reason)),
        values => Ok(values.ok().map(|it| claims_of(rules.name(), &it))),
    }
}
