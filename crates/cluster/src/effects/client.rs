//! Lists and manages effects from any node, by calling their shards' leaders.

#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::future::{join_all, try_join, try_join_all};
use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_journal::EffectCounts;
use serde::{Deserialize, Serialize};

use super::calls::status::NodeCalls;
use super::outcome::{Course, Report, Step};
use super::rejected::{self, NotResent, RejectedPage};
use super::schedule::listing::{Found, Search};
use super::steps::Stored;
use crate::routing::Router;
use crate::routing::calls::{Bincode, Limit, Reply, ServiceCall};

/// A call to a shard's leader. Calls and answers travel in bincode: only append variants.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Lists effects, starting at the given index key and returning at most the given number.
    List(Listing, Vec<u8>, usize, Reply<Page>),
    /// Waits up to the given duration for a step's commands to finish.
    Follow(Step, Duration, Reply<Course>),
    Resolve(EffectId, Resolution, Reply<Resolved>),
    Pause(bool, Reply<()>),
    /// Like `Follow`. If the `bool` is set, the reply also names the event types of the step's record.
    Inspect(Step, Duration, bool, Reply<Report>),
    /// Rejects a parked effect as `given-up`. An `Err` reply says why nothing was done.
    Reject(EffectId, Reply<Result<Outcome, Resolved>>),
    Scheduled(Search, Reply<Found>),
    /// The reply is the number of effects that were resolved.
    ResolveAll(Resolution, Reply<u64>),
    Steps(Step, Reply<Stored>),
    Calls(Reply<NodeCalls>),
    /// Like `List`, for the rejected effects. This call and the following ones need protocol 12.
    Rejected(Vec<u8>, usize, Reply<RejectedPage>),
    /// Acknowledges one rejected effect, or all. The reply is their number.
    Acknowledge(Option<EffectId>, Reply<u64>),
    Resend(EffectId, Reply<Result<Outcome, NotResent>>),
}

impl ServiceCall for Call {
    const SERVICE: &str = "effects";
    type Codec = Bincode;

    fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Resolve(..)
                | Self::ResolveAll(..)
                | Self::Reject(..)
                | Self::Pause(..)
                | Self::Acknowledge(..)
                | Self::Resend(..)
        )
    }
}

/// Which effects to list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    Pending,
    Parked,
    /// One aggregate's effects, pending or parked.
    Of(StreamName),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) effects: Vec<PendingEffect>,
    /// The next page's start key, if any.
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

/// A position in a listing.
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

/// A client for the effects of all shards.
#[derive(Debug, Clone, Copy)]
pub struct EffectsClient<'a> {
    pub router: &'a Router,
    /// The timeout of one operation.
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
                let shard = source.shard_in(self.router.layout());
                shard..shard + 1
            }
            Listing::Pending | Listing::Parked => cursor.shard..self.router.shards(),
        };
        let mut listed = Listed::default();
        for shard in shards {
            let from = std::mem::take(&mut cursor.key);
            let left = limit - listed.effects.len();
            let call = |reply| Call::List(listing.clone(), from, left, reply);
            let page = self.router.ask(shard, call, self.within).await?;
            listed.effects.extend(page.effects);
            if let Some(key) = page.next {
                listed.next = Some(Cursor { shard, key });
                break;
            }
        }
        Ok(listed)
    }

    /// Sums the effect counts of all shards. `paused` is set if any shard is paused.
    pub async fn counts(&self) -> Result<EffectCounts, Failure> {
        let call = |reply| Call::List(Listing::Parked, Vec::new(), 0, reply);
        let pages = try_join_all(self.router.ask_all(call, Limit::Each(self.within)));
        let (pages, rejected) = try_join(pages, rejected::count(*self)).await?;
        let mut total = EffectCounts {
            rejected,
            ..EffectCounts::default()
        };
        for Page { counts, .. } in pages {
            total.ready += counts.ready;
            total.timers += counts.timers;
            total.parked += counts.parked;
            total.paused |= counts.paused;
        }
        Ok(total)
    }

    pub async fn resolve(&self, id: EffectId, resolution: Resolution) -> Result<Resolved, Failure> {
        let shard = id.source.shard_in(self.router.layout());
        let call = |reply| Call::Resolve(id, resolution, reply);
        self.router.ask(shard, call, self.within).await
    }

    /// Retries or discards every parked effect, and returns how many there were. After an error, some of them may
    /// have been retried or discarded.
    pub async fn resolve_all(&self, resolution: Resolution) -> Result<u64, Failure> {
        let call = |reply| Call::ResolveAll(resolution, reply);
        // Not `try_join_all`: one shard's failure must not cancel the calls to the others.
        let counts = join_all(self.router.ask_all(call, Limit::Each(self.within)));
        counts.await.into_iter().sum()
    }

    /// Rejects a parked effect as `given-up`, and replies to the aggregate that sent it. If the target has already
    /// handled the effect, that outcome is used instead. After an error, the outcome may be stored while the effect is
    /// still parked.
    pub async fn reject(&self, id: EffectId) -> Result<Result<Outcome, Resolved>, Failure> {
        let shard = id.source.shard_in(self.router.layout());
        let call = |reply| Call::Reject(id, reply);
        self.router.ask(shard, call, self.within).await
    }

    /// Pauses or resumes the delivery of effects in every shard. After an error, some shards may have been changed.
    pub async fn set_paused(&self, paused: bool) -> Result<(), Failure> {
        let call = |reply| Call::Pause(paused, reply);
        let calls = self.router.ask_all(call, Limit::Each(self.within));
        try_join_all(calls).await.map(drop)
    }
}

pub fn unreadable(error: impl ToString) -> Failure {
    Failure::new(FailureKind::NotReady, error.to_string())
}
