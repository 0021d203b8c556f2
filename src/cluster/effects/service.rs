//! Runs a dispatcher for each shard that this node leads, and answers calls about their effects.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use jiff::Timestamp;
use phalanx_actors::format::codec;
use phalanx_actors::format::effects::{self, Change, EffectId, Update};
use phalanx_actors::format::record::{Record, hash_key};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{BoxFuture, Clock, Feed as _, Journal as _, JournalError};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use tokio::sync::{Mutex, MutexGuard, Notify};
use tokio::task::JoinHandle;

use super::client::{Call, Course, Listing, Page, Resolution, Resolved, SERVICE, Step, internal};
use super::delivery::Deliverer;
use super::dispatcher::{Dispatcher, MAX_UPDATES};
use super::metrics::{EffectMetrics, ShardGauges};
use crate::cluster::manager::ClusterManager;
use crate::cluster::routing::{LeaderService, Router};
use crate::journal::{EffectRange, Journal};
use crate::settings::EffectSettings;

/// A leader whose clock is further ahead of most members goes by theirs for its timers.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(5);
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// What the delivery of effects stands on.
#[derive(Debug)]
pub(crate) struct EffectsDeps {
    pub(crate) router: Router,
    pub(crate) manager: Arc<ClusterManager>,
    pub(crate) journal: Journal,
    pub(crate) clock: Arc<dyn Clock>,
}

/// What all shards' dispatchers share.
#[derive(Debug)]
pub(super) struct Effects {
    pub(super) deliverer: Deliverer,
    pub(super) journal: Journal,
    pub(super) max_in_flight: usize,
    manager: Arc<ClusterManager>,
    turns: Vec<Turn>,
}

/// Lets an operator's call stop a shard's dispatcher, so that nothing overtakes an effect that it retries.
#[derive(Debug, Default)]
struct Turn {
    lock: Mutex<()>,
    wanted: Notify,
}

/// Starts one task for each shard. They run until they are aborted.
pub(crate) fn start(settings: &EffectSettings, deps: EffectsDeps) -> Vec<JoinHandle<()>> {
    let shards = 0..deps.router.shards();
    let router = deps.router.clone();
    let effects = Arc::new(Effects {
        deliverer: Deliverer {
            router: deps.router,
            clock: deps.clock,
            max_depth: settings.max_depth,
            metrics: EffectMetrics::new(),
        },
        journal: deps.journal,
        max_in_flight: settings.max_in_flight,
        manager: deps.manager,
        turns: shards.clone().map(|_| Turn::default()).collect(),
    });
    router.serve_leader_calls(SERVICE, Arc::<Effects>::downgrade(&effects));
    let spawn = |shard| {
        let (router, effects) = (router.clone(), Arc::clone(&effects));
        Tasks::current().spawn("effects", async move {
            let lead = |leadership| Arc::clone(&effects).lead(leadership);
            router.while_leading(shard, lead).await;
        })
    };
    shards.map(spawn).collect()
}

impl Effects {
    /// The time by which timers are due.
    pub(super) fn timer_time(&self) -> Timestamp {
        let now = self.deliverer.clock.now();
        match self.manager.clock_lead() {
            lead if lead > MAX_CLOCK_LEAD => now.checked_sub(lead).unwrap_or(now),
            _ => now,
        }
    }

    fn turn(&self, shard: ShardId) -> Option<&Turn> {
        self.turns.get(usize::try_from(shard).ok()?)
    }

    async fn lead(self: Arc<Self>, leadership: Leadership) {
        let shard = leadership.shard();
        let Some(turn) = self.turn(shard) else {
            return;
        };
        let gauges = ShardGauges::new(shard);
        loop {
            let _turn = turn.lock.lock().await;
            tokio::select! {
                biased;
                () = turn.wanted.notified() => {}
                stopped = Box::pin(Dispatcher::new(&self, &leadership, &gauges).run()) => {
                    if let Err(error) = stopped {
                        tracing::warn!(shard, %error, "failed to dispatch effects; trying again");
                    }
                    tokio::time::sleep(RESTART_PAUSE).await;
                }
            }
        }
    }

    /// Stops the shard's dispatcher until the guard is dropped. The index then shows all that it stored.
    async fn interrupt(&self, leadership: &Leadership) -> Result<MutexGuard<'_, ()>, Failure> {
        let turn = self.turn(leadership.shard());
        let turn = turn.ok_or_else(|| internal("there is no such shard"))?;
        // In line first: the lock is fair, so the dispatcher cannot take it again before this call.
        let (guard, ()) = join(turn.lock.lock(), async { turn.wanted.notify_one() }).await;
        leadership.barrier().await?;
        Ok(guard)
    }

    async fn answer(&self, leadership: &Leadership, call: Call) -> Result<Vec<u8>, Failure> {
        let encoded = match call {
            Call::List(listing, from, limit) => {
                leadership.barrier().await?;
                let page = self.list(leadership.shard(), &listing, &from, limit).await;
                codec::to_bytes(&page.map_err(unreadable)?)
            }
            Call::Follow(step, wait) => {
                codec::to_bytes(&self.follow(leadership, &step, wait).await?)
            }
            Call::Resolve(id, resolution) => {
                codec::to_bytes(&self.resolve(leadership, id, resolution).await?)
            }
            Call::Pause(paused) => {
                let _stopped = self.interrupt(leadership).await?;
                let counts = self.journal.fetch_effect_counts(leadership.shard()).await;
                if counts.map_err(unreadable)?.paused != paused {
                    let updates = vec![Update::Pause(paused)];
                    leadership.update_effects(updates, Vec::new()).await?;
                }
                codec::to_bytes(&())
            }
        };
        encoded.map_err(internal)
    }

    async fn list(
        &self,
        shard: ShardId,
        listing: &Listing,
        from: &[u8],
        limit: usize,
    ) -> Result<Page, JournalError> {
        let range = match listing {
            Listing::Pending => EffectRange::pending(shard),
            Listing::Parked => EffectRange::parked(shard),
            Listing::Of(source) => EffectRange::of_stream(shard, source),
        };
        let page = self
            .journal
            .fetch_effects(range.starting_at(from), limit)
            .await?;
        Ok(Page {
            effects: page.effects,
            next: page
                .has_more
                .then(|| page.next.unwrap_or_else(|| from.to_vec())),
            counts: self.journal.fetch_effect_counts(shard).await?,
        })
    }

    /// Retries or discards a parked effect. Either lets the others of its lane go on.
    async fn resolve(
        &self,
        leadership: &Leadership,
        id: EffectId,
        resolution: Resolution,
    ) -> Result<Resolved, Failure> {
        let shard = leadership.shard();
        let _stopped = self.interrupt(leadership).await?;
        let effect = match self
            .journal
            .fetch_effect(shard, &id)
            .await
            .map_err(unreadable)?
        {
            None => return Ok(Resolved::NotFound),
            Some(effect) if effect.parked.is_none() => return Ok(Resolved::NotParked),
            Some(effect) => effect,
        };
        if resolution == Resolution::Discard {
            let updates = vec![Update::Settle(id.clone())];
            leadership.update_effects(updates, Vec::new()).await?;
        }
        let mut lane = EffectRange::parked_between(shard, &id.source, &effect.delivery.target);
        loop {
            let page = self.journal.fetch_effects(lane.clone(), MAX_UPDATES).await;
            let page = page.map_err(unreadable)?;
            let Some(next) = page.next else {
                return Ok(Resolved::Done);
            };
            lane = lane.starting_at(&next);
            let updates = page.effects.into_iter().map(|e| Update::Unpark(e.id));
            (leadership.update_effects(updates.collect(), Vec::new())).await?;
        }
    }

    /// Waits until the commands that one record sent are settled.
    async fn follow(
        &self,
        leadership: &Leadership,
        step: &Step,
        wait: Duration,
    ) -> Result<Course, Failure> {
        let deadline = tokio::time::Instant::now() + wait;
        let shard = leadership.shard();
        let news = self.journal.watch_effects(shard);
        let mut news = news.ok_or_else(|| internal("there is no such shard"))?;
        leadership.barrier().await?;
        let Some(record) = self.record_of(shard, step).await.map_err(unreadable)? else {
            return Ok(Course::Settled(Vec::new()));
        };
        let mut next = Vec::new();
        for change in effects::changes(&record).map_err(internal)? {
            let Change::Add(effect) = change else {
                continue;
            };
            if effect.delivery.timer.is_some() {
                continue;
            }
            while let Some(pending) = self
                .journal
                .fetch_effect(shard, &effect.id)
                .await
                .map_err(unreadable)?
            {
                let changed = tokio::time::timeout_at(deadline, news.changed());
                if pending.parked.is_some() || !matches!(changed.await, Ok(Ok(()))) {
                    return Ok(Course::Unsettled);
                }
                let committed = self.journal.committed_position(shard);
                let indexed = self.journal.wait_indexed(shard, committed).await;
                indexed.map_err(unreadable)?;
            }
            let key = effects::delivery_key(&effect.id, effect.time_us);
            if effect.delivery.done.is_some() || effect.delivery.rejected.is_some() {
                next.push(Step::Key(effect.id.source, effects::reply_key(&key)));
            }
            next.push(Step::Key(effect.delivery.target, key));
        }
        Ok(Course::Settled(next))
    }

    async fn record_of(&self, shard: ShardId, step: &Step) -> Result<Option<Record>, JournalError> {
        match step {
            Step::Event(stream, sequence) => {
                let records = self
                    .journal
                    .fetch_stream(shard, stream, *sequence, 1)
                    .await?;
                Ok(records.into_iter().next())
            }
            Step::Key(stream, key) => {
                let now = self.deliverer.clock.now();
                self.journal
                    .fetch_key(shard, stream, hash_key(key), now)
                    .await
            }
        }
    }
}

impl LeaderService for Effects {
    fn call(
        self: Arc<Self>,
        leadership: Leadership,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(async move {
            let call = codec::from_bytes(&request).map_err(internal)?;
            self.answer(&leadership, call).await.map(Bytes::from)
        })
    }
}

fn unreadable(error: JournalError) -> Failure {
    Failure::new(FailureKind::NotReady, error.to_string())
}
