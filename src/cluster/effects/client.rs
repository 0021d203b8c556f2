//! Lists, follows and operates effects from any node, by calls to the leaders of their shards.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use phalanx_actors::format::codec;
use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Accepted, Failure, FailureKind};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::routing::Router;
use crate::journal::EffectCounts;

pub(super) const SERVICE: &str = "effects";

/// Records that one waiting request follows at the same time.
const CONCURRENT_STEPS: usize = 16;

/// Time for a leader's answer after the wait is over, so that even a wait of zero sees what is settled.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// A call to a shard's leader. Calls and answers travel in bincode: only append variants.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// From a key on, at most so many. Answered by a [`Page`].
    List(Listing, Vec<u8>, usize),
    /// For at most so long. Answered by a [`Course`].
    Follow(Step, Duration),
    /// Answered by [`Resolved`].
    Resolve(EffectId, Resolution),
    Pause(bool),
}

/// Which effects to list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Listing {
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

/// Names a record of an aggregate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Step {
    /// By the sequence number of one of its events.
    Event(StreamName, u64),
    /// By its idempotency key.
    Key(StreamName, String),
}

/// What became of the commands that a record sent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Course {
    /// All have their outcomes, in these records.
    Settled(Vec<Step>),
    /// One is parked, or the time is up.
    Unsettled,
}

/// What an operator does with a parked effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Resolution {
    Retry,
    Discard,
}

/// The result of a [`Resolution`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Resolved {
    Done,
    NotFound,
    NotParked,
}

/// A place in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) shard: ShardId,
    pub(crate) key: Vec<u8>,
}

/// A page of a listing.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    pub(crate) effects: Vec<PendingEffect>,
    pub(crate) next: Option<Cursor>,
}

/// The way to the effects of all shards.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EffectsClient<'a> {
    pub(crate) router: &'a Router,
    /// The time for one operation.
    pub(crate) within: Duration,
}

impl EffectsClient<'_> {
    /// At most `limit` effects, shard by shard.
    pub(crate) async fn list(
        &self,
        listing: &Listing,
        mut cursor: Cursor,
        limit: usize,
    ) -> Result<Listed, Failure> {
        let shards = match listing {
            Listing::Of(source) => {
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
    pub(crate) async fn counts(&self) -> Result<EffectCounts, Failure> {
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

    pub(crate) async fn resolve(
        &self,
        id: EffectId,
        resolution: Resolution,
    ) -> Result<Resolved, Failure> {
        let shard = id.source.shard(self.router.shards());
        (self.call(shard, &Call::Resolve(id, resolution), self.within)).await
    }

    /// Pauses or resumes every shard. After a failure, some may have changed.
    pub(crate) async fn set_paused(&self, paused: bool) -> Result<(), Failure> {
        self.call_all::<()>(&Call::Pause(paused)).await.map(drop)
    }

    /// Waits until the commands that a command sent, and all that those sent, have their outcomes. Timers
    /// are not waited for. Returns false if one is parked or the time is up.
    pub(crate) async fn settled(&self, accepted: &Accepted) -> bool {
        if accepted.events.is_empty() {
            return true;
        }
        let deadline = Instant::now() + self.within;
        let mut steps = vec![Step::Event(
            accepted.stream.clone(),
            accepted.sequence_number,
        )];
        while !steps.is_empty() {
            let follow = |step: Step| async move {
                let (Step::Event(stream, _) | Step::Key(stream, _)) = &step;
                let shard = stream.shard(self.router.shards());
                let left = deadline.saturating_duration_since(Instant::now());
                self.call(shard, &Call::Follow(step, left), left + ANSWER_TIME)
                    .await
            };
            let level = stream::iter(std::mem::take(&mut steps));
            let mut courses = level.map(follow).buffer_unordered(CONCURRENT_STEPS);
            while let Some(course) = courses.next().await {
                match course {
                    Ok(Course::Settled(next)) => steps.extend(next),
                    Ok(Course::Unsettled) | Err(_) => return false,
                }
            }
        }
        true
    }

    async fn call_all<T: DeserializeOwned>(&self, call: &Call) -> Result<Vec<T>, Failure> {
        let shards = 0..self.router.shards();
        try_join_all(shards.map(|shard| self.call(shard, call, self.within))).await
    }

    async fn call<T: DeserializeOwned>(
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

pub(super) fn internal(error: impl ToString) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}
