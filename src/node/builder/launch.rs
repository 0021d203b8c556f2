//! Starts the parts of a node in order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::projection::ProjectionRegistry;
use phalanx_actors::replay::ports::{Clock, SystemClock};
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_auth::Catalog;
use phalanx_auth::usage::Pools;
use phalanx_backup::{Backup, Store};
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::public_url::PublicUrl;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::telemetry::metrics;
use phalanx_erasure::ErasureDeps;
use phalanx_http::{Callers, HttpApp, HttpLimits, Inboxes};
use phalanx_journal::{Identity, Journal, JournalOptions, OpenError, Storage};
use phalanx_modules::{Modules, ModulesDeps, ViewRunner};
use phalanx_net::handshake::PROTOCOL_MAX;
use phalanx_net::otlp;
use phalanx_outbox::Sinks;
use phalanx_projection::ProjectionDeps;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};

use super::NodeBuilder;
use super::application::RunningApplication;
use crate::client::Client;
use crate::node::access::Access;
use crate::node::care::scrub::Scrubber;
use crate::node::care::{ballast, reclaim, restart};
use crate::node::core::{Core, CoreDeps};
use crate::node::members::founding;
use crate::node::members::other_clusters::{self, Outsiders};
use crate::node::read_side::runner::{ReadSide, ReadSideDeps};
use crate::node::shapes::ShapeCheck;
use crate::node::{Node, NodeError, NodeFailure, members, open_files, outbox, read_side};

impl NodeBuilder {
    /// Starts the node and returns once it listens. Shards elect their leaders soon after; `/readyz` reports
    /// when all have one.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub async fn start(self, settings: Settings) -> Result<Node, NodeError> {
        Ok(Tasks::default().scope(self.launch(settings)).await?)
    }

    /// Starts the node under the current supervisor.
    pub(super) async fn launch(self, settings: Settings) -> Result<Node, NodeFailure> {
        let tasks = Tasks::current();
        let Self {
            types,
            projections,
            publications,
            inboxes,
            application,
            extra,
            engines,
            ..
        } = self.checked()?;
        extra.validate()?;
        application.check_exposure(&settings)?;
        application.configure_calls(&extra.app)?;
        let mut sinks = Sinks::new(&settings.sinks)?;
        let prometheus = metrics::install().map_err(NodeError::Metrics)?;
        metrics::describe_process(PROTOCOL_MAX);
        phalanx_net::metrics::describe_replica_repairs();
        let tracer = otlp::tracer(&settings)?;
        let routes = application.protected_prefixes();
        let access = Access::load(&settings)?;
        let (declared_inboxes, inboxes) =
            (inboxes.clone(), Inboxes::new(&inboxes, &extra.inboxes)?);
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let backup_store = Store::configured(&settings.backup)?;
        let journal = open_journal(&settings, Arc::clone(&clock)).await?;
        let (listener, http_address) = bind(settings.http.listen)?;
        let member_cache = Arc::new(members::member_cache(&settings, &journal)?);
        let is_alone = members::is_alone(&settings, &member_cache);
        let shapes = ShapeCheck::begin(&settings, types.shapes(), &journal, is_alone)?;
        let timeline = members::timeline(&settings, &journal)?;
        let members = members::connect(&settings, &journal, &member_cache, &timeline)?;
        let outsiders = Outsiders::ask(&settings, &journal, &member_cache, members.transport());
        let outsiders = outsiders.await?;
        read_side::check_copy(&settings, &journal).await?;
        let guard = founding::guard(&settings, &journal, &member_cache, backup_store.as_ref());
        let guard = guard.map_err(NodeError::Journal)?;
        let deps = CoreDeps {
            types,
            journal: journal.clone(),
            clock: Arc::clone(&clock),
            peers: members.peers(),
            roster: member_cache,
            key_seed: rand::random(),
        };
        let peers = Arc::clone(&deps.peers);
        let mut core = Core::start_guarded(&settings, &extra, deps, guard).await?;
        if let Some(tracer) = tracer {
            sinks.trace_with(&tracer);
            core.router.trace_with(tracer);
        }
        let deps = ModulesDeps {
            router: core.router.clone(),
            model: core.model.clone(),
            journal: journal.clone(),
            peers: Arc::clone(&peers),
            engines,
            projections: projections.clone(),
            publications: publications.clone(),
        };
        let modules = Modules::open(&settings, &extra.modules, deps).await?;
        let feed = read_side::feed(&core, &journal);
        let read_side = ReadSide::new(ReadSideDeps {
            settings: settings.clone(),
            journal: journal.clone(),
            timeline: timeline.clone(),
            router: core.router.clone(),
            cluster_feed: core.feed.clone(),
            projections: ProjectionDeps {
                feed: Arc::clone(&feed),
                journal: Arc::new(journal.clone()),
                streams: read_side::streams(&core),
                clock: Arc::clone(&clock),
            },
        });
        let started = read_side
            .start(current_views(&core.model, &projections))
            .await;
        started.map_err(NodeError::from)?;
        let outbox = outbox::start(&settings, &mut core, &journal, publications, sinks);
        let services = core.services();
        let mut background = core.background;
        let (router, local) = (core.router.clone(), journal.unhidden_feed());
        let format = journal.shared_format_version();
        let (backup, shippers) = Backup::start(
            &settings,
            backup_store,
            router,
            local,
            timeline,
            format,
            extra.erasure.bytes_per_second,
        );
        background.extend(shippers);
        background.extend(modules.start(Arc::clone(&read_side) as Arc<dyn ViewRunner>));
        let deps = ErasureDeps {
            router: core.router.clone(),
            manager: Arc::clone(&core.steward),
            journal: journal.clone(),
            clock,
            backup: Some(Arc::clone(&backup)),
            unused_views: Some(read_side::unused_files(&settings)),
            views: read_side.handle().clone(),
        };
        background.extend(phalanx_erasure::start(&extra.erasure, deps));
        background.extend(members.listen(services));
        let (refused, refusals) = mpsc::unbounded_channel();
        if core.router.has_peers() {
            let (refused, model) = (refused.clone(), core.model.clone());
            background.push(tasks.spawn("other-clusters", async move {
                let other = outsiders.watch().await;
                tracing::error!(%other, "this node serves no aggregate");
                model.stop_admitting();
                let _unheard = refused.send(other.into());
            }));
        }
        let check =
            Arc::clone(&shapes).run(core.router.clone(), journal.clone(), Arc::clone(&peers));
        background.push(tasks.spawn("event-shapes", async move {
            if let Err(failure) = check.await {
                tracing::error!(%failure, "this node serves no aggregate");
                let _unheard = refused.send(failure.into());
            }
        }));
        background.push(tasks.spawn("metrics", metrics::upkeep(prometheus.clone())));
        background.push(tasks.spawn("scrub", Scrubber::new(&settings, journal.clone()).run()));
        if core.router.has_peers() {
            background.push(tasks.spawn("reclaim", reclaim::run(journal.clone())));
        }
        background.push(tasks.spawn(
            "ballast",
            ballast::keep(
                settings.node.data_dir.clone(),
                settings.journal.reserve_free_bytes,
            ),
        ));
        let streams = settings.node.has(Role::Query) || settings.node.has(Role::Gateway);
        let (stop_http, stopping) = watch::channel(false);
        let mut app = HttpApp::new(core.router.clone(), Arc::clone(&core.steward), prometheus);
        let describes_views = read_side::describes_views(&settings);
        app.definitions = projections
            .iter()
            .filter(|_| describes_views)
            .cloned()
            .collect();
        app.queries = Some(core.queries.clone());
        app.feed = streams.then_some(feed);
        tell(&mut app, &settings);
        let model = core.model.clone();
        let catalog = move || {
            let views = current_views(&model, &projections);
            Catalog::new(model.types(), views, &declared_inboxes, routes.clone())
        };
        background.extend(access.start(&mut app.callers, catalog));
        let mut limits = HttpLimits::from(&settings.http);
        limits.max_connections = open_files::connections(&settings);
        let scheme = if settings.http.tls.is_on() {
            "https"
        } else {
            "http"
        };
        let mut app = phalanx_http::App::new(app, limits).with_backup(Arc::clone(&backup));
        app.outbox = Some(Arc::clone(&outbox));
        app.views = read_side.handle().clone();
        app.describes_views = describes_views;
        app.modules = Some(modules);
        app.inboxes = inboxes;
        app.pools = Pools::new(&settings);
        // It registers the counters of fresh reads.
        app.served();
        let app = Arc::new(app);
        let client = Client::new(Arc::clone(&app), extra.app.clone());
        let route_timeout = Duration::from_millis(extra.http.route_timeout_ms);
        let (application, failure) = match application.start(&app, &client, route_timeout) {
            Ok(application) => (application, None),
            Err(failure) => (RunningApplication::default(), Some(failure)),
        };
        let mounts = application.mounts.clone();
        let serving = phalanx_http::serve_app(listener, app, mounts, stopped(stopping));
        let http = tasks.spawn("http", serving);
        tracing::info!(
            node = settings.node.id,
            shards = settings.cluster.shards,
            data_dir = %settings.node.data_dir.display(),
            "listening on {scheme}://{http_address}, its documentation is at {scheme}://{http_address}/docs"
        );
        let node = Node {
            model: core.model,
            router: core.router,
            client,
            application,
            manager: core.steward,
            peers,
            http_address,
            stop_http,
            http,
            background,
            tasks,
            shards: core.shards,
            groups: core.groups,
            read_side,
            outbox,
            backup,
            journal,
            grace: Duration::from_millis(settings.node.shutdown_grace_ms),
            linger: Duration::from_millis(settings.http.shutdown_linger_ms),
            _shapes: shapes,
            refusals,
        };
        let Some(failure) = failure else {
            return Ok(node);
        };
        // The factories needed a running node, so it is stopped in order.
        let _secondary = Box::pin(node.stop()).await;
        Err(failure.into())
    }
}

/// The program's views, with those of the active modules.
fn current_views<'a>(
    model: &'a CommandModel,
    own: &'a ProjectionRegistry,
) -> &'a ProjectionRegistry {
    (model.revisions().current()).map_or(own, |revision| &revision.projections)
}

/// What the interface needs to know of the settings.
fn tell(app: &mut HttpApp, settings: &Settings) {
    app.roles = settings.node.roles.iter().copied().collect();
    app.callers = Callers::from(&settings.http);
    // Loaded settings have a usable one, or none.
    app.public_url = PublicUrl::parse(&settings.http.public_url).unwrap_or_default();
    app.max_wait = Duration::from_millis(settings.projections.max_wait_ms);
}

/// Where clients connect.
fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), NodeError> {
    let listener = listen(address).map_err(|source| NodeError::Listen { address, source })?;
    let address = listener.local_addr().map_err(NodeError::Runtime)?;
    Ok((listener, address))
}

/// Returns when the interface is to stop.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    // An error means that the node is gone, which is a reason to stop as well.
    let _stopped = stopping.wait_for(|stop| *stop).await;
}

/// Connections that the system may hold until they are accepted. A shorter line drops the first
/// packet of a burst, which then comes again a second later; the system caps it
/// (`net.core.somaxconn`).
const LISTEN_BACKLOG: u32 = 4096;

pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // A restart need not wait for the connections of the process before it to be forgotten.
    #[cfg(unix)]
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// How the journal of a node with these settings is opened.
pub(crate) fn journal_options(settings: &Settings) -> JournalOptions {
    let identity = Identity {
        cluster_name: settings.cluster.name.clone(),
        node_id: settings.node.id,
        shards: settings.cluster.shards,
    };
    let journal = &settings.journal;
    JournalOptions {
        reserve_free_bytes: journal.reserve_free_bytes,
        write_buffer_bytes: journal.write_buffer_bytes,
        index_write_buffer_bytes: journal.index_write_buffer_bytes,
        block_cache_bytes: journal.block_cache_bytes,
        log_cache_bytes_per_shard: journal.log_cache_bytes_per_shard,
        idempotency_retention: Duration::from_secs(journal.idempotency_retention_s),
        waits_for_clocks: true,
        max_open_files: journal.max_open_files,
        is_replicated: members::is_replicated(settings),
        fatal: restart::fatal_hook(settings.node.data_dir.clone()),
        ..JournalOptions::new(settings.node.data_dir.clone(), identity)
    }
}

async fn open_journal(settings: &Settings, clock: Arc<dyn Clock>) -> Result<Journal, NodeError> {
    ballast::release_if_needed(&settings.node.data_dir);
    let options = journal_options(settings);
    let settings = settings.clone();
    let open = move || {
        let journal = Journal::open(&options, Storage::RocksDb, Arc::clone(&clock))?;
        if !other_clusters::may_start_over(&settings, &journal) {
            return Ok(journal);
        }
        tracing::info!("this node has stored nothing while alone, and starts over with its peers");
        // Their offsets may have passed the record of the event shapes.
        read_side::remove_files(&options.data_dir).map_err(|source| OpenError::Io {
            path: options.data_dir.clone(),
            source: Arc::new(source),
        })?;
        journal.start_over(&options)?;
        Journal::open(&options, Storage::RocksDb, clock)
    };
    let tasks = Tasks::current();
    let open = move || tasks.run("journal-open", || Journal::on_blocking_thread(open));
    let opened = tokio::task::spawn_blocking(open).await;
    match opened {
        Ok(result) => Ok(result?),
        Err(error) => Err(NodeError::Runtime(std::io::Error::other(error))),
    }
}
