//! Keeps this node at the newest module revision. When the node becomes a shard's leader, also reads that shard's
//! marker: the oldest revision with which it may decide commands.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::{FutureExt as _, join, join_all};
use phalanx_actors::CommandModel;
use phalanx_actors::format::modules::{self, ModuleLog};
use phalanx_actors::modules::{Revision, Revisions};
use phalanx_actors::replay::fold::{self, Bound};
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::publications::PublicationRegistry;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::views::ProjectionRegistry;
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_base::util::{Backoff, blocking};
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{ServiceCall as _, internal};
use phalanx_journal::Journal;
use phalanx_net::rpc::peers::Peers;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::directory::{Directory, Stored};
use super::error::LoadError;
use super::index::{Index, Texts};
use super::loader::{EngineOptions, Installed, Loader};
use super::log::{self, REQUEST_TIMEOUT};
use super::service::Request;
use super::{Candidate, Checks, Modules, Section, ViewRunner};

phalanx_actors::declare_metrics! {
    /// The revision number of the modules that this node serves. Each deployment raises it on all members. Absent until
    /// the first deployment.
    fn served_revision() -> Gauge = "phalanx_modules_revision";
}

/// How often a member polls for new revisions. Deployments notify connected members immediately.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// The timeout for checking whether this node has missed a deployment. The check runs when a request names something
/// that this node does not know, such as an aggregate type.
const HEAD_READ_TIMEOUT: Duration = Duration::from_secs(2);

/// How long old requests may keep arriving from socket buffers after this node resumes from a stall.
const BACKLOG_TIME: Duration = Duration::from_millis(500);

/// The dependencies of [`Modules`].
#[derive(Debug)]
pub struct ModulesDeps {
    pub router: Router,
    pub model: CommandModel,
    pub journal: Journal,
    pub peers: Arc<dyn Peers>,
    pub engines: EngineOptions,
    /// The views compiled into the binary.
    pub projections: ProjectionRegistry,
    pub publications: PublicationRegistry,
}

impl Modules {
    /// Loads and activates the modules stored in the data directory. Call this before anything reads events.
    pub async fn open(settings: &Settings, deps: ModulesDeps) -> Result<Arc<Self>, LoadError> {
        let ModulesDeps {
            router,
            model,
            journal,
            peers,
            engines,
            projections,
            publications,
        } = deps;
        let own = &settings.modules;
        let loader = Loader::new(own, engines);
        super::logs::serve(&router, &loader.logs);
        model.follow_revisions(projections, publications, loader.engine_count);
        let sections = Section::all_in(settings);
        let listings = || sections.iter().map(|it| it.listing.clone()).collect();
        model.revisions().listings.get_or_init(listings);
        let (data_dir, shards) = (settings.node.data_dir.clone(), settings.cluster.shards);
        let directory = Directory::new(&data_dir);
        let mut installed = Installed::default();
        let read = {
            let journal = journal.clone();
            move || {
                Journal::on_blocking_thread(|| Stored::in_directory(&data_dir, &journal, shards))
            }
        };
        if let Some(Stored { head, texts }) = blocking::run(read).await {
            installed = loader.load(&head.text, &texts, &installed)?;
            // Ignore snapshots written by earlier module code. The background check after a deployment
            // overwrites them, but without an fsync, so a crash can bring the old snapshots back.
            installed.ignore_earlier_snapshots();
            let revision = match loader.assemble_with_formers(&installed, model.revisions()) {
                Err(LoadError::Conflicts(conflicts)) => return Err(LoadError::Build(conflicts)),
                assembled => assembled?,
            };
            install(model.revisions(), revision);
        }
        let is_loopback = settings.http.listen.ip().to_canonical().is_loopback();
        let modules = Arc::new(Self {
            router,
            model,
            journal,
            peers,
            directory,
            loader,
            installed: watch::Sender::new(Arc::new(installed)),
            installed_at: watch::Sender::new(Instant::now()),
            refresh: tokio::sync::Notify::new(),
            deploying: tokio::sync::Mutex::default(),
            missed: parking_lot::Mutex::default(),
            checks: Checks::default(),
            trial: parking_lot::Mutex::default(),
            verify_sample: own.verify_sample,
            sections,
            may_lead: settings.node.roles.contains(&Role::Command),
            allows_deployments: own
                .allow_deploy
                .unwrap_or(settings.auth.is_on() || is_loopback),
            max_source_bytes: own
                .max_source_bytes
                .min(settings.transport.max_message_bytes / 2),
        });
        let service: Weak<Self> = Arc::downgrade(&modules);
        modules.router.serve_leader_calls(Request::SERVICE, service);
        Ok(modules)
    }

    /// Spawns the tasks that read shard markers, check past deployments and install new revisions. They run until they
    /// are aborted.
    pub fn start(
        self: &Arc<Self>,
        views: Arc<dyn ViewRunner>,
        feed: Arc<dyn Feed>,
    ) -> [JoinHandle<()>; 3] {
        let (tasks, this) = (Tasks::current(), Arc::clone(self));
        let markers = async move {
            let read = |term| Box::pin(this.read_marker(term));
            let shards = (0..this.router.shards())
                .map(|shard| this.router.while_leading_in_any_phase(shard, read));
            join_all(shards).map(drop).await;
        };
        let this = Arc::clone(self);
        let checks = async move {
            let background = Box::pin(Arc::clone(&this).run_checks(feed));
            join(background, this.run_cross_checks()).await;
        };
        [
            tasks.spawn("module-markers", markers),
            tasks.spawn("module-checks", checks),
            tasks.spawn("modules", Arc::clone(self).follow(views)),
        ]
    }

    async fn read_marker(&self, term: Leadership) {
        // Ignore snapshots written by earlier module code. The previous leader may have replaced them when it checked
        // the deployment, but only on its own node.
        self.installed().ignore_earlier_snapshots();
        if term.phase().is_standby() || term.phase().promotion().is_some() {
            // A standby may restore a shard's minimum module revision before it restores the deployment
            // itself. Restoring the deployment restarts the `ShardTerm`, which runs this function again. Check
            // for a new revision now, because a node without peers never polls for one.
            self.refresh.notify_one();
        }
        let read = async || {
            let stream =
                modules::marker_stream(term.shard(), self.router.shards()).map_err(internal)?;
            term.released_indexed().await?;
            let loaded =
                fold::load::<ModuleLog>(&self.journal, term.shard(), &stream, Bound::NEWEST).await;
            Ok::<_, Failure>(loaded.map_err(internal)?.0.state.revision)
        };
        let mut backoff = BACKOFF;
        loop {
            match read().await {
                Ok(revision) => return term.require_revision(revision),
                Err(failure) => {
                    phalanx_base::debug!(%failure, "failed to read the minimum module revision that a shard requires")
                }
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }

    /// Installs each new revision. A running node installs revisions only in this task, so that a dropped request
    /// cannot cancel an installation halfway.
    async fn follow(self: Arc<Self>, views: Arc<dyn ViewRunner>) {
        let (revisions, throttle) = (self.model.revisions(), LogThrottle::default());
        let (mut rounds, mut backoff) = (AlignedInterval::every(POLL_INTERVAL), BACKOFF);
        self.save(self.installed()).await;
        loop {
            let in_doubt = revisions.types_in_doubt();
            if let Err(error) = Box::pin(self.catch_up(&*views)).await {
                match error {
                    LoadError::Request(_) => phalanx_base::debug!(%error, "trying again"),
                    _ if throttle.should_log(&error.to_string()) => {
                        phalanx_base::error!(%error, "this node cannot serve the cluster's modules")
                    }
                    _ => {}
                }
                tokio::time::sleep(backoff.next()).await;
                continue;
            }
            revisions.settle(in_doubt);
            backoff = BACKOFF;
            tokio::select! {
                () = revisions.fell_behind() => {}
                () = self.refresh.notified() => {}
                _ = rounds.next(), if self.router.has_peers() => {}
            }
        }
    }

    async fn catch_up(&self, views: &dyn ViewRunner) -> Result<(), LoadError> {
        let revisions = self.model.revisions();
        if let Some(current) = revisions.current() {
            views.start(&current.projections).await?;
        }
        let before = self.installed();
        let (sequence, head) = log::read_head(&self.router, REQUEST_TIMEOUT).await?;
        if head.revision < before.index.revision {
            phalanx_base::warn!(
                "the Raft log has lost the newest modules, probably in a recovery; restoring them from this node's copy"
            );
            log::write_texts(&self.router, &before.texts).await?;
            log::write_head(
                &self.router,
                sequence,
                before.index.revision,
                &before.sha256,
            )
            .await?;
            return Ok(());
        }
        if revisions.has(head.revision) {
            return self.ignore_earlier_snapshots_if_checked(&before).await;
        }
        let next = Arc::new(self.loader.load(
            &head.text,
            &self.fetch(&head.text, &before).await?,
            &before,
        )?);
        self.ignore_earlier_snapshots_if_checked(&next).await?;
        let revision = self.loader.assemble_with_formers(&next, revisions)?;
        let projections = revision.projections.clone();
        // Save the new modules before installing them. Otherwise a restarted node could load older code than the code
        // that wrote its events.
        self.save(Arc::clone(&next)).await;
        views.withdraw(&projections).await;
        install(revisions, revision);
        let started = views.start(&projections).await;
        phalanx_base::info!(revision = head.revision, "modules are activated");
        self.installed_at.send_replace(Instant::now());
        if head.revision > before.index.revision + 1 {
            *self.missed.lock() = Some((Instant::now(), before.index.revision));
        }
        self.installed.send_replace(next);
        Ok(started?)
    }

    /// Stops using snapshots written by earlier module code, once the background check of a deployment has finished.
    /// From then on, every state must match the new code. A follower may still have old snapshots, because the check
    /// does not wait for followers.
    async fn ignore_earlier_snapshots_if_checked(
        &self,
        modules: &Installed,
    ) -> Result<(), LoadError> {
        if modules.uses_earlier_snapshots() && self.has_checked(modules).await? {
            modules.ignore_earlier_snapshots();
        }
        Ok(())
    }

    /// Fetches the index with this hash, and the sources and manifests that `before` lacks.
    pub(super) async fn fetch(&self, index: &str, before: &Installed) -> Result<Texts, LoadError> {
        let text = log::read_text(&self.router, index).await?;
        let parsed: Index = serde_json::from_str(&text)?;
        let mut texts = Texts::from([(index.to_owned(), text)]);
        for hash in parsed.active_texts() {
            if !before.texts.contains_key(hash) {
                texts.insert(hash.clone(), log::read_text(&self.router, hash).await?);
            }
        }
        for hash in parsed.former_texts() {
            if before.any_text(hash).is_none() && !texts.contains_key(hash) {
                match log::read_text(&self.router, hash).await {
                    Err(LoadError::Missing(_)) => {}
                    text => texts.extend([(hash.clone(), text?)]),
                }
            }
        }
        Ok(texts)
    }

    /// Writes this node's copy of the modules to the data directory. Errors such as a full disk are only logged,
    /// because the modules are also in the Raft log.
    async fn save(&self, installed: Arc<Installed>) {
        let directory = self.directory.clone();
        if installed.index.revision > 0
            && let Err(error) = blocking::run(move || directory.write(&installed)).await
        {
            phalanx_base::warn!(%error, "failed to write this node's copy of the modules");
        }
    }

    pub fn installed(&self) -> Arc<Installed> {
        Arc::clone(&self.installed.borrow())
    }

    /// Returns the oldest revision that may have been active when a newly arrived request was sent.
    pub(super) fn revision_at_arrival(&self) -> u64 {
        let installed = self.installed().index.revision;
        let stalled = self
            .missed
            .lock()
            .filter(|(at, _)| at.elapsed() < BACKLOG_TIME);
        stalled.map_or(installed, |(_, revision)| revision)
    }

    /// Waits until this node serves at least `revision`, which must exist.
    pub(super) async fn wait_for_revision(
        &self,
        revision: u64,
        within: Duration,
    ) -> Result<Arc<Installed>, Failure> {
        if !self.model.revisions().has(revision) {
            self.refresh.notify_one();
        }
        let mut installed = self.installed.subscribe();
        let reached = installed.wait_for(|it| it.index.revision >= revision);
        match tokio::time::timeout(within, reached).await {
            Ok(Ok(installed)) => Ok(Arc::clone(&installed)),
            _ => {
                let node = self.router.node_id();
                let detail = format!(
                    "node {node} has not loaded revision {revision} of the modules; see its log for the cause"
                );
                Err(Failure::new(FailureKind::NotReady, detail))
            }
        }
    }

    /// Waits until this node has installed every acknowledged deployment, and returns the modules.
    pub async fn newest(&self, within: Duration) -> Result<Arc<Installed>, Failure> {
        let (_, head) = log::read_head(&self.router, within).await?;
        self.wait_for_revision(head.revision, within).await
    }

    /// Whether this node may have been missing a deployment at time `since`. Reads the newest revision number from the
    /// cluster, because a member that has just reconnected can take up to a second to learn of it.
    pub async fn may_be_behind(&self, since: Instant) -> bool {
        let revisions = self.model.revisions();
        if self.router.has_peers() {
            match log::read_head(&self.router, HEAD_READ_TIMEOUT).await {
                Ok((_, head)) if revisions.has(head.revision) => {}
                _ => return true,
            }
        }
        revisions.newest_known().max(revisions.number()) > self.installed().index.revision
            || *self.installed_at.borrow() > since
    }

    /// The source of a version; `None` if there is no such version.
    pub async fn source(&self, name: &str, version: u64) -> Result<Option<Arc<str>>, Failure> {
        let installed = self.newest(REQUEST_TIMEOUT).await?;
        match self
            .find_version(&installed, name, &Candidate::Version(version))
            .await?
        {
            Some((_, version)) => Ok(Some(self.text(&installed, &version.sha256).await?)),
            None => Ok(None),
        }
    }

    pub(super) async fn text(
        &self,
        installed: &Installed,
        hash: &str,
    ) -> Result<Arc<str>, LoadError> {
        match installed.texts.get(hash) {
            Some(text) => Ok(Arc::clone(text)),
            None => log::read_text(&self.router, hash).await,
        }
    }
}

fn install(revisions: &Revisions, revision: Revision) {
    served_revision().set(revision.number as f64);
    revisions.install(revision);
}
