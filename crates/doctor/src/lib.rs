//! Judges whether a cluster is fit for production.
//!
//! Each member checks itself, and shard leaders report on the data, so every node gives the same result.
//! Invariants: a check that cannot run is a finding; the verdict rests on the same checks with and without
//! `health_only`; what passes by itself is a reason for the verdict, but never a finding.

#![allow(
    missing_docs,
    missing_debug_implementations,
    reason = "items are public only for use by other Phalanx crates"
)]

mod finding;
mod health;
mod member;
mod progress;
mod report;
mod sources;
mod standby;
mod verdict;
mod views;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::replay::determinism::StateDifferences;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::views::ProjectionDefinition;
use phalanx_answers::projections::ProjectionList;
use phalanx_auth::{Authenticator, Catalog};
use phalanx_backup::Backup;
use phalanx_backup::switch::Switch;
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{Mode, Timeline};
use phalanx_cluster::clock::ClusterClock;
use phalanx_cluster::effects::CallBreakers;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::remote::queries::Queries;
use phalanx_cluster::routing::Router;
use phalanx_erasure::LeftoverSearch;
use phalanx_journal::Journal;
use phalanx_modules::Modules;
use phalanx_net::NodeId;
use phalanx_net::tls::{HttpsCertificate, Tls};
use phalanx_outbox::Outbox;
use phalanx_projection::ViewsHandle;

pub use self::member::answer_member;
pub use self::report::report;

/// The time limit of a report. It is shorter than the timeouts of the CLI and the console.
const MAX_DURATION: Duration = Duration::from_secs(10);

/// The parts of a node that the checks read.
pub struct Doctor {
    pub settings: Box<Settings>,
    /// The warnings from loading the settings.
    pub warnings: Vec<String>,
    /// The time limit of the calls that a request makes.
    pub answer_within: Duration,
    pub router: Router,
    pub manager: Arc<ClusterManager>,
    /// Asks the other members for their checks of themselves.
    pub queries: Queries,
    pub journal: Journal,
    pub clock: Arc<ClusterClock>,
    pub timeline: Timeline,
    pub differences: StateDifferences,
    pub breakers: CallBreakers,
    pub views: ViewsHandle,
    pub modules: Arc<Modules>,
    pub outbox: Arc<Outbox>,
    pub backup: Arc<Backup>,
    pub switch: Arc<Switch>,
    pub leftovers: LeftoverSearch,
    pub authenticator: Option<Arc<Authenticator>>,
    /// Returns the names that an access policy can refer to.
    pub catalog: Box<dyn Fn() -> Catalog + Send + Sync>,
    pub transport_tls: Option<Arc<Tls>>,
    pub http_tls: Option<Arc<HttpsCertificate>>,
}

impl Doctor {
    /// Whether the cluster is a restore drill, which is deliberately paused and has no backup.
    fn is_drill(&self) -> bool {
        self.timeline.is_drill()
    }

    /// False on a standby or a sealed cluster. Those run no effects, subscriptions, sources, unique-value backfills or
    /// purges, so the checks for them are skipped.
    fn is_serving(&self) -> bool {
        self.timeline.mode() == Mode::Serving
    }

    fn has_backup(&self) -> bool {
        self.backup.url().is_some()
    }

    fn time_limit(&self) -> Duration {
        self.answer_within.min(MAX_DURATION)
    }

    fn member_ids(&self) -> BTreeSet<NodeId> {
        let members = self.manager.member_ids().into_iter();
        members.chain([self.router.node_id()]).collect()
    }
}

/// The facts that only the node's HTTP server has.
pub trait Server: Sync {
    /// The name and the reason of the first check of readiness that this node itself fails.
    fn failing_check(&self) -> Option<(String, String)>;
    /// The views, as this node lists them to an operator.
    fn list_views(&self) -> BoxFuture<'_, ProjectionList>;
    /// Why a view cannot skip an event; `None` if it can.
    fn skip_refusal(&self, view: &str) -> Option<String>;
    /// The aggregate types and the views that this node serves.
    fn definitions(&self) -> (Arc<TypeRegistry>, Vec<Arc<ProjectionDefinition>>);
    fn refused_webhooks(&self) -> Vec<RefusedWebhooks>;
}

/// The recent refusals of one inbox with one problem code.
pub struct RefusedWebhooks {
    pub inbox: String,
    pub status: u16,
    pub code: &'static str,
    pub count: u64,
    pub since: Timestamp,
}
