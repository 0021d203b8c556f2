//! Frees the values that erased aggregates had reserved (their *claims*), when an operator asks for it.
//!
//! Invariant: each `Release` command names the erased aggregate as the claim's owner, so it never frees a value that
//! another aggregate has claimed since.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, ClaimCommand};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Answer, Failure};
use phalanx_answers::erasure::ReleaseBatch;
use phalanx_cluster::routing::calls::internal;
use phalanx_cluster::routing::{Router, command_request};
use tokio::time::Instant;

use super::client::left;
use super::leftovers::pages::{HeldClaim, OrphanedClaim};
use super::protocol::Call;

/// A batch stops paging after finding this many claims.
const BATCH_CLAIMS: usize = 256;
const CONCURRENT_RELEASES: usize = 64;

/// A cursor over all claims. Defaults to the start.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClaimCursor {
    shard: ShardId,
    after: Option<StreamName>,
}

impl ClaimCursor {
    /// Parses a cursor in its `Display` form, `SHARD` or `SHARD.CLAIM`.
    pub fn parse(text: &str, shards: u32) -> Option<Self> {
        let (shard, after) = match text.split_once('.') {
            Some((shard, id)) => (shard, Some(StreamName::new(Claim::TYPE, id).ok()?)),
            None => (text, None),
        };
        let shard: ShardId = shard.parse().ok()?;
        (shard < shards).then_some(Self { shard, after })
    }
}

impl fmt::Display for ClaimCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.after {
            Some(claim) => write!(f, "{}.{}", self.shard, claim.id()),
            None => write!(f, "{}", self.shard),
        }
    }
}

/// Releases the next batch of erased aggregates' claims. Stops paging after half of `within`.
///
/// # Errors
/// When a shard's leader cannot be reached or cannot store a release, in which case other claims may have been
/// released.
pub async fn release_claims(
    router: &Router,
    mut cursor: ClaimCursor,
    dry_run: bool,
    within: Duration,
) -> Result<ReleaseBatch, Failure> {
    let (pause_at, deadline) = (Instant::now() + within / 2, Instant::now() + within);
    let (mut batch, mut found) = (ReleaseBatch::default(), 0);
    loop {
        let mut orphans = next_page(router, &mut cursor, deadline).await?;
        found += orphans.len();
        for orphan in &orphans {
            let counts = match orphan.has_effects {
                true => &mut batch.blocked,
                false => &mut batch.released,
            };
            *counts.entry(orphan.held.owner.to_string()).or_default() += 1;
        }
        if !dry_run {
            orphans.retain(|it| !it.has_effects);
            for chunk in orphans.chunks(CONCURRENT_RELEASES) {
                try_join_all(chunk.iter().map(|it| release(router, it, deadline))).await?;
            }
        }
        if cursor.shard >= router.shards() {
            return Ok(batch);
        }
        if found >= BATCH_CLAIMS || Instant::now() >= pause_at {
            batch.next_cursor = Some(cursor.to_string());
            return Ok(batch);
        }
    }
}

/// Advances the cursor by a page, and returns that page's claims whose owners are erased.
async fn next_page(
    router: &Router,
    cursor: &mut ClaimCursor,
    deadline: Instant,
) -> Result<Vec<OrphanedClaim>, Failure> {
    let after = cursor.after.take();
    let call = |reply| Call::Claims(after, reply);
    let page = router.ask(cursor.shard, call, left(deadline)).await?;
    cursor.shard += ShardId::from(page.next.is_none());
    cursor.after = page.next;
    let mut by_shard: BTreeMap<ShardId, Vec<HeldClaim>> = BTreeMap::new();
    for held in page.held {
        let shard = held.owner.shard_in(router.layout());
        by_shard.entry(shard).or_default().push(held);
    }
    let calls = by_shard.into_iter().map(|(shard, held)| {
        router.ask(shard, |reply| Call::Orphaned(held, reply), left(deadline))
    });
    Ok(try_join_all(calls).await?.concat())
}

/// Releases one claim of an erased aggregate. The aggregate's tombstone is recorded as the cause, so a restore that
/// omits the erasure also omits this release.
async fn release(
    router: &Router,
    orphan: &OrphanedClaim,
    deadline: Instant,
) -> Result<(), Failure> {
    let owner = orphan.held.owner.to_string();
    let mut request = command_request(&ClaimCommand::Release { owner })?;
    let cause = orphan.tombstone.clone();
    request.idempotency_key = cause.as_ref().map(|it| format!("erased {}", it.position));
    let command = request.lasting(cause, None);
    match Box::pin(router.submit(&orphan.held.claim, &command, left(deadline))).await? {
        Answer::Accepted(_) => Ok(()),
        Answer::Failed(failure) => Err(failure),
        _ => Err(internal(
            "failed to free a value claimed by an erased aggregate: the release command was rejected",
        )),
    }
}
