//! Starts the parts of a node in order.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use phalanx_actors::CommandModel;
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::runtime::publications::PublicationRegistry;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::views::ProjectionRegistry;
use phalanx_auth::Catalog;
use phalanx_auth::usage::Pools;
use phalanx_backup::switch::{Switch, SwitchDeps};
use phalanx_backup::{Backup, Store};
use phalanx_base::cluster_facts::ClusterFacts;
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::public_url::PublicUrl;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::telemetry::metrics;
use phalanx_base::timeline::Timeline;
use phalanx_cluster::clock::ClusterClock;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_doctor::Doctor;
use phalanx_erasure::ErasureDeps;
use phalanx_erasure::LeftoverSearch;
use phalanx_http::{Callers, HttpApp, HttpLimits};
use phalanx_inbox::Inboxes;
use phalanx_journal::Journal;
use phalanx_modules::{EngineOptions, Modules, ModulesDeps, ViewRunner};
use phalanx_net::handshake::PROTOCOL_MAX;
use phalanx_net::otlp;
use phalanx_net::rpc::peers::Peers;
use phalanx_outbox::{Sinks, SourceReaders};
use phalanx_projection::{NodeOptions, ProjectionDeps};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::NodeBuilder;
use super::application::RunningApplication;
use super::journal::open_journal;
use super::listener::bind;
use crate::client::Client;
use crate::node::access::Access;
use crate::node::care::scrub::Scrubber;
use crate::node::care::{ballast, clock_file, expired_keys, lease, reclaim, states};
use crate::node::core::{Core, CoreDeps};
use crate::node::members::other_clusters::NonMemberProbe;
use crate::node::members::{Members, founding};
use crate::node::process::clock::MachineClock;
use crate::node::read_side::ReadSideDeps;
use crate::node::read_side::config::StoreConfig;
use crate::node::read_side::runner::ReadSide;
use crate::node::shapes::ShapeCheck;
use crate::node::standby::{self, NodeHost, Prepared};
use crate::node::{Node, NodeError, format_gate, members, open_files, outbox, read_side};

impl NodeBuilder {
    /// Starts the node and returns once it listens. Shards elect their leaders soon after; `/readyz` reports
    /// when all have one. A new node that joins a cluster may first wait for a member to tell it the shard count.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub async fn start(self, mut settings: Settings) -> Result<Node, NodeError> {
        let facts = Self::inherit(self.samples, &mut settings).await?;
        Tasks::default().scope(self.launch(settings, facts)).await
    }

    /// Starts the node. Its background tasks are supervised by `Tasks::current()`.
    pub(super) async fn launch(
        self,
        settings: Settings,
        facts: ClusterFacts,
    ) -> Result<Node, NodeError> {
        let tasks = Tasks::current();
        let Self {
            types,
            projections,
            publications,
            application,
            engines,
            settings_warnings,
            deployer,
            ..
        } = self.checked(&settings, facts.has_samples)?;
        let mut sinks = Sinks::new(&settings.sinks)?;
        let sources = SourceReaders::new(&settings.sources)?;
        let endpoints = phalanx_outbox::endpoints::open(&settings.endpoints)?;
        let prometheus = metrics::install().map_err(NodeError::Metrics)?;
        metrics::describe_process(PROTOCOL_MAX);
        phalanx_net::metrics::replica_repairs().increment(0);
        let tracer = otlp::tracer(&settings)?;
        let routes = application.protected_prefixes();
        let access = Access::load(&settings, deployer)?;
        let inboxes = Inboxes::new(types.inboxes(), &settings.inboxes)?;
        let clock = start_clock(&settings, engines.is_development);
        let backup_store = Store::configured(&settings.backup)?;
        let journal = open_journal(&settings, Arc::clone(&clock) as _).await?;
        let (listener, http_address) = bind(settings.http.listen)?;
        let store = backup_store.as_ref();
        let prepared = Box::pin(standby::prepare(&settings, &journal, store)).await?;
        // `phalanx dev` may run with a policy on one day and without on the next.
        let may_serve = settings.auth.is_on() || settings.auth.open || engines.is_development;
        (prepared.timeline.facts()).begin(&settings.node.data_dir, facts, may_serve);
        let joining = Box::pin(Launch::join(
            &settings, types, journal, clock, store, prepared,
        ));
        let (members, probe, mut launch) = joining.await?;
        launch
            .core
            .model
            .revisions()
            .endpoints
            .get_or_init(|| endpoints);
        if let Some(tracer) = tracer {
            sinks.trace_with(&tracer);
            launch.core.router.trace_with(tracer);
        }
        let modules = launch.open_modules(engines, &projections, &publications);
        let modules = modules.await?;
        let journal = &launch.journal;
        let feed = read_side::feed(&launch.core, journal);
        let read_side = launch.start_views(&feed, &projections).await?;
        let outbox = outbox::start(
            &settings,
            &mut launch.core,
            journal,
            publications,
            sinks,
            sources,
            launch.timeline.clone(),
        );
        let services = launch.core.services();
        let backup = launch.start_backup(backup_store);
        launch.add_tasks(modules.start(
            Arc::clone(&read_side) as Arc<dyn ViewRunner>,
            Arc::clone(&feed),
        ));
        launch.start_unique_values();
        launch.start_erasure(&backup, &read_side, Arc::clone(&modules));
        let switch = launch.start_switch(&backup, &read_side, &modules, &access);
        let transport_tls = members.tls();
        launch.add_tasks(members.listen(services));
        let role = launch.timeline.role();
        (launch.shapes.record_first(&launch.core.router, &role)).await;
        let refusals = launch.start_checks(probe);
        launch.start_maintenance(prometheus.clone());

        let mut app = launch.http_app(prometheus, feed, &projections);
        let model = launch.core.model.clone();
        let catalog = move || {
            let views = current_views(&model, &projections);
            let types = model.current_types();
            Catalog::new(&types, &views, routes.clone())
        };
        let mut limits = HttpLimits::from(&settings.http);
        limits.max_connections = open_files::connections(&settings);
        let doctor = Doctor {
            settings: Box::new(settings.clone()),
            warnings: settings_warnings,
            answer_within: limits.answer_within(),
            router: launch.core.router.clone(),
            manager: Arc::clone(&launch.core.steward),
            queries: launch.core.queries.clone(),
            journal: launch.journal.clone(),
            clock: Arc::clone(&launch.clock),
            timeline: launch.timeline.clone(),
            differences: launch.core.model.state_differences().clone(),
            breakers: launch.core.breakers.clone(),
            views: read_side.handle().clone(),
            modules: Arc::clone(&modules),
            outbox: Arc::clone(&outbox),
            backup: Arc::clone(&backup),
            switch: Arc::clone(&switch),
            leftovers: LeftoverSearch::default(),
            authenticator: access.authenticator(),
            catalog: Box::new(catalog.clone()),
            transport_tls,
            http_tls: access.certificate(),
        };
        launch.add_tasks(access.start(&mut app.callers, catalog, launch.core.model.revisions()));
        let mut app = phalanx_http::App::new(app, limits).with_backup(Arc::clone(&backup));
        app.outbox = Some(Arc::clone(&outbox));
        app.views = read_side.handle().clone();
        app.describes_views = read_side::describes_views(&settings);
        app.modules = Some(modules);
        app.doctor = Some(doctor);
        app.switch = Some(switch);
        app.inboxes = inboxes;
        app.pools = Pools::new(&settings);
        // This call registers the metrics that count fresh reads; its result is not needed.
        app.served();
        let app = Arc::new(app);
        phalanx_http::connect_sources(&app);
        let client = Client::new(Arc::clone(&app), settings.app.clone());
        let route_timeout = Duration::from_millis(settings.http.route_timeout_ms);
        let task_grace = Duration::from_millis(settings.node.shutdown_grace_ms) / 2;
        let started = application.start(&app, &client, &launch.timeline, route_timeout, task_grace);
        let (application, failure) = match started {
            Ok(application) => (application, None),
            Err(failure) => (RunningApplication::default(), Some(failure)),
        };
        let mounts = application.mounts.clone();
        let (stop_http, stopping) = watch::channel(false);
        let serving = phalanx_http::serve_app(listener, app, mounts, stopped(stopping));
        let http = tasks.spawn("http", serving);
        log_listening(&settings, http_address);

        let node = Node {
            model: launch.core.model,
            router: launch.core.router,
            client,
            application,
            manager: launch.core.steward,
            peers: launch.peers,
            http_address,
            stop_http,
            http,
            background: launch.core.background,
            tasks,
            shards: launch.core.shards,
            groups: launch.core.groups,
            read_side,
            outbox,
            backup,
            journal: launch.journal,
            grace: Duration::from_millis(settings.node.shutdown_grace_ms),
            linger: Duration::from_millis(settings.http.shutdown_linger_ms),
            _shapes: launch.shapes,
            refusals,
        };
        let Some(failure) = failure else {
            return Ok(node);
        };
        // The application failed to start. The node is already running, because building the application's
        // routes needs it, so shut it down gracefully.
        let _secondary = Box::pin(node.shutdown()).await;
        Err(failure.into())
    }
}

/// A partly started node: `core` is running, and the other components are being added.
struct Launch<'a> {
    settings: &'a Settings,
    core: Core,
    peers: Arc<dyn Peers>,
    member_cache: Arc<MembershipCache>,
    timeline: Timeline,
    source_store: Option<Store>,
    shapes: Arc<ShapeCheck>,
    journal: Journal,
    clock: Arc<ClusterClock>,
}

impl<'a> Launch<'a> {
    /// Connects to the other members, checks that they are in the same cluster, and starts the core.
    async fn join(
        settings: &'a Settings,
        types: TypeRegistry,
        journal: Journal,
        clock: Arc<ClusterClock>,
        backup_store: Option<&Store>,
        prepared: Prepared,
    ) -> Result<(Members, NonMemberProbe, Self), NodeError> {
        let member_cache = Arc::new(members::member_cache(settings, &journal)?);
        let is_alone = members::is_alone(settings, &member_cache);
        let Prepared {
            timeline,
            source_store,
            may_be_standby,
        } = prepared;
        let has_own_shapes = is_alone && !may_be_standby;
        let shapes = ShapeCheck::begin(settings, types.shapes(), &journal, has_own_shapes)?;
        if !is_alone {
            lease::await_earlier_grants(settings).await;
        }
        let members = members::connect(settings, &journal, &member_cache, &timeline)?;
        let probe = NonMemberProbe::ask(settings, &journal, &member_cache, members.transport());
        let probe = probe.await?;
        read_side::check_copy(settings, &journal).await?;
        // Skip the check for an existing backup on a standby: its `backup.url` may hold its source's history.
        let backup_store = backup_store.filter(|_| !may_be_standby);
        let guard = founding::guard(settings, &journal, &member_cache, backup_store)?;
        let deps = CoreDeps {
            types,
            journal: journal.clone(),
            clock: Arc::clone(&clock) as _,
            peers: members.peers(),
            roster: Arc::clone(&member_cache),
            key_seed: rand::random(),
        };
        let peers = Arc::clone(&deps.peers);
        let core = Core::start_guarded(settings, deps, &clock, &timeline, guard).await?;
        let launch = Self {
            member_cache,
            settings,
            core,
            peers,
            timeline,
            source_store,
            shapes,
            journal,
            clock,
        };
        Ok((members, probe, launch))
    }

    /// Registers background tasks, which the node aborts when it stops.
    fn add_tasks(&mut self, tasks: impl IntoIterator<Item = JoinHandle<()>>) {
        self.core.background.extend(tasks);
    }

    fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.add_tasks([Tasks::current().spawn(name, task)]);
    }

    async fn open_modules(
        &self,
        engines: EngineOptions,
        projections: &ProjectionRegistry,
        publications: &PublicationRegistry,
    ) -> Result<Arc<Modules>, NodeError> {
        let deps = ModulesDeps {
            router: self.core.router.clone(),
            model: self.core.model.clone(),
            journal: self.journal.clone(),
            peers: Arc::clone(&self.peers),
            engines,
            projections: projections.clone(),
            publications: publications.clone(),
        };
        Ok(Modules::open(self.settings, deps).await?)
    }

    async fn start_views(
        &self,
        feed: &Arc<dyn Feed>,
        own: &ProjectionRegistry,
    ) -> Result<Arc<ReadSide>, NodeError> {
        let read_side = ReadSide::new(ReadSideDeps {
            config: StoreConfig {
                settings: self.settings.clone(),
            },
            journal: self.journal.clone(),
            node: NodeOptions {
                timeline: self.timeline.clone(),
                check_wait: Duration::from_millis(self.settings.projections.check_wait_ms),
                workers: self.settings.projections.workers,
                rebuild_buffer_bytes: self.settings.projections.fitted_rebuild_buffer_bytes(),
                max_group_rows: self.settings.projections.max_group_rows,
                engines: self.settings.modules.engine_count(),
                recorder: Some(Arc::new(read_side::recorder::Recorder(
                    self.core.router.clone(),
                ))),
                boundaries: self.journal.layout().boundaries().clone(),
                membership: Some(Arc::new(read_side::NodeMembership {
                    journal: self.journal.clone(),
                    shards: self.settings.cluster.shards,
                    members: Arc::clone(&self.member_cache),
                })),
                ..NodeOptions::default()
            },
            router: self.core.router.clone(),
            cluster_feed: self.core.feed.clone(),
            peers: Arc::clone(&self.peers),
            queries: self.core.queries.clone(),
            missing_shards: Arc::default(),
            projections: ProjectionDeps {
                feed: Arc::clone(feed),
                journal: Arc::new(self.journal.clone()),
                streams: read_side::streams(&self.core),
                clock: Arc::clone(&self.clock) as _,
            },
        });
        let views = current_views(&self.core.model, own);
        read_side.start(&views).await?;
        Ok(read_side)
    }

    fn start_backup(&mut self, store: Option<Store>) -> Arc<Backup> {
        let (backup, shippers) = Backup::start(
            self.settings,
            store,
            self.core.router.clone(),
            self.journal.unhidden_feed(),
            self.timeline.clone(),
        );
        self.add_tasks(shippers);
        backup
    }

    fn start_switch(
        &mut self,
        backup: &Arc<Backup>,
        read_side: &ReadSide,
        modules: &Arc<Modules>,
        access: &Access,
    ) -> Arc<Switch> {
        let host = NodeHost {
            router: self.core.router.clone(),
            model: self.core.model.clone(),
            views: read_side.handle().clone(),
            modules: Arc::clone(modules),
            facts: standby::facts(self.settings),
            authenticator: access.authenticator(),
        };
        let deps = SwitchDeps {
            router: self.core.router.clone(),
            manager: Arc::clone(&self.core.steward),
            journal: self.journal.clone(),
            backup: Arc::clone(backup),
            host: Arc::new(host),
            source_store: self.source_store.take(),
        };
        let (switch, tasks) = Switch::start(self.settings, deps);
        self.add_tasks(tasks);
        switch
    }

    fn start_unique_values(&mut self) {
        let (journal, timeline) = (self.journal.clone(), self.timeline.clone());
        let tasks =
            phalanx_cluster::unique::start(&self.core.router, &self.core.model, journal, timeline);
        self.add_tasks(tasks);
    }

    fn start_erasure(
        &mut self,
        backup: &Arc<Backup>,
        read_side: &Arc<ReadSide>,
        modules: Arc<Modules>,
    ) {
        let (journal, views) = (self.journal.clone(), read_side.handle().clone());
        self.core.start_replica_purge(self.settings, journal, views);
        let purge_logs = move |shard, position| modules.purge_logs(shard, position);
        let deps = ErasureDeps {
            purge_memory: Some(phalanx_erasure::PurgeMemory(Box::new(purge_logs))),
            router: self.core.router.clone(),
            manager: Arc::clone(&self.core.steward),
            journal: self.journal.clone(),
            clock: Arc::clone(&self.clock) as _,
            backup: Some(Arc::clone(backup)),
            views: Some(Arc::clone(read_side) as _),
        };
        self.add_tasks(phalanx_erasure::start(&self.settings.erasure, deps));
    }

    /// Starts the checks that can fail after startup, and returns a receiver for their failures.
    fn start_checks(&mut self, probe: NonMemberProbe) -> mpsc::UnboundedReceiver<NodeError> {
        let (refused, refusals) = mpsc::unbounded_channel();
        if self.core.router.has_peers() {
            let (refused, model) = (refused.clone(), self.core.model.clone());
            self.spawn("other-clusters", async move {
                let other = probe.watch().await;
                tracing::error!(%other, "found a different cluster; this node cannot serve aggregates");
                model.stop_admitting();
                let _unheard = refused.send(other.into());
            });
        }
        let check = Arc::clone(&self.shapes).run(self.core.router.clone(), self.timeline.clone());
        let journal = self.journal.clone();
        self.spawn("event-shapes", async move {
            match check.await {
                Ok(()) => format_gate::raise_to_base(&journal),
                Err(failure) => {
                    tracing::error!(%failure, "this node cannot serve aggregates");
                    let _unheard = refused.send(failure.into());
                }
            }
        });
        refusals
    }

    fn start_maintenance(&mut self, prometheus: PrometheusHandle) {
        let (settings, journal) = (self.settings, self.journal.clone());
        self.spawn("metrics", metrics::upkeep(prometheus));
        self.spawn("scrub", Scrubber::new(settings, journal.clone()).run());
        self.spawn(
            "state-sample",
            states::run(journal.clone(), self.core.model.clone()),
        );
        let retention = settings.journal.key_lifetime();
        self.spawn(
            "expired-keys",
            expired_keys::run(journal.clone(), retention),
        );
        if self.core.router.has_peers() {
            self.spawn("reclaim", reclaim::run(journal));
        }
        let data_dir = settings.node.data_dir.clone();
        let recording = clock_file::keep(data_dir.clone(), Arc::clone(&self.clock));
        self.spawn("clock-file", recording);
        let ballast = ballast::keep(data_dir, settings.journal.reserve_free_bytes);
        self.spawn("ballast", ballast);
    }

    fn http_app(
        &self,
        prometheus: PrometheusHandle,
        feed: Arc<dyn Feed>,
        projections: &ProjectionRegistry,
    ) -> HttpApp {
        let (settings, core) = (self.settings, &self.core);
        let mut app = HttpApp::new(core.router.clone(), Arc::clone(&core.steward), prometheus);
        if read_side::describes_views(settings) {
            app.definitions = projections.iter().cloned().collect();
        }
        let streams = settings.node.has(Role::Query) || settings.node.has(Role::Gateway);
        app.queries = Some(core.queries.clone());
        app.feed = streams.then_some(feed);
        app.roles = settings.node.roles.iter().copied().collect();
        app.callers = Callers::from(settings);
        // Parsing cannot fail: the URL was validated when the settings were loaded.
        app.public_url = PublicUrl::parse(&settings.http.public_url).unwrap_or_default();
        app.max_wait = Duration::from_millis(settings.projections.max_wait_ms);
        app
    }
}

fn start_clock(settings: &Settings, is_development: bool) -> Arc<ClusterClock> {
    if is_development {
        return ClusterClock::trusting_wall_clock(Arc::new(MachineClock::new()));
    }
    let clock = ClusterClock::new(Arc::new(MachineClock::new()));
    if let Some((time, skew)) = clock_file::read(&settings.node.data_dir) {
        clock.resume(time, skew);
    }
    clock
}

/// The compiled-in views plus the active modules' views.
fn current_views(model: &CommandModel, own: &ProjectionRegistry) -> ProjectionRegistry {
    let deployed = model.revisions().current();
    deployed.as_ref().map_or(own, |it| &it.projections).clone()
}

fn log_listening(settings: &Settings, http_address: SocketAddr) {
    let scheme = if settings.http.tls.is_on() {
        "https"
    } else {
        "http"
    };
    tracing::info!(
        node = settings.node.id,
        shards = settings.cluster.shards,
        data_dir = %settings.node.data_dir.display(),
        "listening on {scheme}://{http_address}, with API documentation at {scheme}://{http_address}/docs"
    );
}

/// Returns when the HTTP server should stop.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    // An error means that the `Node`, which holds the sender, was dropped. The server should stop in that case too.
    let _stopped = stopping.wait_for(|stop| *stop).await;
}
