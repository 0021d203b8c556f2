//! Lists, follows and operates effects from any node, by calls to the leaders of their shards.

#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use phalanx_actors::format::codec;
use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_journal::EffectCounts;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::outcome::Step;
use super::schedule::listing::Search;
use crate::routing::Router;

pub(super) const SERVICE: &str = "effects";

/// A call to a shard's leader. Calls and answers travel in bincode: only append variants.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// From a key on, at most so many. Answered by a [`Page`].
    List(Listing, Vec<u8>, usize),
    /// For at most so long. Answered by a `Course`.
    Follow(Step, Duration),
    /// Answered by [`Resolved`].
    Resolve(EffectId, Resolution),
    Pause(bool),
    // A leader of release 0.2.0 fails to decode the calls below.
    /// As `Follow`, but answered by a `Report`, which names the record's events if that is asked for.
    Inspect(Step, Duration, bool),
    /// Answered by a `Result` of the effect's [`Outcome`], or of why nothing was done.
    Reject(EffectId),
    /// Answered by a `Found`.
    Scheduled(Search),
    /// Answered by the number of effects, as `u64`.
    ResolveAll(Resolution),
    /// Answered at once by a `Stored`.
    Steps(Step),
    /// Answered by `NodeCalls`.
    Calls,
}

/// Which effects to list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    Pending,
    Parked,
    /// Those of one aggregate, pending or parked.
    Of(StreamName),
}

/// Some effects of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) effects: Vec<PendingEffect>,
    /// Where to go on, if there are more.
    pub(super) next: Option<Vec<u8>>,
    pub(super) counts: EffectCounts,
}

/// What an operator does with a parked effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolution {
    Retry,
    Discard,
}

/// The result of a [`Resolution`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Resolved {
    Done,
    NotFound,
    NotParked,
}

/// A place in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cursor {
    pub shard: ShardId,
    pub key: Vec<u8>,
}

/// A page of a listing.
#[derive(Debug, Default)]
pub struct Listed {
    pub effects: Vec<PendingEffect>,
    pub next: Option<Cursor>,
}

/// The way to the effects of all shards.
#[derive(Debug, Clone, Copy)]
pub struct EffectsClient<'a> {
    pub router: &'a Router,
    /// The time for one operation.
    pub within: Duration,
}

impl EffectsClient<'_> {
    /// At most `limit` effects, shard by shard.
    pub async fn list(
        &self,
        listing: &Listing,
        mut cursor: Cursor,
        limit: usize,
    ) -> Result<Listed, Failure> {
        let shards = match listing {
            Listing::Of(source) => {
                self.router.check_id(source)?;
                let shard = source.shard(self.router.shards());
                shard..shard + 1
            }
            Listing::Pending | Listing::Parked => cursor.shard..self.router.shards(),
        };
        let mut listed = Listed::default();
        for shard in shards {
            let from = std::mem::take(&mut cursor.key);
            let call = Call::List(listing.clone(), from, limit - listed.effects.len());
            let page: Page = self.call(shard, &call, self.within).await?;
            listed.effects.extend(page.effects);
            if let Some(key) = page.next {
                listed.next = Some(Cursor { shard, key });
                break;
            }
        }
        Ok(listed)
    }

    /// The sums over all shards; `paused` if any shard is.
    pub async fn counts(&self) -> Result<EffectCounts, Failure> {
        let pages: Vec<Page> = self
            .call_all(&Call::List(Listing::Parked, Vec::new(), 0))
            .await?;
        let mut total = EffectCounts::default();
        for Page { counts, .. } in pages {
            total.ready += counts.ready;
            total.timers += counts.timers;
            total.parked += counts.parked;
            total.paused |= counts.paused;
        }
        Ok(total)
    }

    pub async fn resolve(&self, id: EffectId, resolution: Resolution) -> Result<Resolved, Failure> {
        self.router.check_id(&id.source)?;
        let shard = id.source.shard(self.router.shards());
        (self.call(shard, &Call::Resolve(id, resolution), self.within)).await
    }

    /// Retries or discards every parked effect, and returns their number. After a failure, some may have been.
    pub async fn resolve_all(&self, resolution: Resolution) -> Result<u64, Failure> {
        self.router.require_format_3().await?;
        let call = Call::ResolveAll(resolution);
        let shards = 0..self.router.shards();
        // One shard's failure must not stop the others halfway.
        let counts = join_all(shards.map(|shard| self.call::<u64>(shard, &call, self.within)));
        counts.await.into_iter().sum()
    }

    /// Gives a parked effect the rejection `given-up` unless it has an outcome, and tells its source. After a
    /// failure it may have its outcome and still be parked.
    pub async fn reject(&self, id: EffectId) -> Result<Result<Outcome, Resolved>, Failure> {
        self.router.require_format_3().await?;
        let shard = id.source.shard(self.router.shards());
        self.call(shard, &Call::Reject(id), self.within).await
    }

    /// Pauses or resumes every shard. After a failure, some may have changed.
    pub async fn set_paused(&self, paused: bool) -> Result<(), Failure> {
        self.call_all::<()>(&Call::Pause(paused)).await.map(drop)
    }

    async fn call_all<T: DeserializeOwned>(&self, call: &Call) -> Result<Vec<T>, Failure> {
        let shards = 0..self.router.shards();
        try_join_all(shards.map(|shard| self.call(shard, call, self.within))).await
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        call: &Call,
        within: Duration,
    ) -> Result<T, Failure> {
        let request = codec::to_bytes(call).map_err(internal)?.into();
        let answer = self.router.call_leader(shard, SERVICE, request, within);
        codec::from_bytes(&answer.await?).map_err(internal)
    }
}

pub fn internal(error: impl ToString) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}

pub fn unreadable(error: impl ToString) -> Failure {
    Failure::new(FailureKind::NotReady, error.to_string())
}
