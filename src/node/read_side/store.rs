//! Opens one view store, and changes the set of views that it serves.
//!
//! Changes run one at a time. Each runs in its own task, so that the caller can stop waiting if the store hangs.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::views::{DEFAULT_STORE, ProjectionRegistry};
use phalanx_answers::projections::StoreRole;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_projection::{
    Coverage, NodeOptions, Projections, StartError, StoreAddress, ViewLocation, Views,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::{ReadSideDeps, catch_up};

/// How long startup or a deployment waits for a store to change its views. A slower change continues in the background.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Store {
    name: String,
    deps: Arc<ReadSideDeps>,
    /// For a PostgreSQL store, the name of its marker file, which records that the database may hold rows to purge.
    pub(super) marker: Option<String>,
    is_marked: bool,
    projections: Option<Projections>,
    catch_up: Option<JoinHandle<()>>,
    /// The views that this store serves.
    served: ProjectionRegistry,
    /// Whether the store is open and projects every view in `served`.
    is_settled: bool,
    change: Option<Change>,
    failure: Option<String>,
    log: LogThrottle,
}

/// The result of changing a store's views. It is `Some` if the change also opened the store.
type Changed = Result<Option<Projections>, StartError>;

#[derive(Debug)]
struct Change {
    task: JoinHandle<Changed>,
    /// The views to serve after the change, or `None` if the change only stops views (see `withdraw`).
    next: Option<ProjectionRegistry>,
    /// When to stop waiting, or `None` if the node cannot continue without this change.
    deadline: Option<Instant>,
}

impl Store {
    pub(super) fn new(name: &str, deps: Arc<ReadSideDeps>) -> Self {
        let marker = deps.config.marker(name);
        Self {
            name: name.to_owned(),
            deps,
            marker,
            is_marked: false,
            projections: None,
            catch_up: None,
            served: ProjectionRegistry::default(),
            is_settled: false,
            change: None,
            failure: None,
            log: LogThrottle::default(),
        }
    }

    pub(super) fn views(&self) -> Option<&Views> {
        self.projections.as_ref().map(Projections::views)
    }

    /// Whether the store is neither open nor being opened.
    pub(super) fn is_closed(&self) -> bool {
        self.projections.is_none() && self.change.is_none()
    }

    pub(super) fn location(&self, view: &str) -> ViewLocation {
        match (
            self.views().filter(|_| self.served.get(view).is_some()),
            &self.failure,
        ) {
            (Some(views), _) => ViewLocation::Here(views.clone()),
            (None, Some(failure)) => ViewLocation::Pending(failure.clone()),
            (None, None) => ViewLocation::Pending("the store is slow to answer".to_owned()),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        let state = self.views().map(|it| it.standing().state);
        matches!(state, Some(StoreRole::Writing | StoreRole::Following))
    }

    pub(super) fn has_caught_up(&self, view: &str) -> bool {
        let coverage = self.views().and_then(|it| it.coverage(view));
        self.is_settled && self.is_up() && coverage == Some(Coverage::Whole)
    }

    /// Stops updating the views that `next` changes or removes.
    pub(super) async fn withdraw(&mut self, next: ProjectionRegistry) {
        if let Some(views) = self.views().filter(|_| self.change.is_none()).cloned() {
            self.begin(None, async move {
                views.withdraw(&next).await;
                Ok(None)
            });
            let _cannot_fail = self.finish().await;
        }
    }

    /// Switches the store to the views in `next`. The switch may be slow or fail even if this returns `Ok`, so call
    /// this periodically: each call completes or retries the switch.
    pub(super) async fn serve(&mut self, next: ProjectionRegistry) -> Result<(), StartError> {
        self.finish().await?;
        let is_same = (self.served.iter().map(Arc::as_ptr)).eq(next.iter().map(Arc::as_ptr));
        if self.change.is_none() && !(self.is_settled && is_same) {
            let (deps, name) = (Arc::clone(&self.deps), self.name.clone());
            self.begin(
                Some(next.clone()),
                change(deps, name, self.views().cloned(), next),
            );
            self.finish().await?;
        }
        self.mark().await;
        Ok(())
    }

    fn begin(
        &mut self,
        next: Option<ProjectionRegistry>,
        work: impl Future<Output = Changed> + Send + 'static,
    ) {
        let is_required = match self.marker {
            // Opening a PostgreSQL store does not connect to the database, so waiting for it cannot hang.
            // It fails only if a view's definition is invalid.
            Some(_) => self.projections.is_none(),
            None => self.name == DEFAULT_STORE,
        };
        self.is_settled = false;
        self.change = Some(Change {
            task: Tasks::current().spawn("view-store", Box::pin(work)),
            next,
            deadline: (!is_required).then(|| Instant::now() + CHANGE_TIMEOUT),
        });
    }

    /// Waits for the pending change, if any. If the change has a deadline, this waits no longer than that, and only
    /// logs errors. Otherwise it waits until the change ends, and returns any error.
    async fn finish(&mut self) -> Result<(), StartError> {
        let Some(change) = &mut self.change else {
            return Ok(());
        };
        let joined = match change.deadline {
            Some(deadline) => timeout_at(deadline, &mut change.task).await,
            None => Ok((&mut change.task).await),
        };
        let Ok(joined) = joined else {
            return Ok(());
        };
        let (next, is_required) = (change.next.take(), change.deadline.is_none());
        self.change = None;
        let changed = joined.unwrap_or_else(|error| Err(StartError::Actor(error.to_string())));
        self.failure = changed.as_ref().err().map(ToString::to_string);
        match changed {
            Ok(opened) => self.adopt(opened, next),
            Err(error) if is_required => return Err(error),
            Err(error) if self.log.should_log("failed") => {
                tracing::error!(store = self.name, %error, "a view store failed; trying again");
            }
            Err(_) => {}
        }
        if self.projections.is_none() {
            phalanx_projection::show_store(&self.name, StoreRole::Away);
        }
        Ok(())
    }

    fn adopt(&mut self, opened: Option<Projections>, next: Option<ProjectionRegistry>) {
        if let Some(projections) = opened {
            let feed = Arc::clone(&self.deps.projections.feed);
            let task = catch_up::begin(projections.views().clone(), self.deps.router.clone(), feed);
            self.catch_up = Some(Tasks::current().spawn("view-catch-up", task));
            self.projections = Some(projections);
        }
        if let Some(next) = next {
            (self.served, self.is_settled) = (next, true);
        }
    }

    async fn mark(&mut self) {
        if !self.is_marked && !self.served.is_empty() && self.is_up() {
            self.is_marked = self.deps.config.mark(&self.name).await;
        }
    }

    /// Aborts the catch-up task. The views can still be queried.
    pub(super) fn close(&self) {
        self.catch_up.iter().for_each(JoinHandle::abort);
    }

    pub(super) async fn stop(mut self) {
        let _stopping = self.finish().await;
        self.mark().await;
        self.close();
        if let Some(change) = &self.change {
            change.task.abort();
        }
        if let Some(projections) = self.projections.take() {
            projections.stop().await;
        }
    }
}

/// Switches the store to the views in `next`, opening it if necessary.
async fn change(
    deps: Arc<ReadSideDeps>,
    store: String,
    open: Option<Views>,
    next: ProjectionRegistry,
) -> Changed {
    let missing_shards = Arc::clone(&deps.missing_shards);
    let options = deps.config.options(&store, &deps.journal, missing_shards)?;
    if let Some(views) = open {
        let path = options.path.display().to_string();
        let redefined = Box::pin(views.redefine(&next)).await;
        redefined.map_err(|source| StartError::Open { path, source })?;
        return Ok(None);
    }
    let url = deps.config.url(&store);
    for warning in StoreAddress::warnings(url) {
        match store.as_str() {
            DEFAULT_STORE => tracing::warn!("projections.store: {warning}"),
            store => tracing::warn!("stores.{store}.url: {warning}"),
        }
    }
    let node = NodeOptions {
        password_file: StoreAddress::password_file(url),
        store,
        ..deps.node.clone()
    };
    let opened = Projections::start_on(node, &next, options, deps.projections.clone());
    Ok(Some(opened.await?))
}
