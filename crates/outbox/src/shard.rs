//! The outbox of one shard during one term: it loads the store, runs a worker for each assignment,
//! and answers the calls to the shard's leader.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_answers::subscriptions::{DeliveryLag, DeliveryStatus};
use phalanx_base::timeline::events_between;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::calls::{Change, Reply, Request};
use super::context::Context;
use super::delivery::breaker::Breaker;
use super::delivery::task::{self, Control, Progress, Responder, WorkerDeps};
use super::error::{OutboxError, Refusal};
use super::model::{
    AHEAD, ASSIGNED_REVISION, ASSIGNMENT, Assignment, CHECKPOINT, DELIVERED, DESTINATION, PARKED,
    REGISTRY_SHARD, key,
};
use super::registry::Registry;
use super::store::{Changes, Store, StoreError, encode};

/// The capacity of each shard's and worker's request queue.
const QUEUED_REQUESTS: usize = 64;
/// How long a status request waits for workers to reach the end of the log.
const READER_TIMEOUT: Duration = Duration::from_millis(100);

/// The breakers of a node, by subscription id.
#[derive(Debug, Default)]
pub(super) struct Breakers(Mutex<HashMap<u64, Weak<Breaker>>>);

impl Breakers {
    fn of(&self, name: &str, assignment: &Assignment) -> Arc<Breaker> {
        let (subscription, is_pulled) = (assignment.id, assignment.sink.is_none());
        let mut breakers = self.0.lock();
        breakers.retain(|_, breaker| breaker.strong_count() > 0);
        let known = breakers.get(&subscription).and_then(Weak::upgrade);
        let breaker = known.unwrap_or_else(|| Arc::new(Breaker::new(name, is_pulled)));
        breakers.insert(subscription, Arc::downgrade(&breaker));
        breaker
    }
}

/// A request to write to the store. It runs in the shard's own task, so that cancelling the caller cannot
/// interrupt the write.
#[derive(Debug)]
pub(super) enum Write {
    Change(String, Change, Responder<bool>),
    Assign(u64, BTreeMap<String, Assignment>, Responder<()>),
}

#[derive(Debug, Clone)]
struct WorkerHandle {
    controls: mpsc::Sender<Control>,
    is_paused: watch::Sender<bool>,
    progress: watch::Receiver<Progress>,
    breaker: Arc<Breaker>,
    is_pulled: bool,
}

#[derive(Debug)]
pub(super) struct LedShard {
    context: Arc<Context>,
    pub(super) shard: ShardId,
    pub(super) store: Arc<tokio::sync::Mutex<Store>>,
    /// The subscription definitions. `None` except in the registry shard.
    registry: Option<Registry>,
    workers: Mutex<BTreeMap<String, WorkerHandle>>,
    writes: mpsc::Sender<Write>,
}

/// Each worker's task, aborted when its `JoinSet` is dropped.
pub(super) type WorkerTasks = BTreeMap<String, JoinSet<()>>;

impl LedShard {
    /// Reads what earlier terms have stored, and starts the workers.
    pub(super) async fn load(
        context: &Arc<Context>,
        breakers: &Breakers,
        shard: ShardId,
        term: u64,
    ) -> Result<(Self, mpsc::Receiver<Write>, WorkerTasks), StoreError> {
        let committed = context.feed.committed_position(shard);
        context.journal.wait_indexed(shard, committed).await?;
        let mut store = Store::load(&*context.journal, context.model.clone(), shard, term).await?;
        Box::pin(context.erasures.redact_reasons(shard, &mut store.content)).await?;
        let shards = context.model.shards();
        let registry = (shard == REGISTRY_SHARD).then(|| Registry::load(&store.content, shards));
        let assignments = store.content.all(ASSIGNMENT)?;
        let (writes, queued) = mpsc::channel(QUEUED_REQUESTS);
        let led = Self {
            context: Arc::clone(context),
            shard,
            store: Arc::new(tokio::sync::Mutex::new(store)),
            registry: registry.transpose()?,
            workers: Mutex::default(),
            writes,
        };
        let mut tasks = WorkerTasks::new();
        led.start_workers(assignments, breakers, &mut tasks);
        Ok((led, queued, tasks))
    }

    /// Serves the shard until cancelled.
    pub(super) async fn run(
        &self,
        breakers: &Breakers,
        mut queued: mpsc::Receiver<Write>,
        mut tasks: WorkerTasks,
    ) {
        let write = async {
            while let Some(write) = queued.recv().await {
                match write {
                    Write::Change(name, change, responder) => {
                        drop(responder.send(self.change(&name, change).await));
                    }
                    Write::Assign(revision, assignments, responder) => {
                        let assigned = self.assign(revision, assignments, breakers, &mut tasks);
                        drop(responder.send(assigned.await));
                    }
                }
            }
        };
        let copy = async {
            if let Some(registry) = &self.registry {
                registry.copy_to_shards(&self.context).await;
            }
        };
        join(write, copy).await;
    }

    fn registry(&self) -> Result<&Registry, OutboxError> {
        let registry = self.registry.as_ref();
        registry
            .ok_or_else(|| OutboxError::internal("only shard 0 stores subscription definitions"))
    }

    async fn change(&self, name: &str, change: Change) -> Result<bool, OutboxError> {
        let registry = self.registry()?;
        let mut store = self.store.lock().await;
        registry.change(&mut store, name, change).await
    }

    async fn assign(
        &self,
        revision: u64,
        assignments: BTreeMap<String, Assignment>,
        breakers: &Breakers,
        tasks: &mut WorkerTasks,
    ) -> Result<(), OutboxError> {
        // Hold the lock throughout, so that no worker is stopped in the middle of a write.
        let mut store = self.store.lock().await;
        let assigned = store.content.get::<u64>(ASSIGNED_REVISION);
        if assigned.map_err(OutboxError::internal)? >= Some(revision) {
            return Ok(());
        }
        let earlier = store.content.all::<Assignment>(ASSIGNMENT);
        let mut ended = earlier.map_err(OutboxError::internal)?;
        ended.retain(|name, old| !assignments.get(name).is_some_and(|new| new.continues(old)));
        let mut changes = Changes::from([(ASSIGNED_REVISION.to_owned(), encode(&revision))]);
        for name in ended.keys() {
            for prefix in [ASSIGNMENT, CHECKPOINT, PARKED, DELIVERED, DESTINATION] {
                changes.insert(key(prefix, name), None);
            }
        }
        for key in store.content.keys() {
            let owner = key.strip_prefix(AHEAD).and_then(|it| it.split('/').next());
            if owner.is_some_and(|it| ended.contains_key(it) || !assignments.contains_key(it)) {
                changes.insert(key.to_owned(), None);
            }
        }
        for (name, assignment) in &assignments {
            changes.insert(key(ASSIGNMENT, name), encode(assignment));
        }
        store.write(changes).await?;
        for name in ended.keys() {
            if let Some(mut task) = tasks.remove(name) {
                task.shutdown().await;
            }
        }
        self.start_workers(assignments, breakers, tasks);
        Ok(())
    }

    /// Starts a worker for each assignment that has none, and updates the pause flag of the running workers.
    fn start_workers(
        &self,
        assignments: BTreeMap<String, Assignment>,
        breakers: &Breakers,
        tasks: &mut WorkerTasks,
    ) {
        let mut workers = self.workers.lock();
        workers.retain(|name, _| tasks.contains_key(name));
        for (name, assignment) in assignments {
            if let Some(worker) = workers.get(&name) {
                worker.is_paused.send_replace(assignment.is_paused);
                continue;
            }
            let (control_sender, controls) = mpsc::channel(QUEUED_REQUESTS);
            let (pause_sender, is_paused) = watch::channel(assignment.is_paused);
            let (progress, progress_receiver) = watch::channel(Progress {
                read: assignment.start.after,
                ..Progress::default()
            });
            let breaker = breakers.of(&name, &assignment);
            let handle = WorkerHandle {
                controls: control_sender,
                is_paused: pause_sender,
                progress: progress_receiver,
                breaker: Arc::clone(&breaker),
                is_pulled: assignment.sink.is_none(),
            };
            let deps = WorkerDeps {
                context: Arc::clone(&self.context),
                shard: self.shard,
                name: name.clone(),
                assignment,
                store: Arc::clone(&self.store),
                breaker,
                controls,
                is_paused,
                progress,
            };
            let running = tasks.entry(name.clone()).or_default();
            running.spawn(Tasks::current().supervise("subscription", task::run(deps)));
            workers.insert(name, handle);
        }
    }

    pub(super) async fn answer(&self, request: Request) -> Result<Bytes, Failure> {
        match request {
            Request::Definitions { name, reply } => respond(
                reply,
                self.registry().map(|it| it.definitions(name.as_deref())),
            ),
            Request::Change {
                name,
                change,
                reply,
            } => {
                let changed = ask(&self.writes, |to| Write::Change(name, change, to)).await;
                if let (Ok(_), Some(registry)) = (&changed, &self.registry) {
                    registry.wait_copied().await;
                }
                respond(reply, changed)
            }
            Request::Assign {
                revision,
                assignments,
                reply,
            } => respond(
                reply,
                ask(&self.writes, |to| Write::Assign(revision, assignments, to)).await,
            ),
            Request::Save(reply) => {
                self.ask_workers(Control::Save).await;
                respond(reply, Ok(()))
            }
            Request::PreparePurge(reply) => respond(reply, self.prepare_purge().await),
            Request::Head(reply) => respond(reply, Ok(self.head())),
            Request::Status(reply) => {
                self.wait_for_readers().await;
                respond(reply, Ok(self.statuses()))
            }
            Request::Ready {
                name,
                wait_ms,
                reply,
            } => respond(
                reply,
                self.ready(&name, Duration::from_millis(wait_ms)).await,
            ),
            Request::Lease {
                name,
                limit,
                lease_ms,
                reply,
            } => {
                let lease = |to| Control::Lease(limit, Duration::from_millis(lease_ms), to);
                self.control(&name, reply, lease).await
            }
            Request::Acknowledge { name, ack, reply } => {
                self.control(&name, reply, |to| Control::Acknowledge(ack, to))
                    .await
            }
            Request::Extend { name, lease, reply } => {
                self.control(&name, reply, |to| Control::Extend(lease, to))
                    .await
            }
            Request::Release { name, lease, reply } => {
                self.control(&name, reply, |to| Control::Release(lease, to))
                    .await
            }
            Request::Letters { name, reply } => {
                self.control(&name, reply, Control::ListLetters).await
            }
            Request::Retry {
                name,
                id,
                skips,
                reply,
            } => {
                self.control(&name, reply, |to| Control::Retry(id, skips, to))
                    .await
            }
        }
    }

    /// Clears the failure reasons in the dead letters of erased aggregates. The workers are told first, so that none of
    /// them writes a reason back to the store afterwards.
    async fn prepare_purge(&self) -> Result<(), OutboxError> {
        self.ask_workers(Control::PreparePurge).await;
        let mut store = self.store.lock().await;
        let cut = (self.context.erasures).redact_reasons(self.shard, &mut store.content);
        cut.await.map_err(OutboxError::internal)
    }

    /// The last committed position. The feed's position alone may be too low, because a client can get its
    /// reply slightly before its events appear in the feed.
    fn head(&self) -> u64 {
        let released = self.context.model.released_position(self.shard);
        released.max(self.context.feed.committed_position(self.shard))
    }

    fn worker(&self, name: &str) -> Result<WorkerHandle, Refusal> {
        let worker = self.workers.lock().get(name).cloned();
        worker.ok_or(Refusal::UnknownSubscription)
    }

    async fn control<T: Serialize>(
        &self,
        name: &str,
        reply: Reply<T>,
        control: impl FnOnce(Responder<T>) -> Control,
    ) -> Result<Bytes, Failure> {
        match self.worker(name) {
            Ok(worker) => respond(reply, ask(&worker.controls, control).await),
            Err(refusal) => reply.with(Err(refusal)),
        }
    }

    async fn ready(&self, name: &str, wait: Duration) -> Result<Option<i64>, OutboxError> {
        let mut worker = self.worker(name)?;
        if !worker.is_pulled {
            return Err(Refusal::NotPulled.into());
        }
        let ready = worker.progress.wait_for(|it| it.ready_us.is_some());
        let ready = tokio::time::timeout(wait, ready).await;
        Ok(ready.ok().and_then(Result::ok).and_then(|it| it.ready_us))
    }

    /// Gives idle workers a moment to read to the end of the log. Changing a subscription writes a record, which the
    /// status in the response would otherwise report as lag.
    async fn wait_for_readers(&self) {
        let head = self.head();
        let deadline = tokio::time::Instant::now() + READER_TIMEOUT;
        let workers: Vec<WorkerHandle> = self.workers.lock().values().cloned().collect();
        for mut worker in workers {
            let progress = &mut worker.progress;
            let has_read = progress.wait_for(|it| it.read >= head || it.pending > 0);
            drop(tokio::time::timeout_at(deadline, has_read).await);
        }
    }

    pub(super) fn statuses(&self) -> BTreeMap<String, DeliveryStatus> {
        let (head, now_us) = (self.head(), self.context.router.now().as_microsecond());
        let status = |worker: &WorkerHandle| {
            let progress = worker.progress.borrow().clone();
            let (breaker, sink_error) = worker.breaker.status();
            let unread = events_between(&*self.context.feed, self.shard, progress.read, head);
            let age_us = progress.oldest_us.map_or(0, |oldest| now_us - oldest);
            DeliveryStatus {
                lag: DeliveryLag {
                    events: progress.pending + unread,
                    seconds: age_us.max(0) as f64 / 1e6,
                },
                parked: progress.parked,
                breaker,
                last_error: progress.error.or(sink_error).or(progress.message_error),
            }
        };
        let workers = self.workers.lock();
        let named = workers.iter().map(|(name, it)| (name.clone(), status(it)));
        named.collect()
    }

    pub(super) fn is_paused(&self, name: &str) -> bool {
        self.worker(name).is_ok_and(|it| *it.is_paused.borrow())
    }

    /// Makes every worker checkpoint and stop sending, for `time` or the rest of the term.
    pub(super) async fn stop_workers(&self, time: Option<Duration>) {
        self.ask_workers(|to| Control::Stop(time, to)).await;
    }

    async fn ask_workers(&self, control: impl Fn(Responder<()>) -> Control + Copy) {
        let workers: Vec<WorkerHandle> = self.workers.lock().values().cloned().collect();
        let mut answers = Vec::new();
        for worker in &workers {
            answers.push(ask(&worker.controls, control));
        }
        join_all(answers).await;
    }
}

async fn ask<M, T>(
    task: &mpsc::Sender<M>,
    message: impl FnOnce(Responder<T>) -> M,
) -> Result<T, OutboxError> {
    let (responder, response) = oneshot::channel();
    // If the task is gone, the responder is dropped with the message, and `response` fails below.
    drop(task.send(message(responder)).await);
    let stopped =
        "delivery in this shard has stopped or moved; see the subscription's `last_error`";
    let response = response.await;
    response.unwrap_or_else(|_| Err(OutboxError::not_ready(stopped)))
}

fn respond<T: Serialize>(
    reply: Reply<T>,
    result: Result<T, OutboxError>,
) -> Result<Bytes, Failure> {
    match result {
        Ok(value) => reply.with(Ok(value)),
        Err(OutboxError::Refused(refusal)) => reply.with(Err(refusal)),
        Err(OutboxError::Failed(failure)) => Err(failure),
    }
}
