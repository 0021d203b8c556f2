//! The outbox: delivers the public events of publications to webhooks, Kafka, NATS and pull
//! consumers, at least once and in order for each aggregate.
//!
//! The log itself is the outbox, so nothing is queued anywhere else. Without subscriptions and sources, this
//! module writes nothing and runs no timer.
//!
//! ```text
//! operations (any node) -> registry (leader of shard 0) -> shard (each leader) -> worker -> sink
//! ```
//!
//! The crate also holds the [`Sources`], which read from the same brokers and use the same store.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod calls;
mod context;
mod delivery;
pub mod endpoints;
mod erasures;
mod error;
mod message;
mod metrics;
mod model;
mod operations;
mod registry;
pub mod restore;
mod shard;
mod sink;
mod source;
mod source_state;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_answers::subscriptions::DeliveryStatus;
use phalanx_base::timeline::Timeline;
use phalanx_cluster::routing::calls::{Replying, ServiceCall as _};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::calls::Request;
pub use self::context::{Context, prepare_purge};
pub use self::erasures::Erasures;
pub use self::error::{OutboxError, Refusal};
use self::model::REGISTRY_SHARD;
pub use self::operations::{AckToken, Operations, Pull, Pulled, StartAt};
use self::shard::{Breakers, LedShard};
pub use self::sink::{SinkError, Sinks};
pub use self::source::{
    EarlyMessages, Holds, InvalidSeekTarget, Lane, MessageOutcome, SeekError, SeekRefusal,
    SeekTarget, SourceAction, SourceError, SourceInbox, SourceMessage, SourceReaders,
    SourceRefusal, Sources,
};
pub use self::source_state::ShardPositions;
pub use self::store::OutboxLog;
use phalanx_base::util::Backoff;
use phalanx_cluster::routing::LeaderService;

/// How long a call waits for a new leader to load its store.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);
const LOAD_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// How long delivery pauses for a leader transfer. If this node still leads afterwards, delivery resumes.
const TRANSFER_PAUSE: Duration = Duration::from_secs(3);

/// The loaded shards, by shard and term.
type LedShards = watch::Sender<BTreeMap<(ShardId, u64), Arc<LedShard>>>;

#[derive(Debug)]
pub struct Outbox {
    pub operations: Operations,
    pub sources: Arc<Sources>,
    context: Arc<Context>,
    breakers: Breakers,
    led: LedShards,
    /// The subscriptions that have gauges. When this node stops delivering a subscription, its gauges are set to zero.
    measured: Mutex<BTreeSet<String>>,
}

impl Outbox {
    /// Starts the outbox. The returned tasks run until aborted.
    pub fn start(
        context: Context,
        readers: SourceReaders,
        timeline: Timeline,
    ) -> (Arc<Self>, Vec<JoinHandle<()>>) {
        let context = Arc::new(context);
        let (sources, announcer) = Sources::start(&context, readers, timeline);
        let outbox = Arc::new(Self {
            sources,
            operations: Operations::new(Arc::clone(&context)),
            context: Arc::clone(&context),
            breakers: Breakers::default(),
            led: LedShards::default(),
            measured: Mutex::default(),
        });
        let service: Weak<Self> = Arc::downgrade(&outbox);
        context.router.serve_leader_calls(Request::SERVICE, service);
        let follow = |shard| {
            let outbox = Arc::clone(&outbox);
            Tasks::current().spawn("outbox", async move {
                let lead = |term: Leadership| Box::pin(outbox.lead(shard, term.term()));
                outbox.context.router.while_leading(shard, lead).await;
            })
        };
        let tasks = (0..context.model.shards())
            .map(follow)
            .chain(announcer)
            .collect();
        (outbox, tasks)
    }

    async fn lead(&self, shard: ShardId, term: u64) {
        let mut backoff = LOAD_BACKOFF;
        let (led, writes, workers) = loop {
            match LedShard::load(&self.context, &self.breakers, shard, term).await {
                Ok(loaded) => break loaded,
                Err(error) => phalanx_base::warn!(shard, %error, "failed to load subscriptions"),
            }
            tokio::time::sleep(backoff.next()).await;
        };
        let led = Arc::new(led);
        self.led
            .send_modify(|all| drop(all.insert((shard, term), Arc::clone(&led))));
        let _guard = LedShardGuard(&self.led, (shard, term));
        let sources = match shard {
            REGISTRY_SHARD => Some(self.sources.lead(&led.store).await),
            _ => None,
        };
        if let Some(Err(error)) = &sources {
            phalanx_base::error!(%error, "failed to load the stored state of the Kafka and NATS sources");
        }
        led.run(&self.breakers, writes, workers).await;
    }

    fn led_shards(&self) -> Vec<Arc<LedShard>> {
        self.led.borrow().values().cloned().collect()
    }

    /// Stops delivery in the shards led here and stores their checkpoints, so the next leader sends
    /// no duplicates.
    pub async fn stop_delivery(&self) {
        let shards = self.led_shards();
        let mut stops = Vec::new();
        for shard in &shards {
            stops.push(shard.stop_workers(None));
        }
        join_all(stops).await;
        Box::pin(self.sources.save()).await;
    }

    /// Brings the gauges up to date for a scrape.
    pub fn measure(&self) {
        self.sources.measure();
        let mut measured = self.measured.lock();
        let zero = |name: &String| (name.clone(), (DeliveryStatus::default(), false));
        let mut totals: BTreeMap<_, _> = measured.iter().map(zero).collect();
        for shard in self.led_shards() {
            for (name, status) in shard.statuses() {
                let is_paused = shard.is_paused(&name);
                let total = totals.entry(name).or_default();
                total.0.add(&status);
                total.1 |= is_paused;
            }
        }
        for (name, (status, is_paused)) in totals {
            metrics::set_gauges(&name, &status, is_paused);
            measured.insert(name);
        }
    }
}

impl LeaderService for Outbox {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            leadership.require_serving()?;
            let request = Request::decode(&request)?;
            let key = (leadership.shard(), leadership.term());
            let mut all = self.led.subscribe();
            let loaded = all.wait_for(|all| all.contains_key(&key));
            drop(tokio::time::timeout(LOAD_TIMEOUT, loaded).await);
            let led = all.borrow().get(&key).cloned();
            let Some(led) = led else {
                let detail = format!("shard {} has not loaded its subscriptions", key.0);
                return Err(Failure::new(FailureKind::NotReady, detail));
            };
            if led.shard == REGISTRY_SHARD && matches!(request, Request::Save(_)) {
                self.sources.save().await;
            }
            led.answer(request).await
        })
    }

    fn prepare_transfer(self: Arc<Self>, shard: ShardId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            for led in self.led_shards() {
                if led.shard == shard {
                    led.stop_workers(Some(TRANSFER_PAUSE)).await;
                }
            }
        })
    }
}

/// Removes a shard from `LedShards` when its term ends.
struct LedShardGuard<'a>(&'a LedShards, (ShardId, u64));

impl Drop for LedShardGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|all| drop(all.remove(&self.1)));
    }
}
