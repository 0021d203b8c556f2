//! Sources: Kafka topics and JetStream streams that feed inboxes.
//!
//! The leader of shard 0 runs a worker for each source in its settings, and keeps the offsets in that shard's store.
//! Messages are read at least once, and the inbox's idempotency keys drop the repeats.

mod calls;
mod early;
mod inbox;
mod parking;
mod progress;
mod reader;
mod seek;
mod status;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_answers::sources::{ParkedMessage, SourceMove, SourceState, SourceStatus};
use phalanx_base::settings::SourceSettings;
use phalanx_base::timeline::Timeline;
use phalanx_cluster::routing::LeaderService;
use phalanx_cluster::routing::calls::{Replying, ServiceCall as _, internal};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::calls::{Action as SourceAction, SourceError, SourceRefusal};
use self::calls::{Reply, Request, not_ready};
pub use self::inbox::{EarlyMessages, MessageOutcome, SourceInbox, SourceMessage};
pub use self::parking::Holds;
use self::reader::Reader;
pub use self::seek::{InvalidSeekTarget, SeekError, SeekRefusal, SeekTarget};
use self::worker::{Source, Worker, WorkerDeps};
use crate::LOAD_TIMEOUT;
use crate::context::{CALL_TIMEOUT, Context};
use crate::model::REGISTRY_SHARD;
use crate::sink::SinkError;
pub use crate::source_state::Lane;
use crate::source_state::StoredSource;
use crate::store::{Store, StoreError};

/// How often a member tells the leader which sources it has.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(10);
/// How long a status request waits for the brokers to answer a new leader.
const FIRST_REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

type Workers = BTreeMap<String, Arc<Worker>>;

/// The broker clients, one for each `[sources.NAME]` section in this node's settings.
#[derive(Debug)]
pub struct SourceReaders(Vec<Arc<Source>>);

impl SourceReaders {
    /// Reads the files that the settings name, but contacts no broker.
    pub fn new(sections: &BTreeMap<String, SourceSettings>) -> Result<Self, SinkError> {
        let mut sources = Vec::new();
        for (name, settings) in sections {
            sources.push(Arc::new(Source {
                name: name.clone(),
                settings: settings.clone(),
                reader: Reader::new(name, settings)?,
            }));
        }
        Ok(Self(sources))
    }
}

/// The sources of a node. Its public methods work on any member.
#[derive(Debug)]
pub struct Sources {
    deps: Arc<WorkerDeps>,
    sources: Vec<Arc<Source>>,
    /// The workers, while this node leads shard 0 of a serving cluster.
    workers: watch::Sender<Option<Workers>>,
    /// The sources in each member's settings, and when the member last announced them.
    announced: Mutex<BTreeMap<u64, (Instant, Vec<SourceStatus>)>>,
    /// The sources that have gauges.
    measured: Mutex<BTreeSet<String>>,
}

impl Sources {
    /// Also returns the task that announces this node's sources to the leader, or `None` if the node has no
    /// sources. The task runs until it is aborted.
    pub(crate) fn start(
        context: &Arc<Context>,
        readers: SourceReaders,
        timeline: Timeline,
    ) -> (Arc<Self>, Option<JoinHandle<()>>) {
        let this = Arc::new(Self {
            deps: Arc::new(WorkerDeps {
                context: Arc::clone(context),
                timeline,
                inbox: OnceLock::new(),
            }),
            measured: Mutex::new(readers.0.iter().map(|it| it.name.clone()).collect()),
            sources: readers.0,
            workers: watch::Sender::new(None),
            announced: Mutex::default(),
        });
        let service: Weak<Self> = Arc::downgrade(&this);
        context.router.serve_leader_calls(Request::SERVICE, service);
        let spawn =
            || Tasks::current().spawn("source-settings", Arc::clone(&this).keep_announcing());
        let task = (!this.sources.is_empty()).then(spawn);
        (this, task)
    }

    /// Connects the sources to the node's inboxes. No message is applied before this call.
    pub fn connect(&self, inbox: Box<dyn SourceInbox>) {
        self.deps.inbox.get_or_init(|| inbox);
    }

    pub async fn list(&self) -> Result<Vec<SourceStatus>, SourceError> {
        self.announce().await?;
        self.ask(Request::List).await
    }

    pub async fn get(&self, name: &str) -> Result<SourceStatus, SourceError> {
        let all = self.list().await?;
        let found = all.into_iter().find(|it| it.name == name);
        Ok(found.ok_or(SourceRefusal::UnknownSource)?)
    }

    pub async fn parked(&self, name: &str) -> Result<Vec<ParkedMessage>, SourceError> {
        let name = name.to_owned();
        self.ask(|reply| Request::Parked { name, reply }).await
    }

    pub async fn act(&self, name: &str, action: SourceAction) -> Result<(), SourceError> {
        let name = name.to_owned();
        self.ask(|reply| Request::Act {
            name,
            action,
            reply,
        })
        .await
    }

    /// Moves a paused source, and returns what that did to each partition that `to` covers.
    ///
    /// # Errors
    /// If the source is not paused, or its topic lacks the target.
    pub async fn seek(&self, name: &str, to: SeekTarget) -> Result<Vec<SourceMove>, SeekError> {
        let name = name.to_owned();
        Ok(self
            .ask(|reply| Request::Seek { name, to, reply })
            .await??)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, SourceError> {
        let router = &self.deps.context.router;
        Ok(router.ask(REGISTRY_SHARD, request, CALL_TIMEOUT).await??)
    }

    fn configured(&self) -> Vec<SourceStatus> {
        let sources = self.sources.iter();
        sources
            .map(|it| status::configured(&it.name, &it.settings))
            .collect()
    }

    async fn announce(&self) -> Result<(), SourceError> {
        let (node, sources) = (self.deps.context.router.node_id(), self.configured());
        self.ask(move |reply| Request::Announce {
            node,
            sources,
            reply,
        })
        .await
    }

    /// Periodically tells the leader which sources this node has in its settings. If the leader's own settings lack one
    /// of them, it can then report that nobody reads that source.
    async fn keep_announcing(self: Arc<Self>) {
        while self.deps.context.router.has_peers() {
            drop(self.announce().await);
            sleep(ANNOUNCE_INTERVAL).await;
        }
    }

    /// Starts the workers when this node becomes the leader of shard 0. They run until the result is dropped.
    pub(crate) async fn lead(
        &self,
        store: &Arc<tokio::sync::Mutex<Store>>,
    ) -> Result<RunningSources<'_>, StoreError> {
        let workers = self.load(store).await?;
        let mut tasks = JoinSet::new();
        for worker in workers.values() {
            tasks.spawn(Tasks::current().supervise("source", Arc::clone(worker).run()));
        }
        self.workers.send_replace(Some(workers));
        Ok(RunningSources {
            sources: self,
            _tasks: tasks,
        })
    }

    async fn load(&self, store: &Arc<tokio::sync::Mutex<Store>>) -> Result<Workers, StoreError> {
        let locked = store.lock().await;
        let mut workers = Workers::new();
        for source in &self.sources {
            let stored = StoredSource::load(&locked.content, &source.name)?;
            let worker = Worker::new(&self.deps, source, store, stored);
            workers.insert(source.name.clone(), Arc::new(worker));
        }
        Ok(workers)
    }

    fn running(&self) -> Option<Workers> {
        self.workers.borrow().clone()
    }

    /// The running workers. On a standby or a sealed cluster, returns idle ones that only show the stored state.
    async fn workers_in(&self, term: &Leadership) -> Result<Workers, Failure> {
        if self.sources.is_empty() {
            return Ok(Workers::new());
        }
        let Err(held) = term.require_serving() else {
            let mut workers = self.workers.subscribe();
            drop(timeout(LOAD_TIMEOUT, workers.wait_for(|it| it.is_some())).await);
            return self
                .running()
                .ok_or_else(|| not_ready("the leader of shard 0 has not loaded the sources"));
        };
        let context = &self.deps.context;
        let store = Store::load(
            &*context.journal,
            context.model.clone(),
            term.shard(),
            term.term(),
        );
        let store = Box::pin(store).await.map_err(internal)?;
        let store = Arc::new(tokio::sync::Mutex::new(store));
        let workers = self.load(&store).await.map_err(internal)?;
        for worker in workers.values() {
            worker.progress.lock().problem = Some((SourceState::Held, held.detail.clone()));
            worker.refreshed.send_replace(true);
        }
        Ok(workers)
    }

    /// Stores the offsets if this node reads the sources. A failure only means that some messages are read again.
    pub(crate) async fn save(&self) {
        let workers: Vec<Arc<Worker>> = self.running().unwrap_or_default().into_values().collect();
        for worker in workers {
            drop(worker.save().await);
        }
    }

    /// The status of each worker, and of each source that only other members have.
    fn statuses(&self, workers: &Workers) -> BTreeMap<String, SourceStatus> {
        let leader = self.deps.context.router.node_id();
        let mut all = BTreeMap::new();
        for (name, worker) in workers {
            let mut status = worker.progress.lock().status();
            status.node = (status.state != SourceState::Held).then_some(leader);
            all.insert(name.clone(), status);
        }
        let mut announced = self.announced.lock();
        announced.retain(|_, (at, _)| at.elapsed() < ANNOUNCEMENT_LIFETIME);
        for (node, (_, sources)) in announced.iter() {
            for theirs in sources {
                let ours = all
                    .entry(theirs.name.clone())
                    .or_insert_with(|| theirs.clone());
                let reason = if !workers.contains_key(&theirs.name) {
                    format!(
                        "node {leader} leads shard 0 and should read this source, but has no settings for it"
                    )
                } else if (&ours.kind, &ours.topic, &ours.inbox)
                    != (&theirs.kind, &theirs.topic, &theirs.inbox)
                {
                    format!(
                        "the settings of nodes {leader} and {node} differ in this source's kind, topic or inbox"
                    )
                } else {
                    continue;
                };
                ours.report(SourceState::Failing, reason);
            }
        }
        all
    }

    pub(crate) fn measure(&self) {
        let running = self.running();
        let statuses = running
            .as_ref()
            .map(|it| self.statuses(it))
            .unwrap_or_default();
        let router = &self.deps.context.router;
        let leader = router.known_leader(REGISTRY_SHARD);
        let is_reported =
            running.is_some() || leader.is_some_and(|it| router.reached_peers().contains(&it));
        let mut measured = self.measured.lock();
        measured.extend(statuses.keys().cloned());
        for name in measured.iter() {
            status::set_gauges(name, statuses.get(name), is_reported);
        }
    }

    async fn answer(&self, term: Leadership, request: Bytes) -> Result<Bytes, Failure> {
        match Request::decode(&request)? {
            Request::Announce {
                node,
                sources,
                reply,
            } => {
                self.announced
                    .lock()
                    .insert(node, (Instant::now(), sources));
                reply.with(Ok(()))
            }
            Request::List(reply) => {
                let workers = self.workers_in(&term).await?;
                let deadline = Instant::now() + FIRST_REFRESH_TIMEOUT;
                let receivers: Vec<_> = workers
                    .values()
                    .map(|it| it.refreshed.subscribe())
                    .collect();
                for mut refreshed in receivers {
                    drop(timeout_at(deadline, refreshed.wait_for(|it| *it)).await);
                }
                reply.with(Ok(self.statuses(&workers).into_values().collect()))
            }
            Request::Parked { name, reply } => {
                let Some(worker) = self.workers_in(&term).await?.remove(&name) else {
                    return reply.with(Err(SourceRefusal::UnknownSource));
                };
                let parked = worker.progress.lock().stored.parked().cloned().collect();
                reply.with(Ok(parked))
            }
            Request::Act {
                name,
                action,
                reply,
            } => {
                term.require_serving()?;
                let Some(worker) = self.workers_in(&term).await?.remove(&name) else {
                    return reply.with(Err(SourceRefusal::UnknownSource));
                };
                let done = Box::pin(worker.act(action)).await;
                match done {
                    Ok(()) => reply.with(Ok(())),
                    Err(SourceError::Refused(refusal)) => reply.with(Err(refusal)),
                    Err(SourceError::Failed(failure)) => Err(failure),
                }
            }
            Request::Seek { name, to, reply } => {
                term.require_serving()?;
                let Some(worker) = self.workers_in(&term).await?.remove(&name) else {
                    return reply.with(Err(SourceRefusal::UnknownSource));
                };
                match Box::pin(worker.seek(&to)).await {
                    Ok(moves) => reply.with(Ok(Ok(moves))),
                    Err(SeekError::Refused(refusal)) => reply.with(Ok(Err(refusal))),
                    Err(SeekError::Source(SourceError::Refused(refusal))) => {
                        reply.with(Err(refusal))
                    }
                    Err(SeekError::Source(SourceError::Failed(failure))) => Err(failure),
                }
            }
        }
    }
}

impl LeaderService for Sources {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(self.answer(leadership, request))
    }

    fn prepare_transfer(self: Arc<Self>, shard: ShardId) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if shard == REGISTRY_SHARD {
                self.save().await;
            }
        })
    }
}

/// Stops the workers when it is dropped.
pub(crate) struct RunningSources<'a> {
    sources: &'a Sources,
    _tasks: JoinSet<()>,
}

impl Drop for RunningSources<'_> {
    fn drop(&mut self) {
        self.sources.workers.send_replace(None);
    }
}
