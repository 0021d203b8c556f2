//! Builds a node from settings and aggregate types.

pub(super) mod application;
pub(super) mod task;

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use phalanx_actors::Aggregate;
use phalanx_actors::effects::{Attempt, Call, CallError, Effects};
use phalanx_actors::inbox::Inbox;
use phalanx_actors::projection::{Projection, ProjectionError, ProjectionRegistry};
use phalanx_actors::publication::Publication;
use phalanx_actors::replay::ports::{Clock, SystemClock};
use phalanx_actors::runtime::inboxes::{InboxError, InboxRegistry};
use phalanx_actors::runtime::publications::{PublicationError, PublicationRegistry};
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::runtime::types::{
    CallSetupError, RegistrationError, TransactionSetupError, TypeRegistry,
};
use phalanx_actors::transaction::Transaction;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};

use self::application::{Application, RunningApplication};
use super::access::Access;
use super::care::scrub::Scrubber;
use super::care::{ballast, reclaim, restart};
use super::core::{Core, CoreDeps};
use super::members::founding;
use super::members::other_clusters::{self, Outsiders};
use super::process::notify::{Newcomer, Notifier};
use super::process::prerequisites;
use super::process::reload::SettingsFile;
use super::process::signals::Signals;
use super::shapes::ShapeCheck;
use super::{Node, NodeError, NodeFailure, hidden_types, members, open_files, outbox, read_side};
use crate::auth::Catalog;
use crate::auth::usage::Pools;
use crate::backup::{Backup, Store};
use crate::client::Client;
use crate::cluster::effects::calls;
use crate::domain::inboxes::PaymentInbox;
use crate::domain::move_money::MoveMoney;
use crate::domain::publications::{Payments, Shipping};
use crate::domain::views::{
    AccountTotals, Accounts, Customers, MaintenanceJobs, Orders, Prescriptions, StandingOrders,
    Transfers,
};
use crate::domain::{Account, Customer, Order, Prescription, StandingOrder, Transfer, WorkshopDay};
use crate::http::{self, Callers, HttpApp, HttpLimits, Inboxes};
use crate::journal::{Identity, Journal, JournalOptions, OpenError, Storage};
use crate::net::handshake::PROTOCOL_MAX;
use crate::net::otlp;
use crate::outbox::Sinks;
use crate::projection::ProjectionDeps;
use crate::settings::values::public_url::PublicUrl;
use crate::settings::values::roles::Role;
use crate::settings::{ExtraSettings, Settings};
use crate::telemetry::metrics;

/// The exit code after a background task has panicked: the one that Rust gives a panic of the main thread.
const EXIT_PANICKED: u8 = 101;
/// How much longer than the grace period a stop may take after a panic. It may wait for the dead task.
const PANIC_STOP_MARGIN: Duration = Duration::from_secs(5);

/// How a node ended that was asked to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stopped {
    /// Everything is answered and on disk.
    InOrder,
    /// It was asked twice, or could not stop in order after a panic.
    AtOnce,
    /// In order and unasked, because its index must be rebuilt.
    ToRestart,
}

/// Collects a node's aggregate types, transactions, reactors, projections, publications and inboxes.
#[derive(Debug, Default)]
pub struct NodeBuilder {
    types: TypeRegistry,
    refused: Option<RegistrationError>,
    refused_call: Option<CallSetupError>,
    refused_transaction: Option<TransactionSetupError>,
    projections: ProjectionRegistry,
    refused_projection: Option<ProjectionError>,
    publications: PublicationRegistry,
    refused_publication: Option<PublicationError>,
    pub(crate) inboxes: InboxRegistry,
    refused_inbox: Option<InboxError>,
    validates_commands: bool,
    pub(crate) application: Application,
    pub(crate) extra: ExtraSettings,
    settings_file: Option<Box<SettingsFile>>,
}

impl NodeBuilder {
    /// Adds an aggregate type.
    #[must_use]
    pub fn aggregate<A: Aggregate>(mut self) -> Self {
        // The type's counters bind to whatever recorder there is now. A failure is reported when the
        // node starts.
        let _reported_later = metrics::install();
        if let Err(error) = self.types.register::<A>() {
            self.refused.get_or_insert(error);
        }
        self
    }

    /// Adds a transaction, which is then served at `POST /v1/transactions/NAME`. The types of its participants
    /// must be added too, before or after.
    #[must_use]
    pub fn transaction<T: Transaction>(mut self) -> Self {
        if let Err(error) = self.types.register_transaction::<T>() {
            self.refused_transaction.get_or_insert(error);
        }
        self
    }

    /// Adds effects to the events of `A` without changing `A`. `hook` is called like [`Aggregate::effects`],
    /// for newly decided events only. `name` is the namespace of its timers.
    #[must_use]
    pub fn reactor<A: Aggregate>(
        mut self,
        name: &'static str,
        hook: impl Fn(&A::State, &A::Event, &mut Effects<'_, A>) + Send + Sync + 'static,
    ) -> Self {
        self.types.add_reactor::<A>(name, hook);
        self
    }

    /// Adds the handler that runs for each [`Effects::call`] with a `C`, on the leader of the caller's shard.
    ///
    /// It runs at least once, so pass [`Attempt::key`] to the provider. An error other than
    /// [`CallError::rejected`], a timeout and a panic are retried. `[calls.NAME]` sets its limits.
    #[must_use]
    pub fn call<C, F>(mut self, handler: impl Fn(C, Attempt) -> F + Send + Sync + 'static) -> Self
    where
        C: Call,
        F: Future<Output = Result<C::Output, CallError>> + Send + 'static,
    {
        if let Err(error) = self.types.register_call::<C, F>(handler) {
            self.refused_call.get_or_insert(error);
        }
        self
    }

    /// Checks the handlers of calls, and that each section of `extra.calls` has one.
    pub(crate) fn check_calls(&self, extra: &ExtraSettings) -> Result<(), CallSetupError> {
        match &self.refused_call {
            Some(error) => Err(error.clone()),
            None => calls::check_settings(&self.types, &extra.calls),
        }
    }

    /// Refuses a client's command that violates its JSON Schema, such as `#[schemars(range(max = 99))]`, with
    /// 400 and a pointer. It holds for all types and transactions, added before or after. Effects are not
    /// checked, and a retry still gets its stored reply.
    #[must_use]
    pub fn validate_commands(mut self) -> Self {
        self.validates_commands = true;
        self
    }

    /// Adds a projection, whose view can then be queried.
    #[must_use]
    pub fn projection<P: Projection>(mut self) -> Self {
        if let Err(error) = self.projections.register::<P>() {
            self.refused_projection.get_or_insert(error);
        }
        self
    }

    /// Adds a publication, which subscriptions can then deliver.
    #[must_use]
    pub fn publication<P: Publication>(mut self) -> Self {
        if let Err(error) = self.publications.register::<P>() {
            self.refused_publication.get_or_insert(error);
        }
        self
    }

    /// Adds an inbox, which then takes events at `POST /v1/inbox/NAME`.
    #[must_use]
    pub fn inbox<I: Inbox>(mut self) -> Self {
        if let Err(error) = self.inboxes.register::<I>() {
            self.refused_inbox.get_or_insert(error);
        }
        self
    }

    /// Sets the keys that [`Settings`] has no field for; the node does not start with invalid ones.
    /// [`cli::run`](crate::cli::run) replaces them with those of the file and the environment.
    #[must_use]
    pub fn extra_settings(mut self, extra: ExtraSettings) -> Self {
        self.extra = extra;
        self
    }

    /// Takes the extra settings of a file, which [`Self::run`] reloads on SIGHUP.
    pub(crate) fn settings_file(mut self, file: SettingsFile) -> Self {
        self.extra = file.loaded.extra.clone();
        self.settings_file = Some(Box::new(file));
        self
    }

    /// Adds the sample aggregates of the stock node, with their transaction, views, publications and inbox.
    #[must_use]
    pub fn samples(self) -> Self {
        self.aggregate::<Account>()
            .aggregate::<Order>()
            .aggregate::<Prescription>()
            .aggregate::<WorkshopDay>()
            .aggregate::<Transfer>()
            .aggregate::<StandingOrder>()
            .aggregate::<Customer>()
            .transaction::<MoveMoney>()
            .publication::<Payments>()
            .publication::<Shipping>()
            .inbox::<PaymentInbox>()
            .projection::<Accounts>()
            .projection::<AccountTotals>()
            .projection::<Orders>()
            .projection::<Prescriptions>()
            .projection::<MaintenanceJobs>()
            .projection::<Transfers>()
            .projection::<StandingOrders>()
            .projection::<Customers>()
    }

    /// The node's aggregate types and the built-in ones, for reading a journal offline.
    ///
    /// # Errors
    /// When a registration was invalid.
    pub fn types_for_reading(self) -> Result<TypeRegistry, NodeError> {
        if let Some(error) = self.refused {
            return Err(error.into());
        }
        let mut types = self.types;
        hidden_types::register(&mut types)?;
        Ok(types)
    }

    /// The names that a policy can refer to.
    pub(crate) fn catalog(&self) -> Catalog {
        let routes = self.application.protected_prefixes();
        Catalog::new(&self.types, &self.projections, &self.inboxes, routes)
    }

    /// Runs the node until SIGTERM or SIGINT. Call it last in `main`: it starts the runtime, logs errors and
    /// returns the exit code. To rebuild a damaged index, it re-executes the program with the same arguments.
    ///
    /// It first waits for a listen address that the machine lacks, and for a volume of `/etc/fstab` that would
    /// hold the data directory. SIGHUP does not end it. Under systemd it sends what `Type=notify` expects.
    #[must_use]
    pub fn run(self, settings: Settings) -> ExitCode {
        restart::allow();
        let outcome = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .on_thread_start(crate::journal::mark_runtime_thread)
            .build()
            .map_err(|error| NodeError::Runtime(error).into())
            .and_then(|runtime| {
                let stopped = runtime.block_on(self.run_supervised(settings));
                // Dropped, it would wait for whatever blocks a thread, as a look-up of a name may for long.
                if matches!(stopped, Ok(Stopped::AtOnce)) {
                    runtime.shutdown_background();
                } else {
                    runtime.shutdown_timeout(Duration::from_secs(1));
                }
                match stopped {
                    Ok(Stopped::ToRestart) => {
                        Err(NodeError::Runtime(restart::replace_process()).into())
                    }
                    stopped => stopped,
                }
            });
        match outcome {
            Ok(_) => ExitCode::SUCCESS,
            Err(error) => {
                tracing::error!(%error, "the node stops");
                if !tracing::enabled!(tracing::Level::ERROR) {
                    // With `log.level = "off"` there is no other word of it.
                    writeln!(io::stderr().lock(), "phalanx: the node stops: {error}").ok();
                }
                match error {
                    NodeFailure::Panic(_) => ExitCode::from(EXIT_PANICKED),
                    _ => ExitCode::FAILURE,
                }
            }
        }
    }

    /// A panic decides the outcome and limits the time that is left, also during the start or the stop.
    async fn run_supervised(self, settings: Settings) -> Result<Stopped, NodeFailure> {
        let tasks = Tasks::default();
        let limit = Duration::from_millis(settings.node.shutdown_grace_ms) + PANIC_STOP_MARGIN;
        let overdue = async {
            tasks.panicked().await;
            tokio::time::sleep(limit).await;
        };
        let stopped = tokio::select! {
            stopped = tasks.scope(self.run_until_stopped(settings)) => stopped,
            () = overdue => Ok(Stopped::AtOnce),
        };
        tasks
            .first_panic()
            .map_or(stopped, |panic| Err(panic.into()))
    }

    async fn run_until_stopped(mut self, settings: Settings) -> Result<Stopped, NodeFailure> {
        // First of all: what has begun to start may be serving before it is there as a whole.
        let mut signals = Signals::listen(self.settings_file.take()).map_err(NodeError::Runtime)?;
        let notifier = Notifier::from_environment();
        let stop_limit = Duration::from_millis(settings.node.shutdown_grace_ms) + PANIC_STOP_MARGIN;
        tokio::select! {
            () = prerequisites::wait(&settings, &notifier) => notifier.status("starting"),
            signal = signals.next() => {
                tracing::info!(signal, "asked to stop");
                return Ok(Stopped::InOrder);
            }
        }
        let newcomer = Newcomer::of(&settings);
        let data_dir = settings.node.data_dir.clone();
        let mut restarts = false;
        let mut starting = Box::pin(self.launch(settings));
        let mut started = tokio::select! {
            node = &mut starting => Some(node?),
            signal = signals.next() => {
                tracing::info!(signal, "asked to stop while starting; will stop once it has started");
                None
            }
        };
        let mut refused = None;
        if let Some(node) = &mut started {
            let mut refusals = std::mem::replace(&mut node.refusals, mpsc::unbounded_channel().1);
            tokio::select! {
                Some(failure) = refusals.recv() => refused = Some(failure),
                signal = signals.next() => {
                    tracing::info!(signal, "asked to stop");
                    notifier.stopping(stop_limit);
                }
                never = notifier.follow(node, newcomer) => match never {},
                displaced = node.displaced() => return Err(displaced.into()),
                _ = node.panicked() => {}
                () = restart::needed(&data_dir) => restarts = true,
            }
        }
        let stopping = async {
            let node = match started {
                Some(node) => node,
                None => starting.await?,
            };
            let stopped = node.stop().await;
            refused.map_or(stopped, Err)
        };
        tokio::select! {
            stopped = stopping => match stopped {
                _ if restarts => Ok(Stopped::ToRestart),
                stopped => stopped.map(|()| Stopped::InOrder),
            },
            // Asked twice: somebody does not want to wait.
            _ = signals.next() => {
                tracing::warn!("asked again; stopping at once");
                Ok(Stopped::AtOnce)
            }
        }
    }

    /// Says what does not fit together.
    fn checked(self) -> Result<Self, NodeFailure> {
        self.check_calls(&self.extra)?;
        if let Some(error) = self.refused {
            return Err(NodeError::from(error).into());
        }
        if let Some(error) = self.refused_transaction {
            return Err(error.into());
        }
        if let Some(error) = self.refused_projection {
            return Err(NodeError::from(error).into());
        }
        self.projections
            .check(&self.types)
            .map_err(NodeError::from)?;
        if let Some(error) = self.refused_publication {
            return Err(error.into());
        }
        self.publications.check(&self.types)?;
        if let Some(error) = self.refused_inbox {
            return Err(error.into());
        }
        self.application.check()?;
        if self.validates_commands {
            self.types.validate_commands()?;
        }
        if self.types.iter().next().is_none() {
            return Err(NodeError::NoTypes.into());
        }
        Ok(self)
    }

    /// Starts the node and returns once it listens. Shards elect their leaders soon after; `/readyz` reports
    /// when all have one.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub async fn start(self, settings: Settings) -> Result<Node, NodeError> {
        Ok(Tasks::default().scope(self.launch(settings)).await?)
    }

    /// Starts the node under the current supervisor.
    async fn launch(self, settings: Settings) -> Result<Node, NodeFailure> {
        let tasks = Tasks::current();
        let Self {
            types,
            projections,
            publications,
            inboxes,
            application,
            extra,
            ..
        } = self.checked()?;
        extra.validate()?;
        application.check_exposure(&settings)?;
        let mut sinks = Sinks::new(&settings.sinks)?;
        let prometheus = metrics::install().map_err(NodeError::Metrics)?;
        metrics::describe_process(PROTOCOL_MAX);
        crate::cluster::metrics::describe_replica_repairs();
        let tracer = otlp::tracer(&settings)?;
        let routes = application.protected_prefixes();
        let catalog = Catalog::new(&types, &projections, &inboxes, routes);
        let access = Access::load(&settings, catalog)?;
        let inboxes = Inboxes::new(&inboxes, &extra.inboxes)?;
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
        let feed = read_side::feed(&core, &journal);
        let missing_shards = Arc::new(AtomicUsize::new(feed.unreadable_shards().len()));
        let definitions = read_side::described(&settings, &projections);
        let running = {
            let missing = Arc::clone(&missing_shards);
            let deps = ProjectionDeps {
                feed: Arc::clone(&feed),
                journal: Arc::new(journal.clone()),
                streams: read_side::streams(&core),
                clock,
            };
            read_side::start(&settings, &projections, &journal, &timeline, missing, deps).await?
        };
        let outbox = outbox::start(&settings, &mut core, &journal, publications, sinks);
        let services = core.services();
        let mut background = core.background;
        let (router, local) = (core.router.clone(), Arc::new(journal.clone()));
        let format = journal.shared_format_version();
        let (backup, shippers) =
            Backup::start(&settings, backup_store, router, local, timeline, format);
        background.extend(shippers);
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
        if let Some(running) = &running {
            let (views, router) = (running.views().clone(), core.router.clone());
            let catch_up = read_side::catch_up::begin(views, router, Arc::clone(&feed));
            background.push(tasks.spawn("view-catch-up", catch_up));
            let watch = read_side::watch_copies(Arc::clone(&feed), missing_shards);
            background.push(tasks.spawn("view-replicas", watch));
        }
        let streams = settings.node.has(Role::Query) || settings.node.has(Role::Gateway);
        if core.router.has_peers() && streams {
            background.push(tasks.spawn("feed", core.feed.clone().run()));
        }
        let (stop_http, stopping) = watch::channel(false);
        let mut app = HttpApp::new(core.router.clone(), Arc::clone(&core.steward), prometheus);
        app.views = running.as_ref().map(|running| running.views().clone());
        app.definitions = definitions;
        app.queries = Some(core.queries.clone());
        app.feed = streams.then_some(feed);
        tell(&mut app, &settings);
        background.extend(access.start(&mut app.callers));
        let mut limits = HttpLimits::from(&settings.http);
        limits.max_connections = open_files::connections(&settings);
        let scheme = if settings.http.tls.is_on() {
            "https"
        } else {
            "http"
        };
        let mut app = http::App::new(app, limits).with_backup(Arc::clone(&backup));
        app.outbox = Some(Arc::clone(&outbox));
        app.inboxes = inboxes;
        app.pools = Pools::new(&settings);
        let app = Arc::new(app);
        let client = Client::new(Arc::clone(&app), extra.app.clone());
        let route_timeout = Duration::from_millis(extra.http.route_timeout_ms);
        let (application, failure) = match application.start(&app, &client, route_timeout) {
            Ok(application) => (application, None),
            Err(failure) => (RunningApplication::default(), Some(failure)),
        };
        let mounts = application.mounts.clone();
        let serving = http::serve_app(listener, app, mounts, stopped(stopping));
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
            projections: running,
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
