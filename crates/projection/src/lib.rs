//! The read side: starts and stops the projections that build SQL read models from the journal's
//! committed events. It knows nothing of aggregates' actors or of how commands are decided.
//!
//! ```text
//! journal --feed--> projector (runs the handlers) --changed rows--> writer --transaction--> tables
//!                        ^                                            |                       |
//!                        '------------- stored, next -----------------'        views <--------'
//! ```
//!
//! Invariant: rows and offsets change together, so the rows are the result of applying exactly the events up to the
//! offsets.
//!
//! Where to look: `pipeline::projector` turns journal records into changed rows, and `pipeline::writer` stores them.
//! `query::views` serves queries. In `control`, `operate` handles rebuilds, `letters` handles dead letters, and `purge`
//! removes erased aggregates. `store` holds the metadata. The tables are in a per-node SQLite file (`store::sqlite`) or
//! in a shared PostgreSQL database (`store::postgres`, with `control::writer_election` choosing the writer);
//! `store::database` abstracts over the two.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod control;
mod pipeline;
mod query;
mod state;
mod store;
#[cfg(test)]
mod tests;

use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use phalanx_actors::layout::{Boundaries, Layout};
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::replay::ports::{Clock, Feed, Journal, Streams};
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::views::{DEFAULT_STORE, ProjectionDefinition, ProjectionRegistry};
use phalanx_answers::projections::StoreRole;
use ractor::Actor;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::SqlitePoolOptions;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

pub use self::control::bulk_retry::RetryCursor;
pub use self::control::writer_election::Membership;
pub use self::pipeline::retry::RetryRecorder;
pub use self::query::claims::{ClaimValues, MAX_CLAIM_ROWS};
pub use self::query::handle::{
    StoreDirectory, StoreReport, ViewLocation, ViewReport, ViewRoute, ViewsHandle,
};
pub use self::query::links::LinkGrants;
pub use self::query::live::{
    Health, Interest, LiveCursor, LiveQuery, LiveResult, Mark, Offsets, Term, ViewUpdate,
};
pub use self::query::page::{Access, MAX_TOTAL};
pub use self::query::report::{
    MAX_DEPTH, ReportKind, filtered_link, group_choices, listed, named_links,
};
pub use self::query::row_filter::{ColumnFilter, RowFilter};
pub use self::query::selection::{MAX_IN_VALUES, MAX_LIMIT, MAX_OFFSET};
pub use self::query::sql::{SqlQuery, SqlRows, SqlValue};
pub use self::query::subscription::{ChangeId, ChangeNotification, ChangeSubscription, Reset};
pub use self::query::views::REPLICA_MOVE_TIMEOUT;
pub use self::query::views::{FoundRow, Freshness, Page, Pairs, Views};
pub use self::state::changes::RowChanges;
pub use self::state::coverage::Coverage;
pub use self::state::error::{OperationError, StartError, StoreError, ViewError};
pub use self::state::lag::HeldBack;
pub use self::state::metrics::show_store;
pub use self::store::postgres::check_tables as check_for_any_store;
pub use self::store::sqlite::ahead::discard_if_ahead;
pub use self::store::sqlite::file::remove as remove_sqlite_file;
pub use phalanx_base::settings::values::store_address::StoreAddress;

use phalanx_base::settings::values::store_address::password_file::PasswordFile;
use phalanx_base::timeline::Timeline;

use self::control::corruption_recovery::CorruptionRecovery;
use self::control::redefinition::Definitions;
use self::control::writer_election::WriterElection;
use self::pipeline::plan::{Planned, plan};
use self::pipeline::projector::ProjectorContext;
use self::pipeline::shared_pass::Passes;
use self::pipeline::supervisor::Supervisor;
use self::pipeline::work::{Control, WriterHandle, far_behind_events};
use self::pipeline::workers::Workers;
use self::pipeline::writer::{Writer, WriterOptions};
use self::query::live::LiveSlots;
use self::query::on_demand::OnDemand;
use self::query::views::Shared;
use self::state::build::Build;
use self::state::demand::LockDemand;
use self::state::entry::{Entries, Entry};
use self::state::reader_activity::ReaderActivity;
use self::state::store_status::StoreStatusCell;
use self::store::database::Readers;
use self::store::postgres;
use self::store::postgres::readers::ReaderPool;
use self::store::postgres::server::{Owner, Server};
use self::store::postgres::session::Connector;
use self::store::postgres::tls_relay::TlsRelay;
use self::store::sqlite::alarm::CorruptionAlarm;
use self::store::sqlite::disk_quota::DiskQuota;
use self::store::sqlite::file::{self, connect_options, is_damage};
use self::store::sqlite::list_slots::ListSlots;
use self::store::{Backend, Store};

/// How long a query waits for a connection.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of the read side.
#[derive(Debug, Clone)]
pub struct ProjectionOptions {
    /// Where the read models are kept.
    pub address: StoreAddress,
    /// The SQLite file, created if missing. Unused with PostgreSQL.
    pub path: PathBuf,
    /// Identifies the journal. A SQLite file built from another journal is discarded.
    pub journal: String,
    /// The cluster's name in a shared database.
    pub cluster: String,
    /// This node's name in a shared database.
    pub node: String,
    /// How often a shared database's offsets are polled while a query waits.
    pub follow_interval: Duration,
    /// Number of shards.
    pub shards: u32,
    /// The number of shards whose events are currently unavailable.
    pub missing_shards: Arc<AtomicUsize>,
    /// How many bytes of events a projector reads at once.
    pub batch_bytes: usize,
    /// The minimum time between commits while no query waits.
    pub commit_interval: Duration,
    /// The commit interval while views have no readers; unused with a shared database.
    pub unread_interval: Duration,
    /// Rows of each projection that are kept in memory.
    pub cache_rows: usize,
    /// Connections for queries.
    pub read_connections: u32,
    /// Whether the SQLite file is checked for corruption when opened.
    pub check_at_start: bool,
    /// The interval between scrubs of the SQLite file; zero disables them.
    pub check_interval: Duration,
}

/// The settings of the read side that have defaults, and its optional links to the rest of the node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The name of the store.
    pub store: String,
    /// The cluster's timeline. Used to refuse a shared database that was written on another timeline, and to report a
    /// standby cluster's lag.
    pub timeline: Timeline,
    /// How long views wait for the startup integrity check.
    pub check_wait: Duration,
    pub password_file: Option<PasswordFile>,
    /// How many projectors may run handlers at once. 0 means one per core.
    pub workers: usize,
    /// The maximum number of rows that one grouping may cover.
    pub max_group_rows: u64,
    /// The memory that all rebuilds together may use to buffer rows for bulk loads. 0 turns bulk loads off.
    pub rebuild_buffer_bytes: usize,
    /// The number of JavaScript engines.
    pub engines: usize,
    /// Writes retries and skips of dead letters to the cluster's log. If `None`, a retry or skip applies only to the
    /// current tables of the view, and a rebuild does not repeat it.
    pub recorder: Option<Arc<dyn RetryRecorder>>,
    /// `cluster.boundaries`: the groups of aggregate types that must share a shard.
    pub boundaries: Boundaries,
    /// Keeps the node away from a PostgreSQL store until it belongs to a cluster. If `None`, it always belongs to one.
    pub membership: Option<Arc<dyn Membership>>,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            store: DEFAULT_STORE.to_owned(),
            timeline: Timeline::default(),
            check_wait: Duration::MAX,
            password_file: None,
            workers: 0,
            max_group_rows: 1_000_000,
            rebuild_buffer_bytes: 256 << 20,
            engines: usize::MAX,
            recorder: None,
            boundaries: Boundaries::new(),
            membership: None,
        }
    }
}

/// The read side's dependencies.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct ProjectionDeps {
    /// Committed events in order.
    pub feed: Arc<dyn Feed>,
    /// Reports free disk space.
    pub journal: Arc<dyn Journal>,
    /// Reads individual streams, for example to retry a dead letter.
    pub streams: Arc<dyn Streams>,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
}

/// The running projections of one store.
#[derive(Debug)]
#[doc(hidden)]
pub struct Projections {
    views: Views,
    writer: WriterHandle,
    /// Runs [`CorruptionRecovery`] for SQLite, or [`WriterElection`] for PostgreSQL. This task can start projectors, so
    /// it must be stopped before they are.
    store_task: Option<JoinHandle<()>>,
    tasks: [JoinHandle<()>; 2],
    /// Carries the TLS connections to PostgreSQL if its certificate must be verified against `sslrootcert` alone, and
    /// not against the system's roots.
    _relay: Option<TlsRelay>,
}

impl Projections {
    /// Opens the store and starts the registered projections.
    ///
    /// # Errors
    /// When the store cannot be opened or an actor cannot be started.
    pub async fn start(
        registry: &ProjectionRegistry,
        options: ProjectionOptions,
        deps: ProjectionDeps,
    ) -> Result<Self, StartError> {
        Self::start_on(NodeOptions::default(), registry, options, deps).await
    }

    /// Like [`Self::start`], with the node's own options.
    ///
    /// The future is boxed so that its code is compiled in this crate, which is optimised for speed, and not in the
    /// caller's.
    #[inline(never)]
    pub fn start_on(
        node: NodeOptions,
        registry: &ProjectionRegistry,
        options: ProjectionOptions,
        deps: ProjectionDeps,
    ) -> BoxFuture<'_, Result<Self, StartError>> {
        let program = deps.journal.builds().history().pop().unwrap_or_default();
        Box::pin(Self::open(program, node, registry, options, deps))
    }

    async fn open(
        program: u64,
        node: NodeOptions,
        registry: &ProjectionRegistry,
        options: ProjectionOptions,
        deps: ProjectionDeps,
    ) -> Result<Self, StartError> {
        let owner = Owner::new(&options.cluster, options.shards, node.timeline.clone());
        let Definitions { stored, on_demand } = Definitions::of(registry, program);
        let was_there = options.path.exists();
        let Opened {
            store,
            readers,
            list_slots,
            standing,
            entries,
            planned,
            server,
            relay,
            alarm,
        } = match &options.address {
            StoreAddress::Sqlite => Box::pin(open_file(&stored, &options)).await?,
            StoreAddress::Postgres(server) => {
                open_server(&stored, &options, server, node.password_file, &owner)?
            }
        };
        let lock_demand = server.as_ref().map(|_| Arc::<LockDemand>::default());
        let reader_activity = ReaderActivity::new(server.is_some());
        let disk_quota = Arc::new(DiskQuota::new(Arc::clone(&deps.journal), &options.path));
        let writing = WriterOptions {
            buffer_bytes: node.rebuild_buffer_bytes,
            feed: Arc::clone(&deps.feed),
            disk_quota: Arc::clone(&disk_quota),
            interval: options.commit_interval,
            reader_activity: reader_activity.clone(),
        };
        let (writer, handle) = Writer::new(store, writing);
        let cores = || std::thread::available_parallelism().map_or(1, NonZero::get);
        let worker_count = NonZero::new(node.workers).map_or_else(cores, NonZero::get);
        let workers = Workers::new(worker_count, node.engines);
        let tasks = Tasks::current();
        let writing_task = tasks.spawn("view-writer", writer.run());
        let upkeep_due = Arc::new(Notify::new());
        let context = ProjectorContext {
            timeline: node.timeline.clone(),
            program,
            upkeep_due: Arc::clone(&upkeep_due),
            feed: Arc::clone(&deps.feed),
            journal: Arc::clone(&deps.journal),
            streams: Arc::clone(&deps.streams),
            passes: Arc::new(Passes::new(
                options.shards,
                options.batch_bytes,
                far_behind_events(node.rebuild_buffer_bytes),
                worker_count,
            )),
            recorder: node.recorder,
            clock: Arc::clone(&deps.clock),
            workers: workers.clone(),
            cache_rows: options.cache_rows,
            missing_shards: Arc::clone(&options.missing_shards),
            disk_quota: Arc::clone(&disk_quota),
            writer: handle.clone(),
            batch_bytes: options.batch_bytes,
            standing: standing.clone(),
            is_shared: server.is_some(),
            interval: options.commit_interval,
            unread_interval: options.unread_interval.max(options.commit_interval),
            reader_activity: reader_activity.clone(),
            tasks: tasks.clone(),
        };
        let (supervisor, _joined) = Actor::spawn(None, Supervisor, context)
            .await
            .map_err(|error| StartError::Actor(error.to_string()))?;
        let views = Views(Arc::new(Shared {
            node: options.node.parse().unwrap_or_default(),
            store: node.store.clone(),
            entries,
            on_demand: OnDemand::new(Arc::clone(&deps.streams), workers),
            streams: deps.streams,
            planning: tokio::sync::Mutex::default(),
            tracks_coverage: AtomicBool::new(false),
            is_comparing: AtomicBool::new(false),
            max_group_rows: node.max_group_rows,
            far_behind_events: far_behind_events(node.rebuild_buffer_bytes),
            program,
            feed: deps.feed,
            clock: deps.clock,
            timeline: node.timeline,
            writer: handle.clone(),
            reader_activity,
            readers,
            list_slots,
            live_slots: LiveSlots::new(options.read_connections),
            disk_quota,
            standing,
            alarm: alarm.clone(),
            lock_demand,
            missing: Arc::clone(&options.missing_shards),
            shards: options.shards,
            layout: Layout::with_boundaries(options.shards, node.boundaries),
            supervisor,
            tasks: tasks.clone(),
        }));
        let shared = &views.0;
        shared.on_demand.replace(on_demand);
        let mut store_task = None;
        if let Some(alarm) = alarm {
            let checks = options.check_at_start && was_there;
            let recovery = corruption_recovery(shared, alarm, &options, checks, node.check_wait);
            // `begin` blocks queries immediately, so none can run before the spawned task allows it.
            store_task = Some(tasks.spawn("view-scrub", recovery.begin()));
        }
        shared.fill_all(planned);
        if let Some(server) = server {
            store_task = Some(tasks.spawn(
                "view-writer-election",
                writer_election(shared, server, &options, owner).run(node.membership),
            ));
        }
        // Publish the metrics now, so that the first scrape has each counter at zero. Otherwise an alert would miss a
        // counter's first increase.
        control::gauges::show_all(&views);
        let gauges = tasks.spawn(
            "view-gauges",
            control::gauges::run(views.clone(), upkeep_due),
        );
        Ok(Self {
            views,
            writer: handle,
            store_task,
            tasks: [writing_task, gauges],
            _relay: relay,
        })
    }

    /// The query handle.
    #[must_use]
    pub fn views(&self) -> &Views {
        &self.views
    }

    /// Stops the projectors, then the writer once it has stored their batches.
    pub async fn stop(self) {
        if let Some(store_task) = &self.store_task {
            store_task.abort();
        }
        let supervisor = &self.views.0.supervisor;
        // Stopping the supervisor also stops the projectors, which are its children. An error means that the supervisor
        // has already stopped, or did not stop in time.
        let _ended = supervisor
            .stop_and_wait(None, Some(Duration::from_secs(5)))
            .await;
        let entries = self.views.0.entries.all().into_iter();
        let builds = entries.flat_map(|entry| entry.builds()).collect();
        let closed = self.writer.ask(|reply| Control::Close { builds, reply });
        if closed.await.is_none() {
            phalanx_base::warn!("the read-model writer exited before it was closed");
        }
        self.views.0.readers.close().await;
        for task in &self.tasks {
            task.abort();
        }
    }
}

struct Opened {
    store: Store,
    readers: Readers,
    list_slots: Option<ListSlots>,
    standing: StoreStatusCell,
    entries: Entries,
    /// The view builds whose projectors start immediately.
    planned: Vec<Planned>,
    /// How to reach a database that nodes share.
    server: Option<Connector>,
    relay: Option<TlsRelay>,
    /// Receives reports of SQLite corruption.
    alarm: Option<CorruptionAlarm>,
}

/// Opens the SQLite file and plans the view builds.
async fn open_file(
    registry: &[Arc<ProjectionDefinition>],
    options: &ProjectionOptions,
) -> Result<Opened, StartError> {
    let open_error = |source| StartError::Open {
        path: options.path.display().to_string(),
        source,
    };
    let opened = match Box::pin(try_file(registry, options)).await {
        // The file's metadata is corrupt. Mark the file as corrupt, so that the second attempt starts with a new one.
        Err(error) if is_damage(&error) => {
            phalanx_base::error!(%error, "failed to read the stored state of the read models");
            file::mark_corrupt(&options.path);
            Box::pin(try_file(registry, options)).await
        }
        opened => opened,
    };
    let (store, planned) = opened.map_err(open_error)?;
    let alarm = match &store.backend {
        Backend::File(backend) => Some(backend.alarm.clone()),
        Backend::Server(_) => None,
    };
    let list_slots = ListSlots::new(options.read_connections);
    let readers = SqlitePoolOptions::new()
        .max_connections(list_slots.connections(registry.len()))
        .acquire_timeout(ACQUIRE_TIMEOUT)
        .test_before_acquire(false)
        .idle_timeout(None)
        .max_lifetime(None)
        .connect_lazy_with(connect_options(&options.path).pragma("query_only", "ON"));
    let entry = |planned: &Planned| {
        let definition = Arc::clone(&planned.definition);
        Entry::new(definition, Arc::clone(&planned.live), planned.paused)
    };
    Ok(Opened {
        store,
        readers: Readers::of_file(readers),
        list_slots: Some(list_slots),
        standing: StoreStatusCell::new(StoreRole::Writing),
        entries: Entries::new(planned.iter().map(entry)),
        planned,
        server: None,
        relay: None,
        alarm,
    })
}

async fn try_file(
    registry: &[Arc<ProjectionDefinition>],
    options: &ProjectionOptions,
) -> Result<(Store, Vec<Planned>), StoreError> {
    let mut store = Store::open(&options.path, &options.journal, options.shards).await?;
    match Box::pin(plan(&mut store, registry.iter())).await {
        Ok(planned) => Ok((store, planned)),
        Err(error) => {
            store.close().await;
            Err(error)
        }
    }
}

/// Sets up a PostgreSQL store without connecting, so that startup does not wait for it.
fn open_server(
    registry: &[Arc<ProjectionDefinition>],
    options: &ProjectionOptions,
    server: &PgConnectOptions,
    password_file: Option<PasswordFile>,
    owner: &Owner,
) -> Result<Opened, StartError> {
    let open_error = |error: sqlx::Error| StartError::Open {
        path: "PostgreSQL".to_owned(),
        source: error.into(),
    };
    for definition in registry {
        let checked = postgres::check_tables(definition);
        checked.map_err(|error| open_error(sqlx::Error::Configuration(error.into())))?;
    }
    let (server, relay) = TlsRelay::start(server).map_err(|error| open_error(error.into()))?;
    let server = Connector::new(server, password_file);
    let standing = StoreStatusCell::new(StoreRole::Starting);
    let shards = options.shards;
    let entry = |definition: &Arc<_>| {
        let unknown = Arc::new(Build::unknown(definition, shards));
        Entry::new(Arc::clone(definition), unknown, false)
    };
    let readers = ReaderPool::new(server.clone(), options.read_connections, ACQUIRE_TIMEOUT);
    let node = options.node.clone();
    let shared = Server::new(server.clone(), owner.clone(), node, standing.clone());
    Ok(Opened {
        store: Store::on_server(shared, shards),
        readers: Readers::Postgres(Box::new(readers)),
        list_slots: None,
        standing,
        entries: Entries::new(registry.iter().map(entry)),
        planned: Vec::new(),
        server: Some(server),
        relay,
        alarm: None,
    })
}

fn writer_election(
    shared: &Arc<Shared>,
    server: Connector,
    options: &ProjectionOptions,
    owner: Owner,
) -> WriterElection {
    let (interval, node) = (options.follow_interval, options.node.clone());
    WriterElection::new(Arc::clone(shared), server, interval, node, owner)
}

fn corruption_recovery(
    shared: &Arc<Shared>,
    alarm: CorruptionAlarm,
    options: &ProjectionOptions,
    checks: bool,
    check_wait: Duration,
) -> CorruptionRecovery {
    CorruptionRecovery {
        shared: Arc::clone(shared),
        alarm,
        path: options.path.clone(),
        checks,
        check_wait,
        interval: options.check_interval,
    }
}
