//! Prepares a standby's data directory, and reports whether the node's views, code and purges allow a
//! switchover.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_answers::projections::{Activity, StoreRole};
use phalanx_auth::Authenticator;
use phalanx_backup::switch::{self, Facts, Host, StandbyError};
use phalanx_backup::{Store, refuse_older_directory};
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{self, STANDBY_GAP, Timeline};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;
use phalanx_modules::Modules;
use phalanx_projection::ViewsHandle;

use super::{NodeError, members};

/// A view that lags by more events than this blocks a planned switch.
const MAX_VIEW_LAG_EVENTS: u64 = 10_000;
const PURGE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// What a node knows of its cluster's timeline and standby role before it connects to its peers.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) timeline: Timeline,
    /// The source cluster's backup store, if `standby.from` names one.
    pub(super) source_store: Option<Store>,
    /// Whether the cluster may be a standby. It is `false` without `[standby]`, and also if `[standby]` was added to
    /// an existing ordinary cluster, which must go on serving.
    pub(super) may_be_standby: bool,
}

/// Opens the timeline and loads the cluster's role. If this node is bootstrapping a standby cluster, it first
/// registers that standby in the source cluster's backup. A node with data looks for its cluster's successor, and compares itself with its backup.
pub(super) async fn prepare(
    settings: &Settings,
    journal: &Journal,
    backup_store: Option<&Store>,
) -> Result<Prepared, NodeError> {
    let (data_dir, standby) = (&settings.node.data_dir, &settings.standby);
    let source_store = Store::configured(&standby.store()).map_err(StandbyError::Store)?;
    let is_blank = journal.blank_check(settings.cluster.shards)();
    let mut timeline = members::timeline(settings, journal)?;
    if is_blank
        && settings.cluster.bootstrap
        && timeline.start() == 0
        && let Some(store) = &source_store
    {
        let start = Box::pin(switch::register(store, standby, journal.layout())).await?;
        timeline::store(data_dir, start.into()).map_err(StandbyError::Directory)?;
        timeline = members::timeline(settings, journal)?;
    }
    let may_be_standby = standby.is_on() && (is_blank || timeline.start() >= STANDBY_GAP);
    switch::load_role(data_dir, &timeline, may_be_standby);
    if !is_blank {
        let followed = source_store.as_ref();
        Box::pin(switch::look_for_successor(
            data_dir,
            backup_store,
            followed,
            &timeline,
            journal,
        ))
        .await;
        // A member may simply lag, and catches up from the others.
        let is_alone =
            settings.cluster.peers.is_empty() && MembershipCache::holders_known_in(data_dir) <= 1;
        if let Some(store) = backup_store.filter(|_| is_alone) {
            let start = timeline.start();
            Box::pin(refuse_older_directory(store, settings, journal, start)).await?;
        }
    }
    Ok(Prepared {
        timeline,
        source_store,
        may_be_standby,
    })
}

/// The settings that a standby compares with its source's, without the policy.
pub(super) fn facts(settings: &Settings) -> Facts {
    let limits = [
        ("modules.heap_bytes", settings.modules.heap_bytes as u64),
        ("modules.cpu_limit_ms", settings.modules.cpu_limit_ms),
        (
            "journal.idempotency_retention_s",
            settings.journal.key_lifetime().as_secs(),
        ),
    ];
    Facts {
        auth: settings.auth.is_on(),
        sinks: settings.sinks.keys().cloned().collect(),
        endpoints: settings.endpoints.keys().cloned().collect(),
        sources: settings.sources.keys().cloned().collect(),
        limits: limits.map(|(key, value)| (key.to_owned(), value)).into(),
        ..Facts::default()
    }
}

#[derive(Debug)]
pub(super) struct NodeHost {
    pub(super) router: Router,
    pub(super) model: CommandModel,
    pub(super) views: ViewsHandle,
    pub(super) modules: Arc<Modules>,
    pub(super) facts: Facts,
    pub(super) authenticator: Option<Arc<Authenticator>>,
}

impl Host for NodeHost {
    fn is_purged(&self) -> BoxFuture<'_, bool> {
        Box::pin(phalanx_erasure::is_purged(
            &self.router,
            PURGE_CHECK_TIMEOUT,
        ))
    }

    fn facts(&self) -> Facts {
        let policy = self.authenticator.as_ref().map(|it| it.fingerprints());
        let directory = self.views.directory();
        let views = directory.stores.values().flat_map(|it| it.statuses());
        let parked = views.filter(|it| it.dead_letters > 0);
        Facts {
            policy: policy.unwrap_or_default(),
            parked: (parked.map(|it| (it.name, it.dead_letters))).collect(),
            ..self.facts.clone()
        }
    }

    fn transactions(&self) -> Vec<String> {
        let types = self.model.current_types();
        types.transactions().map(|it| it.name.to_owned()).collect()
    }

    fn check_code(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.modules.try_loading())
    }

    fn code_faults(&self) -> Vec<String> {
        self.modules.load_failures()
    }

    fn blockers(&self) -> Vec<String> {
        // These pass by themselves, at the latest with the promotion. A build that cannot read the events exits.
        let checks = self.model.failed_code_checks();
        let mut blockers: Vec<String> = checks.filter_map(|(_, check)| check.err()).collect();
        blockers.extend(self.code_faults());
        for (store, views) in &self.views.directory().stores {
            if matches!(
                views.standing().state,
                StoreRole::Starting | StoreRole::Away
            ) {
                blockers.push(format!("the view store `{store}` is not available"));
                continue;
            }
            views.look();
            for view in views.statuses() {
                let state = match view.state {
                    Activity::Paused => "paused",
                    Activity::Failing => "failing",
                    Activity::Outdated | Activity::Repairing => "being built",
                    _ if !view.whole => "being built",
                    _ if view.lag.events > MAX_VIEW_LAG_EVENTS => "far behind",
                    Activity::Running | Activity::Checking => continue,
                };
                blockers.push(format!("the view `{}` is {state}", view.name));
            }
        }
        blockers
    }
}
