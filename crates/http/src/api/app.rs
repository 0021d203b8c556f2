//! The state shared by all requests of a node.

pub(crate) mod unknown_names;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::{Mutex, RwLock};
use phalanx_actors::modules::contracts::{Contracts, Kind, PROGRAM, Part};
use phalanx_actors::names::ShardId;
use phalanx_actors::projection::ColumnKind;
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::views::ProjectionDefinition;
use phalanx_auth::usage::Pools;
use phalanx_backup::Backup;
use phalanx_backup::switch::Switch;
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::public_url::PublicUrl;
use phalanx_base::settings::values::roles::{self, Role};
use phalanx_base::timeline::Timeline;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::remote::queries::Queries;
use phalanx_cluster::routing::Router;
use phalanx_doctor::Doctor;
use phalanx_inbox::Inboxes;
use phalanx_modules::Modules;
use phalanx_outbox::Outbox;
use phalanx_projection::{Views, ViewsHandle};
use tokio::sync::{Semaphore, watch};

use super::access::audit::Auditor;
use super::access::claims::lookup::ClaimLookups;
use super::access::tickets::Tickets;
use super::aggregates::after_write::AfterWrite;
use super::aggregates::types;
use super::inbox::refusals::Refusals;
use super::streams::watch::{Hub, SharedReads};
use super::views::live::Topics;
use crate::docs::openapi;
use crate::metrics::HttpMetrics;
use crate::request::buffers::Buffers;
use crate::request::callers::Callers;
use crate::request::justifications::Justifications;
use crate::request::limits::HttpLimits;
use crate::response::{Reply, json};

/// What the HTTP layer serves.
#[derive(Debug, Clone)]
pub struct HttpApp {
    /// Routes commands and reads to shard leaders.
    pub router: Router,
    /// Members, shards, and who leads them.
    pub steward: Arc<ClusterManager>,
    /// Renders `/metrics`. Its recorder must be installed before [`crate::server::accept::serve_app`] is called,
    /// and its owner must call `run_upkeep` periodically.
    pub metrics: PrometheusHandle,
    /// Read models; `None` when this node has none.
    pub views: Option<Views>,
    /// The definitions of all read models, local or remote.
    pub definitions: Vec<Arc<ProjectionDefinition>>,
    /// Forwards view queries to other members; `None` when there are none.
    pub queries: Option<Queries>,
    /// The longest time for which a query may wait for a view.
    pub max_wait: Duration,
    /// Committed events for event streams; `None` if this node serves no events.
    pub feed: Option<Arc<dyn Feed>>,
    /// The node's roles. Requests that need another role are refused.
    pub roles: BTreeSet<Role>,
    /// How callers are identified.
    pub callers: Callers,
    /// The URL at which clients reach the node.
    pub public_url: PublicUrl,
}

impl HttpApp {
    /// An app with all roles, and without read models or event streams.
    #[must_use]
    pub fn new(router: Router, manager: Arc<ClusterManager>, metrics: PrometheusHandle) -> Self {
        Self {
            router,
            steward: manager,
            metrics,
            views: None,
            definitions: Vec::new(),
            queries: None,
            max_wait: Duration::ZERO,
            feed: None,
            roles: roles::all(),
            callers: Callers::default(),
            public_url: PublicUrl::default(),
        }
    }
}

/// The state shared by all requests of a node.
pub struct App {
    pub router: Router,
    pub manager: Arc<ClusterManager>,
    pub views: ViewsHandle,
    /// `None` if the server runs without a node.
    pub modules: Option<Arc<Modules>>,
    pub(crate) queries: Option<Queries>,
    /// `None` if the server runs without a node.
    pub outbox: Option<Arc<Outbox>>,
    /// `None` if the server runs without a node.
    pub doctor: Option<Doctor>,
    /// `None` if the server runs without a node.
    pub switch: Option<Arc<Switch>>,
    pub inboxes: Inboxes,
    pub(crate) max_wait: Duration,
    pub(crate) node_id: u64,
    pub(crate) prometheus: PrometheusHandle,
    pub(crate) limits: HttpLimits,
    pub(crate) buffers: Arc<Buffers>,
    /// Partly received request bodies have their own budget, so that unread responses cannot keep a command out.
    pub(crate) body_buffers: Arc<Buffers>,
    pub(crate) metrics: HttpMetrics,
    /// The compiled-in views.
    definitions: Vec<Arc<ProjectionDefinition>>,
    /// Whether this node also serves the views of modules.
    pub describes_views: bool,
    /// The cached lookup tables of the newest module revision that a request has seen.
    served: RwLock<Option<Arc<Served>>>,
    documents: Mutex<Option<(u64, Documents)>>,
    pub(crate) feed: Option<Arc<dyn Feed>>,
    /// The shards in which this node has applied the erasures from before its start.
    pub(crate) caught_up_shards: Mutex<BTreeSet<ShardId>>,
    /// Notifies watchers when their aggregates change.
    pub(crate) hub: Option<Hub>,
    pub(crate) watch_reads: SharedReads,
    pub(crate) live: Topics,
    pub(crate) roles: BTreeSet<Role>,
    pub(crate) callers: Callers,
    pub(crate) auditor: Auditor,
    /// Divides limited resources, such as open streams, among callers when `[auth]` is configured.
    pub pools: Pools,
    pub(crate) tickets: Tickets,
    pub(crate) claims: ClaimLookups,
    pub(crate) after_write: Arc<AfterWrite>,
    /// Throttles the logging of unauthenticated requests. It is separate from `denial_log`, so that they cannot
    /// crowd out other denials.
    pub(crate) unauthenticated_log: LogThrottle,
    pub(crate) denial_log: LogThrottle,
    pub(crate) inbox_refusals: Refusals,
    pub(crate) public_url: PublicUrl,
    /// `None` if the server runs without a node.
    pub(crate) backup: Option<Arc<Backup>>,
    pub(crate) timeline: Timeline,
    /// Permits for open streams.
    pub(crate) streams: Arc<Semaphore>,
    /// Set when the node stops or is removed, to end streams and queries.
    pub(crate) stop_signal: watch::Sender<bool>,
    /// Set once the node has been ready.
    pub(crate) started: AtomicBool,
    /// Set once the listener is closed; connections then close after their next response.
    pub(crate) closing: AtomicBool,
}

/// Not derived, which would compile the formatting of nearly every type of the node into this crate.
impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("App").field("node_id", &self.node_id)).finish_non_exhaustive()
    }
}

impl App {
    pub fn new(app: HttpApp, limits: HttpLimits) -> Self {
        let streams = limits.max_event_streams.min(Semaphore::MAX_PERMITS);
        let streams = Arc::new(Semaphore::new(streams));
        let stop_signal = watch::Sender::new(false);
        let hub = app.feed.clone();
        let hub = hub.map(|feed| Hub::new(feed, stop_signal.subscribe()));
        Self {
            node_id: app.router.node_id(),
            router: app.router,
            manager: app.steward,
            views: ViewsHandle::new(app.views),
            modules: None,
            queries: app.queries,
            outbox: None,
            doctor: None,
            switch: None,
            inboxes: Inboxes::default(),
            max_wait: app.max_wait,
            prometheus: app.metrics,
            buffers: Buffers::new(limits.max_buffered_bytes),
            body_buffers: Buffers::new(limits.max_buffered_bytes),
            live: Topics::new(limits.max_buffered_bytes),
            limits,
            metrics: HttpMetrics::new(),
            definitions: app.definitions,
            describes_views: false,
            served: RwLock::default(),
            documents: Mutex::default(),
            feed: app.feed,
            caught_up_shards: Mutex::default(),
            hub,
            watch_reads: SharedReads::default(),
            roles: app.roles,
            auditor: Auditor::default(),
            pools: Pools::new(&Settings::default()),
            tickets: Tickets::default(),
            claims: ClaimLookups::default(),
            after_write: AfterWrite::new(app.callers.after_write_window),
            unauthenticated_log: LogThrottle::default(),
            denial_log: LogThrottle::default(),
            inbox_refusals: Refusals::default(),
            callers: app.callers,
            public_url: app.public_url,
            backup: None,
            timeline: Timeline::default(),
            streams,
            stop_signal,
            started: AtomicBool::new(false),
            closing: AtomicBool::new(false),
        }
    }

    /// The current module revision's number, types and views.
    pub(crate) fn current(&self) -> (u64, Arc<TypeRegistry>, Vec<Arc<ProjectionDefinition>>) {
        let Some(revision) = self.router.revisions().current() else {
            return (0, self.router.current_types(), self.definitions.clone());
        };
        let views = revision.projections.iter().filter(|_| self.describes_views);
        let types = Arc::clone(&revision.types);
        (revision.number, types, views.cloned().collect())
    }

    pub(crate) fn is_compiled_view(&self, name: &str) -> bool {
        self.definitions.iter().any(|it| it.name == name)
    }

    /// The lookup tables for the current module revision, built on first use.
    pub fn served(&self) -> Arc<Served> {
        let number = self.router.revisions().number();
        let is_current = |served: &Arc<Served>| served.revision >= number;
        if let Some(served) = self.served.read().clone().filter(is_current) {
            return served;
        }
        let mut served = self.served.write();
        served.clone().filter(is_current).unwrap_or_else(|| {
            let (revision, types, views) = self.current();
            Arc::clone(served.insert(Arc::new(Served::new(revision, &types, &views))))
        })
    }

    /// The type list and OpenAPI document of the current module revision.
    pub(crate) fn documents(&self) -> Documents {
        let (revision, types, views) = self.current();
        if let Some((_, documents)) = self
            .documents
            .lock()
            .as_ref()
            .filter(|(of, _)| *of == revision)
        {
            return documents.clone();
        }
        let openapi = openapi::document(&types, &views, &self.callers, &self.public_url);
        let documents = Documents {
            types: types::render_all(&types, self.router.layout(), revision).into(),
            openapi: openapi.to_string().into(),
        };
        *self.documents.lock() = Some((revision, documents.clone()));
        documents
    }

    /// Sets the node's backup and timeline.
    pub fn with_backup(self, backup: Arc<Backup>) -> Self {
        Self {
            timeline: backup.timeline().clone(),
            backup: Some(backup),
            ..self
        }
    }
}

/// Lookup tables for the types and views of one module revision.
#[derive(Debug)]
pub struct Served {
    revision: u64,
    pub(crate) justifications: Justifications,
    /// The key column of each view.
    pub(crate) view_keys: BTreeMap<&'static str, String>,
    /// The links of each view: name and target.
    pub(crate) view_links: BTreeMap<&'static str, Vec<(String, String)>>,
    views: Vec<Arc<ProjectionDefinition>>,
    contracts: Arc<Contracts>,
}

impl Served {
    /// The module that defines a view; `None` for the program's own.
    pub(crate) fn module_of(&self, view: &str) -> Option<&str> {
        let owner = self.contracts.owner(Part::new(Kind::View, view));
        owner.filter(|it| *it != PROGRAM)
    }

    pub(crate) fn view(&self, name: &str) -> Option<&ProjectionDefinition> {
        self.views.iter().find(|it| it.name == name).map(|it| &**it)
    }

    /// A view that derives one row from the state of each aggregate of this type.
    pub(crate) fn state_view(&self, aggregate_type: &str) -> Option<&'static str> {
        let mut views = self.views.iter().filter(|it| it.is_of_state());
        let found = views.find(|it| it.aggregate_types().any(|kind| kind == aggregate_type));
        found.map(|it| it.name)
    }

    pub(crate) fn is_list(&self, view: &str, column: &str) -> bool {
        let table = self.view(view).and_then(|it| it.tables.first());
        table.is_some_and(|table| table.kind(column) == ColumnKind::List)
    }

    fn new(revision: u64, types: &TypeRegistry, views: &[Arc<ProjectionDefinition>]) -> Self {
        let view_keys = views.iter().filter_map(|definition| {
            Some((definition.name, definition.tables.first()?.key.to_string()))
        });
        let view_links = views.iter().filter_map(|definition| {
            let links = definition.tables.first()?.links();
            let links = links.map(|link| (link.name.to_owned(), link.view.to_owned()));
            Some((definition.name, links.collect::<Vec<_>>()))
        });
        Self {
            contracts: Arc::clone(types.contracts()),
            revision,
            justifications: Justifications::new(types),
            view_keys: view_keys.collect(),
            view_links: view_links.collect(),
            views: views.to_vec(),
        }
    }
}

/// The rendered type list and OpenAPI document, which do not change until the next deployment.
#[derive(Debug, Clone)]
pub(crate) struct Documents {
    types: Bytes,
    openapi: Bytes,
}

impl Documents {
    /// All aggregate types.
    pub(crate) fn types(&self) -> Reply {
        json(self.types.clone())
    }

    pub(crate) fn openapi(&self) -> Reply {
        json(self.openapi.clone())
    }
}
