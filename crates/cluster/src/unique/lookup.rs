//! Finds the aggregates that have a unique value, without changing its claim.
//!
//! A command claims a value before it is stored. So a fresh read of the claim lists every aggregate that gained the
//! value by a command that was answered earlier.

use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::unique::{IdFilter, UniqueCode};

use super::claims::Claim;
use super::{BACKFILL_IN_PROGRESS, CLAIM_TIMEOUT, Service, pass, progress, unavailable};
use crate::routing::Router;

/// Lookups that one node has in flight, waiting ones included.
pub(super) const MAX_CONCURRENT: usize = 256;
/// Lookups of one node that ask holders at once. An answer takes a load and an engine, which commands need too.
pub(super) const MAX_ASKING: usize = 16;

/// See [`Claims::holders`](phalanx_actors::runtime::unique::Claims::holders).
pub(super) async fn holders(
    service: &Service,
    code: &UniqueCode,
    stream: &StreamName,
    is_visible: IdFilter<'_>,
) -> Result<Vec<String>, Failure> {
    let too_many = |_| unavailable("too many lookups of unique values are in flight");
    let _permit = service.lookups.try_acquire().map_err(too_many)?;
    // Only leaders poll the progress, and this node may lead nothing. If this fails, the last read counts, as it does
    // for commands.
    let refresh = service.progress.read(pass::POLL_INTERVAL);
    let _refreshed = tokio::time::timeout(pass::POLL_INTERVAL, refresh).await;
    let covered = tokio::time::timeout(CLAIM_TIMEOUT, service.require_coverage(code)).await;
    covered.unwrap_or_else(|_| Err(unavailable(BACKFILL_IN_PROGRESS)))?;
    let (router, mut former) = (&service.router, None);
    loop {
        let mut claim = Claim::read(router, stream).await?;
        // The others are not even asked, so that neither a failure nor a delay tells of them.
        claim.holders.retain(|id| is_visible(id));
        if claim.holders.is_empty() {
            return Ok(Vec::new());
        }
        // The caller's timeout bounds this wait.
        let _turn = service.asking.acquire().await;
        let having = claim.ask_holders(router, stream, code, &[]).await?;
        // The holders answer at different moments. So a value that a transaction moves meanwhile may seem to have
        // none, or two. Such a result counts only once it repeats, and the generation stayed the same through both rounds.
        // One round is not enough, because a transaction that claimed the value earlier may commit during it.
        let round = Some((claim.generation, having.clone()));
        if having.len() == 1
            || (round == former
                && Claim::read(router, stream).await?.generation == claim.generation)
        {
            require_readable(router, code, &having).await?;
            return Ok(having);
        }
        former = round;
    }
}

/// Fails if the values of one of these aggregates cannot be computed. It then answers that it has any value, even one
/// that it gave up. So this asks about a stream that is no claim, which also works with a leader of protocol 11.
pub(super) async fn require_readable(
    router: &Router,
    code: &UniqueCode,
    ids: &[String],
) -> Result<(), Failure> {
    let mut probe = Claim::default();
    probe.holders.extend_from_slice(ids);
    let no_claim = progress::stream();
    let unreadable = probe.ask_holders(router, &no_claim, code, &[]).await?;
    let Some(id) = unreadable.first() else {
        return Ok(());
    };
    let detail = format!(
        "{}/{id} may have the value, but it is quarantined or a unique function fails on its state",
        code.aggregate_type
    );
    Err(Failure::new(FailureKind::Quarantined, detail))
}
