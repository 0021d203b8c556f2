//! Finds incomplete erasures: aggregates that refused erasure, and unique values that erased aggregates still claim.
//!
//! There is no index for either, so each shard's leader scans its log and its claims page by page. The node that
//! started the search keeps the progress, so each log is read only once and a search can span several requests.

pub(crate) mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_actors::effects::claims::PURGED_OWNER;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::Failure;
use phalanx_cluster::routing::Router;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use self::pages::{HeldClaim, LogSummary, MAX_NAMED};
use super::client::left;
use super::protocol::Call;

/// A search that has been paused for longer than this starts over, because its results may be stale.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The result of a search for incomplete erasures. Each set may list only some of the matching aggregates, but
/// is empty only if there are none.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// Aggregates that still exist because they refused an erasure that an effect requested.
    pub refused: BTreeSet<StreamName>,
    /// Erased aggregates that hold a claim, and have no effect left that could release it.
    pub claim_holders: BTreeSet<StreamName>,
    /// Types with at least one erased aggregate.
    erased_types: BTreeSet<String>,
}

/// One node's search for [`Leftovers`].
#[derive(Debug, Default)]
pub struct LeftoverSearch(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    logs: BTreeMap<ShardId, LogSummary>,
    paused: Option<(Instant, Pass)>,
}

/// One scan of all logs, then all claims.
#[derive(Debug, Default)]
struct Pass {
    log_shard: ShardId,
    claim_shard: ShardId,
    after_claim: Option<StreamName>,
    found: Leftovers,
}

impl LeftoverSearch {
    /// Continues the search, and returns `None` if it is not finished yet. Pauses after half of `within`, so that the
    /// last call to a leader has time to complete.
    ///
    /// # Errors
    /// When a shard has no leader.
    pub async fn resume(
        &self,
        router: &Router,
        within: Duration,
    ) -> Result<Option<Leftovers>, Failure> {
        let (pause_at, deadline) = (Instant::now() + within / 2, Instant::now() + within);
        let Ok(mut progress) = timeout_at(pause_at, self.0.lock()).await else {
            return Ok(None);
        };
        let mut pass = match progress.paused.take() {
            Some((since, pass)) if since.elapsed() < MAX_PAUSE => pass,
            _ => Pass::default(),
        };
        loop {
            if pass.log_shard < router.shards() {
                let log = progress.logs.entry(pass.log_shard).or_default();
                pass.read_log(router, log, deadline).await?;
            } else if pass.claim_shard < router.shards() && pass.wants_claims() {
                pass.read_claims(router, deadline).await?;
            } else {
                return Ok(Some(pass.found));
            }
            if Instant::now() >= pause_at {
                progress.paused = Some((Instant::now(), pass));
                return Ok(None);
            }
        }
    }
}

impl Pass {
    fn wants_claims(&self) -> bool {
        !self.found.erased_types.is_empty() && self.found.claim_holders.len() < MAX_NAMED
    }

    async fn read_log(
        &mut self,
        router: &Router,
        log: &mut LogSummary,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let call = |reply| Call::Summarize(log.clone(), reply);
        *log = router.ask(self.log_shard, call, left(deadline)).await?;
        if log.is_at_end {
            self.found.refused.extend(log.refused.clone());
            self.found.erased_types.extend(log.erased_types.clone());
            self.log_shard += 1;
        }
        Ok(())
    }

    async fn read_claims(&mut self, router: &Router, deadline: Instant) -> Result<(), Failure> {
        let call = |reply| Call::Claims(self.after_claim.take(), reply);
        let page = router.ask(self.claim_shard, call, left(deadline)).await?;
        let mut by_shard: BTreeMap<ShardId, Vec<HeldClaim>> = BTreeMap::new();
        for held in page.held {
            let kind = held.owner.aggregate_type();
            if kind == PURGED_OWNER || self.found.erased_types.contains(kind) {
                let shard = held.owner.shard_in(router.layout());
                by_shard.entry(shard).or_default().push(held);
            }
        }
        let calls = by_shard.into_iter().map(|(shard, held)| {
            router.ask(shard, |reply| Call::OfErased(held, reply), left(deadline))
        });
        let suspects = try_join_all(calls).await?.concat();
        // Recheck: a claim may have been released since the page was read.
        let call = |reply| Call::StillHeld(suspects, reply);
        let held = router.ask(self.claim_shard, call, left(deadline)).await?;
        self.found
            .claim_holders
            .extend(held.into_iter().map(|it| it.owner));
        self.claim_shard += ShardId::from(page.next.is_none());
        self.after_claim = page.next;
        Ok(())
    }
}
