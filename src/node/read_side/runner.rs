//! Runs a node's views with their background tasks, and tells them of deployments.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};

use phalanx_actors::projection::ProjectionRegistry;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::roles::Role;
use phalanx_cluster::remote::feed::ClusterFeed;
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;
use phalanx_modules::ViewRunner;
use phalanx_projection::{
    NodeOptions, ProjectionDeps, Projections, StartError, Views, ViewsHandle,
};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::catch_up;

/// What the views stand on.
#[derive(Debug)]
pub(crate) struct ReadSideDeps {
    pub(crate) settings: Settings,
    pub(crate) journal: Journal,
    pub(crate) node: NodeOptions,
    pub(crate) router: Router,
    pub(crate) cluster_feed: ClusterFeed,
    pub(crate) projections: ProjectionDeps,
}

#[derive(Debug, Default)]
struct State {
    /// Whether the views are those of the installed revision.
    is_current: bool,
    projections: Option<Projections>,
    tasks: Vec<JoinHandle<()>>,
    /// Follows other members' shards. The flag says whether it follows all of them.
    following: Option<(bool, JoinHandle<()>)>,
    is_closed: bool,
}

/// The read side of one node.
#[derive(Debug)]
pub(crate) struct ReadSide {
    deps: ReadSideDeps,
    handle: ViewsHandle,
    state: Mutex<State>,
    views: OnceLock<Views>,
}

impl ReadSide {
    pub(crate) fn new(deps: ReadSideDeps) -> Arc<Self> {
        Arc::new(Self {
            deps,
            handle: ViewsHandle::default(),
            state: Mutex::default(),
            views: OnceLock::new(),
        })
    }

    pub(crate) fn handle(&self) -> &ViewsHandle {
        &self.handle
    }

    pub(crate) fn views(&self) -> Option<&Views> {
        self.views.get()
    }

    async fn run(&self, registry: &ProjectionRegistry) -> Result<(), StartError> {
        let mut state = self.state.lock().await;
        if state.is_current || state.is_closed {
            return Ok(());
        }
        let ReadSideDeps {
            settings,
            journal,
            node,
            router,
            cluster_feed,
            projections: deps,
        } = &self.deps;
        if let Some(views) = self.views.get() {
            let redefined = Box::pin(views.redefine(registry)).await;
            let path = settings
                .node
                .data_dir
                .join(super::FILE)
                .display()
                .to_string();
            redefined.map_err(|source| StartError::Open { path, source })?;
            state.is_current = true;
            return Ok(());
        }
        let missing_shards = Arc::new(AtomicUsize::new(deps.feed.unreadable_shards().len()));
        let missing = Arc::clone(&missing_shards);
        state.projections = super::start(
            settings,
            registry,
            journal,
            node.clone(),
            missing,
            deps.clone(),
        )
        .await?;
        state.is_current = true;
        let (tasks, views) = (
            Tasks::current(),
            state.projections.as_ref().map(|it| it.views().clone()),
        );
        if let Some(views) = &views {
            let catch_up = catch_up::begin(views.clone(), router.clone(), Arc::clone(&deps.feed));
            let watch = super::watch_copies(Arc::clone(&deps.feed), missing_shards);
            self.views.get_or_init(|| views.clone());
            state.tasks = vec![
                tasks.spawn("view-catch-up", catch_up),
                tasks.spawn("view-replicas", watch),
            ];
        }
        // A view's lag needs current positions, also while the view is paused or another node writes it.
        let follows_all = views.is_some();
        let streams = settings.node.has(Role::Query) || settings.node.has(Role::Gateway);
        if router.has_peers()
            && streams
            && state
                .following
                .as_ref()
                .is_none_or(|(all, _)| *all != follows_all)
        {
            state.following.take().inspect(|(_, task)| task.abort());
            let task = tasks.spawn("feed", cluster_feed.clone().follow_shards(follows_all));
            state.following = Some((follows_all, task));
        }
        self.handle.resume(views);
        Ok(())
    }

    /// Ends the background tasks, and any further change. The views still answer.
    pub(crate) async fn close(&self) {
        let mut state = self.state.lock().await;
        state.is_closed = true;
        let following = state.following.iter().map(|(_, task)| task);
        state
            .tasks
            .iter()
            .chain(following)
            .for_each(JoinHandle::abort);
    }

    pub(crate) async fn stop(&self) {
        if let Some(projections) = self.state.lock().await.projections.take() {
            projections.stop().await;
        }
    }
}

impl ViewRunner for ReadSide {
    fn withdraw<'a>(&'a self, next: &'a ProjectionRegistry) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if state.is_closed {
                return;
            }
            state.is_current = false;
            match self.views.get() {
                Some(views) => views.withdraw(next).await,
                None => self.handle.pause().await,
            }
        })
    }

    fn start<'a>(&'a self, views: &'a ProjectionRegistry) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(self.run(views))
    }
}
