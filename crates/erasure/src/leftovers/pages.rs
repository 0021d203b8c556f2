//! A shard leader's paged reads for `LeftoverSearch`. The types are sent in bincode: never reorder their fields.

use std::collections::BTreeSet;

use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, PURGED_OWNER};
use phalanx_actors::format::effects;
use phalanx_actors::format::erasure::{self, REFUSED_CODE};
use phalanx_actors::format::lasting::Cause;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::fold::{self, Bound};
use phalanx_actors::replay::ports::{Feed as _, FeedCursor};
use phalanx_actors::request::Failure;
use phalanx_base::timeline::record_at;
use phalanx_cluster::effects::client::unreadable;
use phalanx_journal::Journal;
use serde::{Deserialize, Serialize};

use crate::awaiting::has_effects;

/// The maximum number of refused erasures that are remembered per shard. A search also stops once it has found this
/// many erased aggregates that hold claims.
pub(super) const MAX_NAMED: usize = 20;
const PAGE_BYTES: usize = 4 << 20;
const PAGE_CLAIMS: usize = 256;

/// Summarizes the accepted and refused erasures in a shard's log, up to `position`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    position: u64,
    pub(super) is_at_end: bool,
    pub(super) refused: BTreeSet<StreamName>,
    /// Whether there were more refused erasures than the `MAX_NAMED` that `refused` can hold.
    has_more: bool,
    pub(super) erased_types: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldClaim {
    pub(crate) claim: StreamName,
    pub(crate) owner: StreamName,
}

/// A claim whose owner is erased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanedClaim {
    pub(crate) held: HeldClaim,
    /// Whether an effect of the owner is pending or parked.
    pub(crate) has_effects: bool,
    /// The tombstone record that erased the claim's owner. `None` if all of the owner's records have been
    /// redacted, in which case the erasure cannot be undone.
    pub(crate) tombstone: Option<Cause>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimPage {
    pub(crate) held: Vec<HeldClaim>,
    /// The pagination cursor: the next page begins after this stream.
    pub(crate) next: Option<StreamName>,
}

pub(crate) struct Pages<'a> {
    pub(crate) journal: &'a Journal,
    pub(crate) shard: ShardId,
}

impl Pages<'_> {
    /// Adds the next page of the log to a summary.
    pub(crate) async fn summarize(&self, mut log: LogSummary) -> Result<LogSummary, Failure> {
        let end = self.journal.committed_position(self.shard);
        let mut cursor = FeedCursor::after(self.shard, log.position);
        let records = self.journal.fetch_committed(&mut cursor, PAGE_BYTES).await;
        for record in records.map_err(unreadable)? {
            if erasure::is_erased(&record) {
                log.refused.remove(&record.stream);
                log.erased_types
                    .insert(record.stream.aggregate_type().to_owned());
            } else if let Some(receipt) = effects::section(&record).map_err(unreadable)?.receipt
                && receipt.refusal.is_some_and(|it| it.code() == REFUSED_CODE)
                && !self.is_erased(&receipt.target).await?
            {
                if log.refused.len() < MAX_NAMED {
                    log.refused.insert(receipt.target);
                } else {
                    log.has_more = true;
                }
            }
        }
        if log.has_more && log.refused.is_empty() {
            // The refused erasures in the summary have all been resolved, but there were more than it could hold. Scan
            // the log again from the start to find the others.
            return Ok(LogSummary::default());
        }
        log.position = cursor.position();
        log.is_at_end = log.position >= end;
        Ok(log)
    }

    pub(crate) async fn claims(&self, after: Option<StreamName>) -> Result<ClaimPage, Failure> {
        let shard = self.shard;
        let listed = self.journal.read_blocking(move |journal| {
            journal.list_streams(shard, Claim::TYPE, "", after.as_ref(), PAGE_CLAIMS)
        });
        let listed = listed.await.map_err(unreadable)?;
        let next = listed.get(PAGE_CLAIMS - 1).map(|(claim, _)| claim.clone());
        let mut held = Vec::new();
        for (claim, _) in listed {
            if let Some(owner) = self.owner(&claim).await? {
                held.push(HeldClaim { claim, owner });
            }
        }
        Ok(ClaimPage { held, next })
    }

    /// Filters for claims whose owners are erased and have no pending effects. Owners must be in this shard.
    pub(crate) async fn of_erased(&self, all: Vec<HeldClaim>) -> Result<Vec<HeldClaim>, Failure> {
        let orphans = self.orphaned(all).await?;
        let settled = orphans.into_iter().filter(|it| !it.has_effects);
        Ok(settled.map(|it| it.held).collect())
    }

    /// Filters for claims whose owners are erased. Owners must be in this shard.
    pub(crate) async fn orphaned(
        &self,
        all: Vec<HeldClaim>,
    ) -> Result<Vec<OrphanedClaim>, Failure> {
        let mut kept = Vec::new();
        for held in all {
            if held.owner.aggregate_type() == PURGED_OWNER {
                kept.push(OrphanedClaim {
                    held,
                    has_effects: false,
                    tombstone: None,
                });
                continue;
            }
            // Look the erasure up in the journal's index. If it is there, the effects that it set off are
            // indexed too, so the `has_effects` call below cannot miss them.
            let (shard, owner) = (self.shard, held.owner.clone());
            let erasure = self.journal.read(move |it| it.erasure(shard, &owner)).await;
            let Some(erasure) = erasure.map_err(unreadable)? else {
                continue;
            };
            let tombstone = match erasure.tombstone {
                Some(number) => Some(self.cause_at(number).await?),
                None => None,
            };
            let has_effects = has_effects(self.journal, shard, &held.owner).await?;
            kept.push(OrphanedClaim {
                held,
                has_effects,
                tombstone,
            });
        }
        Ok(kept)
    }

    /// Reads the tombstone at this position, and returns a `Cause` that refers to it.
    async fn cause_at(&self, number: u64) -> Result<Cause, Failure> {
        let shard = self.shard;
        let record = record_at(self.journal, shard, number).await;
        let record = record.map_err(unreadable)?;
        let record = record.ok_or_else(|| unreadable("the tombstone is not readable yet"))?;
        Ok(Cause {
            event_id: format!("{}/{}", record.stream, record.first_sequence),
            correlation_id: String::new(),
            depth: 1,
            timer_due_us: None,
            position: Position { shard, number },
        })
    }

    pub(crate) async fn still_held(&self, all: Vec<HeldClaim>) -> Result<Vec<HeldClaim>, Failure> {
        let mut kept = Vec::new();
        for held in all {
            if self.owner(&held.claim).await?.as_ref() == Some(&held.owner) {
                kept.push(held);
            }
        }
        Ok(kept)
    }

    async fn owner(&self, claim: &StreamName) -> Result<Option<StreamName>, Failure> {
        let loading = fold::load::<Claim>(self.journal, self.shard, claim, Bound::NEWEST);
        let (folded, _) = Box::pin(loading).await.map_err(unreadable)?;
        Ok(folded.state.owner())
    }

    async fn is_erased(&self, stream: &StreamName) -> Result<bool, Failure> {
        let (shard, stream) = (self.shard, stream.clone());
        let is_erased = self.journal.read(move |it| it.is_erased(shard, &stream));
        is_erased.await.map_err(unreadable)
    }
}
