//! Runs a dispatcher for each shard that this node leads, and answers calls about their effects.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use jiff::Timestamp;
use phalanx_actors::format::effects::{PendingEffect, Update};
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Clock, JournalError};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::{CallSettings, EffectSettings};
use phalanx_journal::{EffectRange, Journal};
use tokio::sync::{Mutex, MutexGuard, Notify, watch};
use tokio::task::JoinHandle;

use super::calls::Calls;
use super::client::{Call, Listing, Page, unreadable};
use super::delivery::{Deliverer, PROBE_TIMEOUT, is_transient};
use super::dispatcher::Dispatcher;
use super::metrics::{EffectMetrics, ShardGauges};
use super::outcome::{self, Course};
use super::schedule::authorization::PermissionCheck;
use super::schedule::listing;
use super::{parked, rejected, resume};
use crate::routing::calls::{Replying, ServiceCall as _, internal};
use crate::routing::{LeaderService, Router};

const RESTART_PAUSE: Duration = Duration::from_secs(1);
const ERASED_REASON: &str = "not shown, because the aggregate is erased";

/// The dependencies of effect delivery.
#[derive(Debug)]
pub struct EffectsDeps {
    pub router: Router,
    pub journal: Journal,
    pub clock: Arc<dyn Clock>,
    pub calls: BTreeMap<String, CallSettings>,
    /// Whether the node has an authorization policy (`[auth]` in its settings).
    pub has_policy: bool,
}

/// What all shards' dispatchers share.
#[derive(Debug)]
pub(super) struct Effects {
    pub(super) deliverer: Deliverer,
    pub(super) journal: Journal,
    pub(super) max_in_flight: usize,
    pub(super) max_loop_width: usize,
    dispatcher_locks: Vec<DispatcherLock>,
    /// One sender per shard; see [`Self::watch_updates`].
    updates: Vec<watch::Sender<()>>,
}

/// Stops a shard's dispatcher during unparking, so that no later effect overtakes an unparked one.
#[derive(Debug, Default)]
struct DispatcherLock {
    lock: Mutex<()>,
    wanted: Notify,
}

/// The circuit breakers of the calls that this node runs.
#[derive(Debug, Clone)]
pub struct CallBreakers(Weak<Effects>);

impl CallBreakers {
    /// The calls whose breaker had been open for longer than `limit` at their last attempt.
    #[must_use]
    pub fn open_longer_than(&self, limit: Duration) -> Vec<String> {
        let effects = self.0.upgrade();
        effects.map_or_else(Vec::new, |it| it.deliverer.calls.open_longer_than(limit))
    }
}

/// Starts one task for each shard. They run until they are aborted.
pub fn start(settings: &EffectSettings, deps: EffectsDeps) -> (CallBreakers, Vec<JoinHandle<()>>) {
    let shards = 0..deps.router.shards();
    let router = deps.router.clone();
    let effects = Arc::new(Effects {
        deliverer: Deliverer {
            calls: Calls::new(
                router.compiled_types(),
                &deps.calls,
                Arc::clone(&deps.clock),
            ),
            router: deps.router,
            clock: deps.clock,
            max_depth: settings.max_depth,
            metrics: EffectMetrics::new(),
            permissions: PermissionCheck {
                journal: deps.journal.clone(),
                has_policy: deps.has_policy,
            },
        },
        journal: deps.journal,
        max_in_flight: settings.max_in_flight,
        max_loop_width: settings.max_loop_width,
        dispatcher_locks: shards.clone().map(|_| DispatcherLock::default()).collect(),
        updates: shards.clone().map(|_| watch::Sender::new(())).collect(),
    });
    router.serve_leader_calls(Call::SERVICE, Arc::<Effects>::downgrade(&effects));
    let spawn = |shard| {
        let (router, effects) = (router.clone(), Arc::clone(&effects));
        Tasks::current().spawn("effects", async move {
            let lead = |leadership| Arc::clone(&effects).lead(leadership);
            router.while_leading(shard, lead).await;
        })
    };
    let breakers = CallBreakers(Arc::downgrade(&effects));
    (breakers, shards.map(spawn).collect())
}

impl Effects {
    /// The current time, for deciding which timers are due.
    pub(super) fn timer_time(&self) -> Timestamp {
        self.deliverer.clock.now()
    }

    /// A receiver that is notified whenever the index shows that more of the shard's effects were finished or parked.
    pub(super) fn watch_updates(&self, shard: ShardId) -> Option<watch::Receiver<()>> {
        Some(self.updates.get(usize::try_from(shard).ok()?)?.subscribe())
    }

    /// Wakes the receivers of [`Self::watch_updates`].
    pub(super) fn announce_updates(&self, shard: ShardId) {
        let index = usize::try_from(shard).ok();
        if let Some(updates) = index.and_then(|index| self.updates.get(index)) {
            updates.send_replace(());
        }
    }

    fn dispatcher_lock(&self, shard: ShardId) -> Option<&DispatcherLock> {
        self.dispatcher_locks.get(usize::try_from(shard).ok()?)
    }

    async fn lead(self: Arc<Self>, leadership: Leadership) {
        let resuming = Box::pin(resume::run(&self, &leadership));
        join(self.dispatch(&leadership), resuming).await;
    }

    async fn dispatch(self: &Arc<Self>, leadership: &Leadership) {
        let shard = leadership.shard();
        let Some(dispatcher_lock) = self.dispatcher_lock(shard) else {
            return;
        };
        let gauges = ShardGauges::new(shard);
        loop {
            let _guard = dispatcher_lock.lock.lock().await;
            tokio::select! {
                biased;
                () = dispatcher_lock.wanted.notified() => {}
                stopped = Box::pin(Dispatcher::new(self, leadership, &gauges).run()) => {
                    if let Err(error) = stopped {
                        phalanx_base::warn!(shard, %error, "failed to dispatch effects; trying again");
                    }
                    tokio::time::sleep(RESTART_PAUSE).await;
                }
            }
        }
    }

    /// Stops the shard's dispatcher until the guard is dropped, and waits until its updates are indexed.
    pub(super) async fn interrupt(
        &self,
        leadership: &Leadership,
    ) -> Result<MutexGuard<'_, ()>, Failure> {
        let dispatcher_lock = self.dispatcher_lock(leadership.shard());
        let dispatcher_lock = dispatcher_lock.ok_or_else(|| internal("there is no such shard"))?;
        // Queue for the lock before notifying the dispatcher. The lock is fair, so the dispatcher cannot release it
        // and retake it ahead of this caller.
        let (guard, ()) = join(dispatcher_lock.lock.lock(), async {
            dispatcher_lock.wanted.notify_one()
        })
        .await;
        leadership.barrier().await?;
        self.announce_updates(leadership.shard());
        Ok(guard)
    }

    async fn answer(&self, leadership: &Leadership, call: Call) -> Result<Bytes, Failure> {
        if call.is_change() {
            // Fail now if the shard is not serving. Some of these calls deliver a command, which would otherwise be
            // retried until the caller gives up.
            leadership.require_serving()?;
        }
        match call {
            Call::List(listing, from, limit, reply) => {
                leadership.barrier().await?;
                let page = self.list(leadership.shard(), &listing, &from, limit).await;
                reply.with(page.map_err(unreadable)?)
            }
            Call::Follow(step, wait, reply) => {
                let report = outcome::inspect(self, leadership, &step, wait, false).await?;
                reply.with(Course::from(report))
            }
            Call::Inspect(step, wait, names_events, reply) => {
                let report = outcome::inspect(self, leadership, &step, wait, names_events);
                reply.with(report.await?)
            }
            Call::Resolve(id, resolution, reply) => {
                let resolved = parked::resolve(self, leadership, &id, resolution);
                reply.with(Box::pin(resolved).await?)
            }
            Call::ResolveAll(resolution, reply) => {
                let count = parked::resolve_all(self, leadership, resolution);
                reply.with(Box::pin(count).await?)
            }
            Call::Reject(id, reply) => {
                reply.with(Box::pin(parked::reject(self, leadership, &id)).await?)
            }
            Call::Scheduled(search, reply) => {
                leadership.barrier().await?;
                reply.with(listing::find(&self.journal, leadership.shard(), &search).await?)
            }
            Call::Steps(step, reply) => {
                reply.with(Box::pin(super::steps::read(self, leadership, &step)).await?)
            }
            Call::Calls(reply) => {
                let node = self.deliverer.router.node_id();
                let types = self.deliverer.router.current_types();
                reply.with((node, self.deliverer.calls.status(&types)))
            }
            Call::Rejected(from, limit, reply) => {
                reply.with(Box::pin(rejected::page(self, leadership, &from, limit)).await?)
            }
            Call::Acknowledge(id, reply) => {
                reply.with(Box::pin(rejected::remove(self, leadership, id)).await?)
            }
            Call::Resend(id, reply) => {
                reply.with(Box::pin(rejected::deliver(self, leadership, &id)).await?)
            }
            Call::Pause(paused, reply) => {
                let _stopped = self.interrupt(leadership).await?;
                let counts = self.journal.fetch_effect_counts(leadership.shard()).await;
                if counts.map_err(unreadable)?.paused != paused {
                    let updates = vec![Update::Pause(paused)];
                    leadership.update_effects(updates, Vec::new()).await?;
                }
                reply.with(())
            }
        }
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
            effects: self.without_erased_data(shard, page.effects).await?,
            next: page
                .has_more
                .then(|| page.next.unwrap_or_else(|| from.to_vec())),
            counts: self.journal.fetch_effect_counts(shard).await?,
        })
    }

    /// Blanks the body, correlation id and parking reason of effects that belong to an erased aggregate. Such effects
    /// are still delivered, but a listing must not show their content.
    pub(super) async fn without_erased_data(
        &self,
        shard: ShardId,
        mut effects: Vec<PendingEffect>,
    ) -> Result<Vec<PendingEffect>, JournalError> {
        // A schedule's effect contains data of the target aggregate, so check whether the target is erased.
        let owner = |effect: &PendingEffect| match effect.id.source.aggregate_type() {
            SCHEDULE_TYPE => effect.delivery.target.clone(),
            _ => effect.id.source.clone(),
        };
        let owners: Vec<StreamName> = effects.iter().map(owner).collect();
        let erasures = self.journal.read(move |journal| {
            let erasures = owners.iter().map(|owner| journal.erasure(shard, owner));
            erasures.collect::<Result<Vec<_>, JournalError>>()
        });
        let erasures = erasures.await?;
        for (effect, erasure) in effects.iter_mut().zip(erasures) {
            let hidden = match erasure {
                Some(_) => Some(ERASED_REASON),
                None => Box::pin(self.why_schedule_is_hidden(effect)).await,
            };
            if let Some(why) = hidden {
                effect.delivery.command.body.clear();
                effect.correlation_id.clear();
                if let Some(reason) = &mut effect.parked {
                    why.clone_into(reason);
                }
            }
        }
        Ok(effects)
    }

    /// Returns the reason to hide a scheduled command's content, if its target is in another shard and may have
    /// been erased.
    async fn why_schedule_is_hidden(&self, effect: &PendingEffect) -> Option<&'static str> {
        if effect.id.source.aggregate_type() != SCHEDULE_TYPE {
            return None;
        }
        let (router, target) = (&self.deliverer.router, &effect.delivery.target);
        schedule_id::separate_shard(target, router.layout())?;
        let (answer, _) = Box::pin(router.read_fresh(target, PROBE_TIMEOUT)).await;
        match answer {
            Err(error) if error.is_erased() => Some(ERASED_REASON),
            Err(error) if is_transient(error.kind) => {
                Some("not shown, because the aggregate cannot be read now and may have been erased")
            }
            Ok(_) | Err(_) => None,
        }
    }
}

impl LeaderService for Effects {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move { self.answer(&leadership, Call::decode(&request)?).await })
    }
}
