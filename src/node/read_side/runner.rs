//! Runs a node's stores and their background tasks, and applies deployments and purges.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::views::{DEFAULT_STORE, ProjectionRegistry};
use phalanx_base::settings::values::roles::Role;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_base::util::blocking;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_erasure::ViewStores;
use phalanx_modules::ViewRunner;
use phalanx_projection::{StartError, StoreReport, Views, ViewsHandle};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::store::Store;
use super::stores::Stores;
use super::{ReadSideDeps, files};

/// How often to check whether a view can switch to its new store, and to retry slow or failed stores.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct State {
    /// Whether the running views match the installed module revision.
    is_current: bool,
    stores: Stores,
    tasks: Vec<JoinHandle<()>>,
    /// The task that tracks the positions of remote shards. The flag says whether it tracks all shards.
    following: Option<(bool, JoinHandle<()>)>,
    is_closed: bool,
}

/// The read side of one node.
#[derive(Debug)]
pub(crate) struct ReadSide {
    this: Weak<Self>,
    deps: Arc<ReadSideDeps>,
    handle: ViewsHandle,
    state: Mutex<State>,
    default_views: OnceLock<Views>,
    log: LogThrottle,
}

impl ReadSide {
    pub(crate) fn new(deps: ReadSideDeps) -> Arc<Self> {
        let deps = Arc::new(deps);
        let state = State {
            is_current: false,
            stores: Stores::new(Arc::clone(&deps)),
            tasks: Vec::new(),
            following: None,
            is_closed: false,
        };
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            deps,
            handle: ViewsHandle::default(),
            state: Mutex::new(state),
            default_views: OnceLock::new(),
            log: LogThrottle::default(),
        })
    }

    pub(crate) fn handle(&self) -> &ViewsHandle {
        &self.handle
    }

    /// The default store's views.
    pub(crate) fn views(&self) -> Option<&Views> {
        self.default_views.get()
    }

    async fn run(&self, registry: &ProjectionRegistry) -> Result<(), StartError> {
        let mut state = self.state.lock().await;
        if state.is_current || state.is_closed {
            return Ok(());
        }
        if super::describes_views(&self.deps.config.settings) {
            state.stores.registry = registry.clone();
        }
        let missing = self.deps.projections.feed.unreadable_shards().len();
        self.deps.missing_shards.store(missing, Ordering::Relaxed);
        self.reconcile(&mut state, None).await?;
        state.is_current = true;
        self.start_tasks(&mut state);
        Ok(())
    }

    async fn reconcile(
        &self,
        state: &mut State,
        members: Option<&[StoreReport]>,
    ) -> Result<(), StartError> {
        let (directory, served) = Box::pin(state.stores.reconcile(members)).await;
        if let Some(views) = directory.stores.get(DEFAULT_STORE) {
            self.default_views.get_or_init(|| views.clone());
        }
        self.handle.publish(directory);
        served
    }

    fn start_tasks(&self, state: &mut State) {
        let (tasks, deps) = (Tasks::current(), &self.deps);
        let has_stores = !state.stores.by_name.is_empty();
        if has_stores && state.tasks.is_empty() {
            let feed = Arc::clone(&deps.projections.feed);
            let watch = super::count_missing_shards(feed, Arc::clone(&deps.missing_shards));
            state.tasks = vec![
                tasks.spawn("view-replicas", watch),
                tasks.spawn(
                    "view-placement",
                    Self::keep_reconciling(Weak::clone(&self.this)),
                ),
            ];
        }
        // Computing a view's lag requires current shard positions, even if the view is paused or another
        // node writes it.
        let node = &deps.config.settings.node;
        let streams = node.has(Role::Query) || node.has(Role::Gateway);
        let follows_all = state.following.as_ref().map(|(all, _)| *all);
        if deps.router.has_peers() && streams && follows_all != Some(has_stores) {
            state.following.take().inspect(|(_, task)| task.abort());
            let task = tasks.spawn("feed", deps.cluster_feed.clone().follow_shards(has_stores));
            state.following = Some((has_stores, task));
        }
    }

    async fn keep_reconciling(this: Weak<Self>) {
        let mut rounds = AlignedInterval::every(RECONCILE_INTERVAL);
        loop {
            rounds.next().await;
            let Some(this) = this.upgrade() else {
                return;
            };
            let has_moves = this
                .handle
                .directory()
                .routes
                .values()
                .any(|it| it.moving_to.is_some());
            let members = match has_moves {
                true => Some(this.member_reports().await),
                false => None,
            };
            let mut state = this.state.lock().await;
            if state.is_current
                && let Err(error) = this.reconcile(&mut state, members.as_deref()).await
                && this.log.should_log("reconcile")
            {
                tracing::error!(%error, "failed to update the set of views that a store serves; trying again");
            }
        }
    }

    /// Asks each reachable member for the state of its views and view stores.
    async fn member_reports(&self) -> Vec<StoreReport> {
        let queries = &self.deps.queries;
        let ask = |node| queries.get_json::<StoreReport>(node, StoreReport::TARGET, REPORT_TIMEOUT);
        let answers = join_all(self.deps.peers.peers().into_iter().map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    /// Deletes the SQLite files that no store uses. Returns the views of each store, or `None` if any store is not
    /// open or the read side is closed.
    async fn remove_abandoned_files(&self) -> io::Result<Option<Vec<Views>>> {
        // Hold the lock throughout, so that a deployment cannot open a file that is being deleted.
        let state = self.state.lock().await;
        if state.is_closed {
            return Ok(None);
        }
        let (config, stores) = (&self.deps.config, &state.stores.by_name);
        let kept: BTreeSet<String> = stores
            .keys()
            .filter(|it| config.is_file(it))
            .cloned()
            .collect();
        let data_dir = config.settings.node.data_dir.clone();
        blocking::run(move || files::remove_sqlite(&data_dir, &kept)).await?;
        for (store, _) in stores.iter().filter(|(_, it)| !it.is_up()) {
            if self.log.should_log(&format!("down {store}")) {
                tracing::warn!(store, "the purge is waiting for a view store that is down");
            }
        }
        Ok(stores.values().map(|it| it.views().cloned()).collect())
    }

    /// Finds a configured or previously used PostgreSQL database that no member purges. Returns its marker
    /// file's name.
    async fn abandoned_database(&self) -> io::Result<Option<String>> {
        let data_dir = self.deps.config.settings.node.data_dir.clone();
        let mut markers = blocking::run(move || files::markers(&data_dir)).await?;
        let config = &self.deps.config;
        markers.extend(
            config
                .settings
                .stores
                .keys()
                .filter_map(|it| config.marker(it)),
        );
        if let Some(marker) = config.marker(DEFAULT_STORE)
            && !config.hosts(DEFAULT_STORE)
        {
            markers.push(marker);
        }
        markers.retain(|it| !self.handle.directory().report.databases.contains(it));
        if !markers.is_empty() {
            for member in self.member_reports().await {
                markers.retain(|it| !member.databases.contains(it));
            }
        }
        Ok(markers.pop())
    }

    async fn check_purged(&self, shard: ShardId, position: u64) -> io::Result<bool> {
        let Some(stores) = self.remove_abandoned_files().await? else {
            return Ok(false);
        };
        if let Some(file) = self.abandoned_database().await? {
            if self.log.should_log(&file) {
                tracing::warn!(
                    file,
                    "the purge is waiting for a view database that no reachable member uses. To keep the \
                     database, set its store's `url` and list a member in the store's `nodes`. Otherwise, drop the \
                      `phalanx` schema, remove the store from the settings, and delete the file named in `file` from \
                      the data directory if it exists"
                );
            }
            return Ok(false);
        }
        let purged = join_all(stores.iter().map(Views::purged_through)).await;
        Ok(purged
            .iter()
            .all(|it| it.get(shard as usize) >= Some(&position)))
    }

    /// Stops the background tasks and refuses further changes. Views remain queryable.
    pub(crate) async fn close(&self) {
        let mut state = self.state.lock().await;
        state.is_closed = true;
        let following = state.following.iter().map(|(_, task)| task);
        state
            .tasks
            .iter()
            .chain(following)
            .for_each(JoinHandle::abort);
        state.stores.by_name.values().for_each(Store::close);
    }

    pub(crate) async fn stop(&self) {
        let stores = std::mem::take(&mut self.state.lock().await.stores.by_name);
        join_all(stores.into_values().map(Store::stop)).await;
    }
}

impl ViewRunner for ReadSide {
    fn withdraw<'a>(&'a self, next: &'a ProjectionRegistry) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if !state.is_closed {
                state.is_current = false;
                state.stores.withdraw(next).await;
            }
        })
    }

    fn start<'a>(&'a self, views: &'a ProjectionRegistry) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(self.run(views))
    }
}

impl ViewStores for ReadSide {
    fn are_purged(&self, shard: ShardId, position: u64) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(self.check_purged(shard, position))
    }

    fn awaiting_rebuild(&self) -> BoxFuture<'_, Vec<String>> {
        let stores: Vec<Views> = self.handle.directory().stores.values().cloned().collect();
        Box::pin(async move {
            let names = join_all(stores.iter().map(Views::awaiting_purge_rebuild)).await;
            names.concat()
        })
    }
}
