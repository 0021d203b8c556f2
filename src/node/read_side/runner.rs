//! Runs a node's views with their background tasks, and restarts them when a deployment changes their definitions.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use phalanx_actors::projection::ProjectionRegistry;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::timeline::Timeline;
use phalanx_cluster::remote::feed::ClusterFeed;
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;
use phalanx_modules::ViewRunner;
use phalanx_projection::{ProjectionDeps, Projections, StartError, Views, ViewsHandle};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::catch_up;

/// What the views stand on.
#[derive(Debug)]
pub(crate) struct ReadSideDeps {
    pub(crate) settings: Settings,
    pub(crate) journal: Journal,
    pub(crate) timeline: Timeline,
    pub(crate) router: Router,
    pub(crate) cluster_feed: ClusterFeed,
    pub(crate) projections: ProjectionDeps,
}

#[derive(Debug, Default)]
struct State {
    /// The names and versions of the views that were started; `None` before that, and during a restart.
    started: Option<Vec<(&'static str, u32)>>,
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
    /// Those that [`Self::lend`] has handed out.
    lent: boxcar::Vec<Views>,
}

fn versions(views: &ProjectionRegistry) -> Vec<(&'static str, u32)> {
    views.iter().map(|it| (it.name, it.version)).collect()
}

impl ReadSide {
    pub(crate) fn new(deps: ReadSideDeps) -> Arc<Self> {
        Arc::new(Self {
            deps,
            handle: ViewsHandle::default(),
            state: Mutex::default(),
            lent: boxcar::Vec::new(),
        })
    }

    pub(crate) fn handle(&self) -> &ViewsHandle {
        &self.handle
    }

    /// The current views, for as long as the node lives.
    pub(crate) fn lend(&self) -> Option<&Views> {
        let views = self.handle.get()?;
        let lent = self
            .lent
            .iter()
            .map(|(_, it)| it)
            .find(|it| it.is_same(&views));
        lent.or_else(|| self.lent.get(self.lent.push(views)))
    }

    async fn run(&self, registry: &ProjectionRegistry) -> Result<(), StartError> {
        let mut state = self.state.lock().await;
        if state.started.is_some() || state.is_closed {
            return Ok(());
        }
        let ReadSideDeps {
            settings,
            journal,
            timeline,
            router,
            cluster_feed,
            projections: deps,
        } = &self.deps;
        let mut settings = settings.clone();
        // This process has had the file open all along.
        settings.projections.check_at_start &= self.handle.get().is_none();
        let missing_shards = Arc::new(AtomicUsize::new(deps.feed.unreadable_shards().len()));
        let missing = Arc::clone(&missing_shards);
        state.projections = super::start(
            &settings,
            registry,
            journal,
            timeline,
            missing,
            deps.clone(),
        )
        .await?;
        state.started = Some(versions(registry));
        let (tasks, views) = (
            Tasks::current(),
            state.projections.as_ref().map(|it| it.views().clone()),
        );
        if let Some(views) = &views {
            let catch_up = catch_up::begin(views.clone(), router.clone(), Arc::clone(&deps.feed));
            let watch = super::watch_copies(Arc::clone(&deps.feed), missing_shards);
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

    /// Ends the background tasks, and any further restart. The views still answer.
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
    fn stop_unless<'a>(&'a self, next: &'a ProjectionRegistry) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.state.lock().await;
            if state.is_closed
                || state
                    .started
                    .as_ref()
                    .is_none_or(|it| *it == versions(next))
            {
                return;
            }
            self.handle.pause().await;
            state.started = None;
            state.tasks.drain(..).for_each(|task| task.abort());
            if let Some(projections) = state.projections.take() {
                projections.stop().await;
            }
        })
    }

    fn start<'a>(&'a self, views: &'a ProjectionRegistry) -> BoxFuture<'a, Result<(), StartError>> {
        Box::pin(self.run(views))
    }
}
