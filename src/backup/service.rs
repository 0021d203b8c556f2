//! A node's part in the backup: it runs a shipper for each shard that it leads, reports on them to
//! other members, and makes named points.
//!
//! Commands never wait for any of this: shippers only read the journal.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{BoxFuture, Feed};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::error::BackupError;
use super::objects::{self, Point, ShardFolder};
use super::shipper::Shipper;
use super::status::{Lag, ShardStatus, State, Status};
use super::store::Store;
use crate::cluster::routing::{LeaderService, Router};
use crate::settings::Settings;
use crate::timeline::{self, Timeline};
use crate::util::Backoff;
use crate::util::aligned_interval::AlignedInterval;

const SERVICE: &str = "backup";
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(200);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(5);
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);
/// For a shipper's question to another leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Leaders that are asked at once.
const CONCURRENT_CALLS: usize = 32;

/// A question to a shard's leader. It travels as JSON.
#[derive(Debug, Serialize, Deserialize)]
enum Call {
    /// Answered with a [`ShardStatus`]. The leader ships at once if the store lacks `needed`.
    Status { needed: u64, url: String },
    /// Answered with the hash of the shard's first record, if it has one.
    FirstRecord,
}

/// Why there is no point.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PointError {
    #[error("this node has no backup.url")]
    Off,
    #[error("there is a point `{0}` already, and points never move")]
    NameTaken(String),
    #[error("shard {shard} is not in the store yet: {reason}")]
    Behind { shard: ShardId, reason: String },
    #[error("{0}")]
    Leader(Failure),
    #[error(transparent)]
    Store(#[from] BackupError),
}

/// The backup as one node runs it.
#[derive(Debug)]
pub(crate) struct Backup {
    /// `None` if this node has no `backup.url`.
    store: Option<Store>,
    interval: Duration,
    cluster: String,
    timeline: Timeline,
    router: Router,
    /// The local journal.
    feed: Arc<dyn Feed>,
    shards: Vec<Slot>,
}

#[derive(Debug, Default)]
struct Slot {
    /// `Some` while a shipper runs.
    shipping: Mutex<Option<Shipping>>,
    wake: Notify,
}

#[derive(Debug, Clone)]
struct Shipping {
    /// The committed position when this node began to lead.
    inherited: u64,
    stored: Option<u64>,
    error: Option<String>,
}

/// Clears a slot when the term ends.
struct Leading<'a>(&'a Slot);

impl Leading<'_> {
    fn update(&self, change: impl FnOnce(&mut Shipping)) {
        if let Some(shipping) = self.0.shipping.lock().as_mut() {
            change(shipping);
        }
    }
}

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        *self.0.shipping.lock() = None;
    }
}

impl Backup {
    /// Starts the tasks, which run until they are aborted. Without a store there are none.
    pub(crate) fn start(
        settings: &Settings,
        store: Option<Store>,
        router: Router,
        feed: Arc<dyn Feed>,
        timeline: Timeline,
    ) -> (Arc<Self>, Vec<JoinHandle<()>>) {
        let this = Arc::new(Self {
            store,
            interval: Duration::from_secs(settings.backup.interval_s),
            cluster: settings.cluster.name.clone(),
            timeline,
            shards: (0..router.shards()).map(|_| Slot::default()).collect(),
            router,
            feed,
        });
        let service: Arc<dyn LeaderService> = this.clone();
        this.router
            .serve_leader_calls(SERVICE, Arc::downgrade(&service));
        let mut tasks = Vec::new();
        if this.store.is_some() {
            tasks.push(Tasks::current().spawn("backup-gauges", Arc::clone(&this).show_gauges()));
            for shard in 0..this.router.shards() {
                let this = Arc::clone(&this);
                tasks.push(Tasks::current().spawn("backup", async move {
                    this.router.while_leading(shard, |_| this.run(shard)).await;
                }));
            }
        }
        (this, tasks)
    }

    pub(crate) fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Asks every shard's leader.
    pub(crate) async fn status(&self, within: Duration) -> Result<Status, Failure> {
        let mut status = Status {
            state: State::Off,
            url: self.store.as_ref().map(|store| store.url().to_owned()),
            timeline: self.timeline.start(),
            interval_s: self.interval.as_secs(),
            lag: None,
            shards: Vec::new(),
        };
        if self.store.is_none() {
            return Ok(status);
        }
        let asked = stream::iter(0..self.router.shards());
        let asked = asked.map(|shard| self.ask_status(shard, 0, within));
        status.shards = asked.buffered(CONCURRENT_CALLS).try_collect().await?;
        status.lag = Some(Lag::total(&status.shards));
        let fails = status.shards.iter().any(|shard| shard.error.is_some());
        status.state = if fails {
            State::Failing
        } else {
            State::Running
        };
        Ok(status)
    }

    /// Names the present state, once everything that was acknowledged before this call is in the store.
    pub(crate) async fn make_point(
        &self,
        name: &str,
        within: Duration,
    ) -> Result<Point, PointError> {
        let store = self.store.as_ref().ok_or(PointError::Off)?;
        let (time, deadline) = (Timestamp::now(), Instant::now() + within);
        let heads = stream::iter(0..self.router.shards());
        let heads = heads.map(|shard| self.router.head(shard, within));
        let heads = heads.buffered(CONCURRENT_CALLS).try_collect().await;
        let positions: Vec<u64> = heads.map_err(PointError::Leader)?;
        let flushes = stream::iter((0..).zip(positions.clone()));
        let flushes = flushes.map(|(shard, position)| self.flush(shard, position, deadline));
        flushes
            .buffered(CONCURRENT_CALLS)
            .try_collect::<()>()
            .await?;
        let point = Point {
            name: name.to_owned(),
            timeline: self.timeline.start(),
            time,
            positions,
        };
        let object = Point::name(point.timeline, name);
        if !store.create(&object, objects::seal(&point)).await? {
            return Err(PointError::NameTaken(point.name));
        }
        Ok(point)
    }

    /// Waits until the store has a shard's position.
    async fn flush(
        &self,
        shard: ShardId,
        needed: u64,
        deadline: Instant,
    ) -> Result<(), PointError> {
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));
        loop {
            let within = deadline.saturating_duration_since(Instant::now());
            let reason = match self.ask_status(shard, needed, within).await {
                Ok(ShardStatus {
                    error: Some(error), ..
                }) => error,
                Ok(status) if status.stored >= Some(needed) => return Ok(()),
                Ok(status) => format!("{} events are still to be copied", status.lag.events),
                Err(failure) => failure.detail,
            };
            let pause = backoff.next();
            // Early enough for the last question to have time for an answer.
            if Instant::now() + pause * 2 >= deadline {
                return Err(PointError::Behind { shard, reason });
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn ask_status(
        &self,
        shard: ShardId,
        needed: u64,
        within: Duration,
    ) -> Result<ShardStatus, Failure> {
        let url = self.store.as_ref().map_or("", Store::url).to_owned();
        self.ask(shard, &Call::Status { needed, url }, within).await
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        call: &Call,
        within: Duration,
    ) -> Result<T, Failure> {
        let call = serde_json::to_vec(call).map_err(internal)?.into();
        let answer = Box::pin(self.router.call_leader(shard, SERVICE, call, within)).await?;
        serde_json::from_slice(&answer).map_err(internal)
    }

    /// Ships a shard until the future is dropped.
    async fn run(&self, shard: ShardId) {
        let (Some(store), Some(slot)) = (&self.store, self.shards.get(shard as usize)) else {
            return;
        };
        *slot.shipping.lock() = Some(Shipping {
            inherited: self.feed.committed_position(shard),
            stored: None,
            error: None,
        });
        let leading = Leading(slot);
        let folder = ShardFolder {
            store: store.clone(),
            timeline: self.timeline.start(),
            shard,
        };
        let mut backoff = Backoff::new(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE.min(self.interval));
        let mut shipper = None;
        loop {
            let next_round = Instant::now() + self.interval;
            match Box::pin(self.round(&folder, shipper.take(), &leading)).await {
                Ok(resumed) => {
                    if backoff.failures() > 0 {
                        tracing::info!(shard, "the backup works again");
                    }
                    backoff.reset();
                    shipper = Some(resumed);
                    tokio::select! {
                        () = tokio::time::sleep_until(next_round) => {}
                        () = slot.wake.notified() => {}
                    }
                }
                Err(error) => {
                    if backoff.failures().is_multiple_of(60) {
                        tracing::warn!(shard, %error, "the backup fails; retrying");
                    }
                    metrics::counter!("phalanx_backup_errors_total").increment(1);
                    leading.update(|shipping| shipping.error = Some(error.to_string()));
                    tokio::time::sleep(backoff.next_jittered()).await;
                }
            }
        }
    }

    /// Ships what is committed now.
    async fn round(
        &self,
        folder: &ShardFolder,
        shipper: Option<Shipper>,
        leading: &Leading<'_>,
    ) -> Result<Shipper, BackupError> {
        let is_intact = match &shipper {
            Some(shipper) => shipper.is_intact().await?,
            None => false,
        };
        let mut shipper = match shipper.filter(|_| is_intact) {
            Some(shipper) => shipper,
            None => {
                let (feed, shards) = (Arc::clone(&self.feed), self.router.shards());
                Shipper::resume(folder.clone(), feed, &self.cluster, shards).await?
            }
        };
        leading.update(|shipping| shipping.stored = Some(shipper.position()));
        let goal = self.feed.committed_position(folder.shard);
        if shipper.position() == 0 && goal > 0 {
            self.check_other_shards(folder).await?;
        }
        while shipper.position() < goal {
            shipper.ship(goal).await?;
            leading.update(|shipping| {
                shipping.stored = Some(shipper.position());
                shipping.error = None;
            });
        }
        leading.update(|shipping| shipping.error = None);
        Ok(shipper)
    }

    /// An empty folder proves nothing: the backup may be that of an earlier cluster of the same name,
    /// in which this shard had no events. Compares the first record of another shard.
    async fn check_other_shards(&self, own: &ShardFolder) -> Result<(), BackupError> {
        for shard in 0..self.router.shards() {
            let folder = ShardFolder {
                shard,
                ..own.clone()
            };
            let stored = match folder.segment(1).await {
                Err(BackupError::Missing { .. } | BackupError::Damaged { .. }) => continue,
                read => read?.records.first().map(hash),
            };
            let first = self.ask(shard, &Call::FirstRecord, CALL_TIMEOUT).await;
            let first: Option<u64> = first.map_err(|failure| BackupError::Leader {
                shard,
                reason: failure.detail,
            })?;
            if first != stored {
                let object = folder.store.locate(&folder.segment_name(1));
                return Err(BackupError::Foreign { object });
            }
            break;
        }
        Ok(())
    }

    /// The status of a shard that this node leads.
    async fn shard_status(&self, shard: ShardId, shipping: Option<Shipping>) -> ShardStatus {
        let released = self.router.released_position(shard);
        let committed = self.feed.committed_position(shard).max(released);
        let Shipping {
            inherited,
            stored,
            error,
        } = shipping.unwrap_or(Shipping {
            inherited: committed,
            stored: None,
            error: None,
        });
        // A new leader knows nothing of the store yet. It counts from the last event before its term,
        // so that the lag is neither zero nor the whole log.
        let after = stored.unwrap_or(inherited.saturating_sub(1));
        let events = timeline::events_between(&*self.feed, shard, after, committed);
        let oldest = match events {
            0 => None,
            _ => timeline::record_at(&*self.feed, shard, after + 1)
                .await
                .unwrap_or_default(),
        };
        let age_us = oldest.map_or(0, |record| {
            Timestamp::now().as_microsecond() - record.time_us
        });
        let seconds = Duration::from_micros(age_us.max(0).unsigned_abs()).as_secs_f64();
        ShardStatus {
            shard,
            leader: self.router.node_id(),
            committed,
            stored,
            lag: Lag { events, seconds },
            error,
        }
    }

    async fn answer(&self, shard: ShardId, call: &[u8]) -> Result<Vec<u8>, Failure> {
        let slot = self.shards.get(shard as usize);
        let slot = slot.ok_or_else(|| internal("there is no such shard"))?;
        let answer = match serde_json::from_slice(call).map_err(internal)? {
            Call::FirstRecord => {
                let first = timeline::record_at(&*self.feed, shard, 1)
                    .await
                    .map_err(internal)?;
                serde_json::to_vec(&first.as_ref().map(hash))
            }
            Call::Status { needed, url } => {
                let shipping = slot.shipping.lock().clone();
                let mut status = self.shard_status(shard, shipping).await;
                if status.stored.is_some_and(|stored| stored < needed) {
                    slot.wake.notify_one();
                }
                if self.store.as_ref().map(Store::url) != Some(url.as_str()) {
                    let node = status.leader;
                    status.error = Some(format!(
                        "node {node} leads it and has another backup.url, or none"
                    ));
                }
                serde_json::to_vec(&status)
            }
        };
        answer.map_err(internal)
    }

    async fn show_gauges(self: Arc<Self>) {
        metrics::counter!("phalanx_backup_bytes_total").increment(0);
        metrics::counter!("phalanx_backup_errors_total").increment(0);
        let mut rounds = AlignedInterval::every(GAUGE_INTERVAL);
        loop {
            let mut led = Vec::new();
            for (shard, slot) in (0..).zip(&self.shards) {
                let shipping = slot.shipping.lock().clone();
                if shipping.is_some() {
                    led.push(self.shard_status(shard, shipping).await);
                }
            }
            let lag = Lag::total(&led);
            metrics::gauge!("phalanx_backup_lag_events").set(lag.events as f64);
            metrics::gauge!("phalanx_backup_lag_seconds").set(lag.seconds);
            rounds.next().await;
        }
    }
}

impl LeaderService for Backup {
    fn call(
        self: Arc<Self>,
        leadership: Leadership,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(async move {
            self.answer(leadership.shard(), &request)
                .await
                .map(Bytes::from)
        })
    }
}

fn hash(record: &Record) -> u64 {
    xxh3_64(&record.bytes)
}

fn internal(error: impl ToString) -> Failure {
    Failure::new(FailureKind::Internal, error.to_string())
}
