//! Reserves a unique value. The value's claim lists the aggregates that may have it, called holders. Before the value
//! is granted to another aggregate, each holder is asked whether it still has the value.
//!
//! Invariant: the claim's generation (its sequence number) is read before a holder is asked, and the holder is removed
//! only by compare-and-set on that generation. If the holder claims the value again meanwhile, the generation rises
//! and the removal fails.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use phalanx_actors::format::erasure;
use phalanx_actors::format::unique::ClaimChange;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::request::{Answer, Failure, Precondition};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::unique::{Gain, UniqueCode};
use serde::{Deserialize, Serialize};

use super::{CLAIM_TIMEOUT, Call, unavailable};
use crate::routing::Router;
use crate::routing::calls::internal;

/// How long to wait for a holder's current command to be decided. The wait is bounded because that command may itself
/// be waiting for the command that wants the value.
const DECISION_WAIT: Duration = Duration::from_millis(500);
/// The maximum number of holders that a claim lists. Without a limit, a placeholder value such as the empty string
/// could list every aggregate.
const MAX_HOLDERS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Holding {
    Has,
    /// The aggregate does not have the value. The field is the position of the aggregate's last record, or 0 if it
    /// has no records.
    Lacks(u64),
    /// The aggregate lacks the value, but a command in progress may add it.
    Undecided,
}

/// Answers [`Call::Holds`] at the aggregate's leader.
pub(super) async fn holding(
    leadership: &Leadership,
    aggregate: &StreamName,
    claim: &StreamName,
    signature: u64,
) -> Result<Holding, Failure> {
    let shard = leadership.unique_values();
    // Refuse if this node's unique-value functions differ from the caller's. With a renamed or removed function,
    // every aggregate would seem to lack the value.
    let asked = (aggregate.aggregate_type(), signature);
    if !(shard.codes()?.iter()).any(|it| (it.aggregate_type, it.signature) == asked) {
        return Err(unavailable(
            "shard leaders disagree on the type's unique-value functions; retry when the rollout has finished",
        ));
    }
    let mut decided = pin!(shard.decided(aggregate));
    if decided.as_mut().now_or_never().is_none() {
        // Check the committed state first. If two aggregates try to swap values, both commands are then rejected at
        // once instead of waiting for each other.
        if committed(leadership, aggregate, claim).await? == Holding::Has {
            return Ok(Holding::Has);
        }
        if tokio::time::timeout(DECISION_WAIT, decided).await.is_err() {
            return Ok(Holding::Undecided);
        }
    }
    committed(leadership, aggregate, claim).await
}

async fn committed(
    leadership: &Leadership,
    aggregate: &StreamName,
    claim: &StreamName,
) -> Result<Holding, Failure> {
    leadership.reserved_barrier().await?;
    let stored = Box::pin(leadership.unique_values().stored(aggregate)).await;
    // Drop the error: it may reveal the holder's id to the client.
    let stored = stored.map_err(|_| {
        unavailable("failed to read the aggregate that most recently had this value")
    })?;
    // An aggregate that cannot be read keeps its claims.
    Ok(match stored.values {
        Some(values) if values.iter().all(|it| it.claim != *claim) => {
            Holding::Lacks(stored.position)
        }
        Some(_) | None => Holding::Has,
    })
}

/// A value's claim as it was read, with the changes made to it in memory since.
#[derive(Debug, Default)]
pub(super) struct Claim {
    pub(super) generation: u64,
    pub(super) holders: Vec<String>,
    lost_at: Vec<(ShardId, u64)>,
    pub(super) has_undecided: bool,
}

impl Claim {
    pub(super) async fn read(router: &Router, stream: &StreamName) -> Result<Self, Failure> {
        let (answer, _) = Box::pin(router.read_fresh(stream, CLAIM_TIMEOUT)).await;
        let Answer::State(view) = answer? else {
            return Ok(Self::default());
        };
        Ok(Self {
            generation: view.sequence_number,
            holders: serde_json::from_str(view.state.get()).map_err(internal)?,
            ..Self::default()
        })
    }

    fn lists(&self, aggregate: &StreamName) -> bool {
        self.holders.iter().any(|id| id == aggregate.id())
    }

    /// Asks each listed aggregate whether it still has the value. Removes those that do not, and returns the ids of
    /// those that do.
    ///
    /// Aggregates in `exempt` are not asked, and stay listed. Even if the current command takes the value from them,
    /// it may never be stored, and they would then still have the value.
    pub(super) async fn ask_holders(
        &mut self,
        router: &Router,
        stream: &StreamName,
        code: &UniqueCode,
        exempt: &[StreamName],
    ) -> Result<Vec<String>, Failure> {
        let (mut asked, mut calls) = (Vec::new(), Vec::new());
        for id in &self.holders {
            let aggregate = StreamName::new(code.aggregate_type, id).map_err(internal)?;
            if !exempt.contains(&aggregate) {
                let (shard, claim) = (aggregate.shard_in(router.layout()), stream.clone());
                calls.push(router.ask(
                    shard,
                    |reply| Call::Holds {
                        aggregate,
                        claim,
                        signature: code.signature,
                        reply,
                    },
                    CLAIM_TIMEOUT,
                ));
                asked.push((id.clone(), shard));
            }
        }
        let (answers, mut having) = (try_join_all(calls).await?, Vec::new());
        for ((id, shard), holding) in asked.into_iter().zip(answers) {
            match holding {
                Holding::Has => having.push(id),
                Holding::Undecided => self.has_undecided = true,
                Holding::Lacks(position) => {
                    self.holders.retain(|it| *it != id);
                    self.lost_at
                        .extend((position > 0).then_some((shard, position)));
                }
            }
        }
        Ok(having)
    }

    /// Adds `aggregate` to the value's holders and stores the claim. Returns `None` if the claim has changed since
    /// it was read.
    async fn store_with(
        mut self,
        router: &Router,
        stream: &StreamName,
        aggregate: &StreamName,
    ) -> Result<Option<Position>, Failure> {
        if !self.lists(aggregate) {
            self.holders.push(aggregate.id().to_owned());
        }
        self.store(router, stream).await
    }

    /// Stores the claim. Returns `None` if it has changed since it was read.
    pub(super) async fn store(
        self,
        router: &Router,
        stream: &StreamName,
    ) -> Result<Option<Position>, Failure> {
        let unchanged = Precondition::AtSequence(self.generation);
        let change = ClaimChange::Listed {
            holders: self.holders,
            lost_at: self.lost_at,
        };
        match router
            .send(stream, &change, unchanged, CLAIM_TIMEOUT)
            .await?
        {
            Answer::Accepted(accepted) => Ok(Some(accepted.position)),
            Answer::SequenceMismatch { .. } => Ok(None),
            _ => Err(internal("failed to update a claim's holders")),
        }
    }
}

pub(super) enum Claimed {
    /// The value was claimed. A position names the claim's record, on which the command's events then depend: a
    /// restore that lacks that record also drops those events.
    Granted(Option<Position>),
    Taken,
}

/// Claims a value for a command. The caller applies the timeout.
pub(super) async fn take(
    router: &Router,
    gain: &Gain,
    participants: &[StreamName],
    is_dry_run: bool,
) -> Result<Claimed, Failure> {
    let (stream, holder) = (&gain.value.claim, &gain.holder);
    // Most values are new, so try to create the claim without reading it first. No position is returned, because
    // the command's events do not depend on a new claim: if a restore keeps the events but loses the claim, the
    // backfill after the restore recreates it.
    if !is_dry_run
        && Claim::default()
            .store_with(router, stream, holder)
            .await?
            .is_some()
    {
        return Ok(Claimed::Granted(None));
    }
    loop {
        let mut claim = Claim::read(router, stream).await?;
        let others = claim.ask_holders(router, stream, &gain.code, participants);
        if !others.await?.is_empty() {
            return Ok(Claimed::Taken);
        }
        if claim.has_undecided {
            return Err(unavailable("another command may be claiming this value"));
        }
        if is_dry_run {
            return Ok(Claimed::Granted(None));
        }
        if let Some(position) = claim.store_with(router, stream, holder).await? {
            return Ok(Claimed::Granted(Some(position)));
        }
    }
}

/// Empties a claim that [`take`] has created for a command that is rejected after all, so that a purge removes it. Its
/// aggregate may never exist, and then nobody can erase it.
pub(super) async fn give_back(router: &Router, gain: &Gain) -> Result<(), Failure> {
    router.require_format(erasure::FORMAT, "an empty claim")?;
    let mut claim = Claim::read(router, &gain.value.claim).await?;
    if claim.holders == [gain.holder.id()] {
        claim.holders.clear();
        claim.store(router, &gain.value.claim).await?;
    }
    Ok(())
}

pub(super) struct Registered {
    /// Whether the claim has been changed to list the aggregate.
    pub(super) is_new: bool,
    /// The ids of other aggregates that have the value.
    pub(super) duplicates: Vec<String>,
}

/// Adds `holder`, an aggregate that already has the value, to the value's claim. If `trusts_full_list` is set and the
/// claim already lists `MAX_HOLDERS` other aggregates, they are reported as duplicates without being asked.
pub(super) async fn register(
    router: &Router,
    stream: &StreamName,
    holder: &StreamName,
    code: &UniqueCode,
    trusts_full_list: bool,
) -> Result<Registered, Failure> {
    loop {
        let mut claim = Claim::read(router, stream).await?;
        if trusts_full_list && claim.holders.len() >= MAX_HOLDERS && !claim.lists(holder) {
            return Ok(Registered {
                is_new: false,
                duplicates: claim.holders,
            });
        }
        let exempt = std::slice::from_ref(holder);
        let duplicates = claim.ask_holders(router, stream, code, exempt).await?;
        let is_new = !claim.lists(holder) && duplicates.len() < MAX_HOLDERS;
        if !is_new || claim.store_with(router, stream, holder).await?.is_some() {
            return Ok(Registered { is_new, duplicates });
        }
    }
}
