//! Operator actions on projections: pausing and rebuilding.
//!
//! If each node has its own SQLite file, an action affects only this node. With a shared database it affects all
//! nodes: pauses and rebuilds are recorded in the database, and the node that currently writes it acts on them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_answers::projections::{StoreRole, StoreStatus};
use phalanx_base::util::Backoff;
use tokio::sync::watch;
use tokio::time::Instant;

use super::status::offsets;
use crate::pipeline::plan::Planned;
use crate::pipeline::supervisor::SupervisorMessage;
use crate::pipeline::work::Control;
use crate::query::views::{Shared, Views};
use crate::state::build::{Build, BuildId};
use crate::state::entry::{Entry, Rebuild};
use crate::state::error::{OperationError, StoreError};

/// How long nodes that share a database may still query a replaced build.
const OLD_BUILD_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Backoff after a failed promotion of a rebuild.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// How often the rebuild of a paused view checks whether it has reached the live build's offsets.
const PAUSED_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[doc(hidden)]
impl Views {
    pub(super) fn find_projection(&self, name: &str) -> Result<Arc<Entry>, OperationError> {
        self.0.entries.get(name).ok_or(OperationError::Unknown)
    }

    /// Looks up a projection in order to modify it. Fails while the store is unavailable because of an error, since the
    /// database may belong to another cluster.
    fn find_projection_to_modify(&self, name: &str) -> Result<Arc<Entry>, OperationError> {
        let entry = self.find_projection(name)?;
        match self.standing() {
            StoreStatus {
                state: StoreRole::Starting | StoreRole::Away,
                reason: Some(reason),
                ..
            } => Err(OperationError::Away { reason }),
            _ => Ok(entry),
        }
    }

    /// Pauses or resumes a projection. The setting survives restarts.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn set_paused(&self, name: &str, paused: bool) -> Result<(), OperationError> {
        let entry = self.find_projection_to_modify(name)?;
        let name = entry.name;
        let stored = self.0.writer.ask(|reply| Control::Pause {
            name,
            paused,
            reply,
        });
        let stored = stored.await.unwrap_or(Err(StoreError::Stopping));
        stored.map_err(|error| self.operation_error(error))?;
        entry.paused.send_replace(paused);
        if paused && entry.live().sharing.loan().is_some() {
            // Take back the shards delegated to other nodes, which would notice the pause only at their next poll.
            let _alone = self.0.planning.lock().await;
            self.0.lend(entry.live().id, None).await;
        }
        Ok(())
    }

    /// Rebuilds the read model alongside the live build, and swaps them once it has caught up. Returns when the rebuild
    /// has started.
    ///
    /// # Errors
    /// See [`OperationError`].
    pub async fn rebuild(&self, name: &str) -> Result<(), OperationError> {
        self.replace(&self.find_projection_to_modify(name)?, None, false)
            .await
    }

    /// Starts a rebuild of the view. The rebuild begins with empty tables, or with a copy of the live tables if
    /// `is_copy` is set and they match the current definition. `stale` optionally names the build to replace; the call
    /// fails if the view no longer uses that build.
    pub(crate) async fn replace(
        &self,
        entry: &Arc<Entry>,
        stale: Option<BuildId>,
        is_copy: bool,
    ) -> Result<(), OperationError> {
        let _alone = self.0.planning.lock().await;
        let is_replaced = stale.is_some_and(|build| !entry.uses(build));
        if is_replaced
            || entry.rebuild.lock().is_some()
            || entry.is_withdrawn.load(Ordering::Relaxed)
        {
            return Err(OperationError::Rebuilding);
        }
        let definition = entry.definition();
        let original = Some(entry.live())
            .filter(|live| is_copy && !live.is_outdated() && live.tables == definition.tables);
        if let Some(original) = &original {
            // Take back any shards delegated to other nodes, so that the rows do not change during the copy.
            self.0.lend(original.id, None).await;
        }
        let made = self.0.writer.ask(|reply| Control::Create {
            definition,
            original,
            reply,
        });
        let made = made.await.unwrap_or(Err(StoreError::Stopping));
        let build = Arc::new(made.map_err(|error| self.operation_error(error))?);
        if !self.0.standing.is(StoreRole::Writing) {
            // This node is not the database's writer. The writer will find the new build there and run the rebuild.
            Shared::note_rebuild(entry, build);
            return Ok(());
        }
        if !self.0.start_rebuild(entry, Arc::clone(&build)) {
            // Another rebuild started first.
            self.0.writer.drop_build(build).await;
            return Err(OperationError::Rebuilding);
        }
        Ok(())
    }

    /// Returns the build that serves the view's queries. Fails if the database is unavailable.
    pub(super) fn readable(&self, name: &str) -> Result<Arc<Build>, OperationError> {
        let entry = self.find_projection(name)?;
        self.require_store()?;
        Ok(entry.live())
    }

    pub(super) fn require_store(&self) -> Result<(), OperationError> {
        // Read connections must not be opened until the database is known to be usable. See `Connector::connect`.
        let StoreStatus { state, reason, .. } = self.standing();
        if matches!(state, StoreRole::Starting | StoreRole::Away) {
            let reason = reason
                .unwrap_or_else(|| "this node has not connected to the database yet".to_owned());
            return Err(OperationError::Away { reason });
        }
        Ok(())
    }

    /// Converts a store error into the caller's error.
    pub(super) fn operation_error(&self, error: StoreError) -> OperationError {
        if self.is_shared() {
            return OperationError::Away {
                reason: error.to_string(),
            };
        }
        OperationError::Store(error)
    }
}

/// Waits until the rebuild `build` has caught up with the live build of a paused view. Returns only while the view is
/// paused and the rebuild is allowed to run during the pause.
async fn reach_paused_rows(entry: &Entry, build: &Build) {
    while !(entry.is_paused()
        && build.paused_limits().is_some()
        && build.positions().covers(&entry.live().positions()))
    {
        tokio::time::sleep(PAUSED_POLL_INTERVAL).await;
    }
}

/// Waits until `ends` holds each shard's last position, and the build has reached those positions. This node's own
/// commit positions are not used, because they may be far lower after a restart.
async fn reach_ends(build: &Build, ends: &mut watch::Receiver<Option<Vec<u64>>>) {
    // Waiting fails only if the sender was dropped, which means that the node is stopping.
    let _is_known = ends.wait_for(Option::is_some).await.is_ok();
    let ends = ends.borrow().clone().unwrap_or_default();
    for (progress, end) in build.shards.iter().zip(ends) {
        progress.wait(end).await;
    }
}

impl Shared {
    /// Starts the projectors of each view's live build, and of its rebuild if one is planned.
    pub(crate) fn fill_all(self: &Arc<Self>, planned: Vec<Planned>) {
        for planned in planned {
            if let Some(entry) = self.entries.get(planned.definition.name) {
                self.fill(&entry, &planned.live);
                if let Some(next) = planned.next {
                    self.start_rebuild(&entry, next);
                }
            }
        }
    }

    /// Starts a rebuild into `build`, unless it is already running. Returns `false` if the view is being rebuilt into
    /// a different build.
    pub(crate) fn start_rebuild(self: &Arc<Self>, entry: &Arc<Entry>, build: Arc<Build>) -> bool {
        if let Some(other) = Self::reserve(entry, &build) {
            return other == build.id;
        }
        self.spawn_rebuild(entry, build);
        true
    }

    /// Registers `build` as the view's rebuild and returns `None`. If the view already has a rebuild, changes nothing
    /// and returns that rebuild's id.
    pub(crate) fn reserve(entry: &Entry, build: &Arc<Build>) -> Option<BuildId> {
        let mut slot = entry.rebuild.lock();
        if let Some(other) = &*slot {
            return Some(other.build.id);
        }
        *slot = Some(Rebuild {
            since: Instant::now(),
            from: offsets(build),
            build: Arc::clone(build),
            task: None,
        });
        None
    }

    /// Starts projecting events into the rebuild `build`, and makes it the live build once it has caught up.
    pub(crate) fn spawn_rebuild(self: &Arc<Self>, entry: &Arc<Entry>, build: Arc<Build>) {
        phalanx_base::info!(
            projection = build.name,
            version = build.version,
            "rebuilding"
        );
        let is_background = !entry.live().is_frozen();
        build.background.store(is_background, Ordering::Relaxed);
        build.rebuild.store(true, Ordering::Relaxed);
        self.fill(entry, &build);
        let (shared, entry) = (Arc::downgrade(self), Arc::clone(entry));
        let feed = Arc::clone(&self.feed);
        let mut ends = self.on_demand.ends();
        let (id, slot) = (build.id, Arc::clone(&entry));
        let task = self.tasks.spawn("view-rebuild", async move {
            build.recovered().await;
            let mut backoff = BACKOFF;
            loop {
                // Catch up first, so that little is left to do during promotion.
                let caught_up = async {
                    for _ in 0..3 {
                        build.catch_up(&*feed).await;
                        reach_ends(&build, &mut ends).await;
                    }
                };
                tokio::select! {
                    () = caught_up => {}
                    () = reach_paused_rows(&entry, &build) => {}
                }
                let Some(shared) = shared.upgrade() else {
                    return;
                };
                if shared.promote(&entry, &build).await {
                    return;
                }
                drop(shared);
                tokio::time::sleep(backoff.next()).await;
            }
        });
        if let Some(rebuild) = slot.rebuild.lock().as_mut().filter(|r| r.build.id == id) {
            rebuild.task = Some(task.abort_handle());
        }
    }

    /// Starts the projectors of `build`. If this node no longer has the code of that build, they handle no events, and
    /// run only to delete the scoped rows of erased aggregates.
    pub(crate) fn fill(&self, entry: &Entry, build: &Arc<Build>) {
        let current = || build.has_scoped_rows().then(|| entry.definition());
        let Some(definition) = build.definition.clone().or_else(current) else {
            return;
        };
        let fill = SupervisorMessage::Fill {
            build: Arc::clone(build),
            definition,
            paused: entry.paused.subscribe(),
        };
        // Fails only during shutdown.
        let _gone = self.supervisor.send_message(fill);
    }

    /// Stops the projectors of a build. `false` if the node is stopping.
    pub(super) async fn stop_projectors(&self, build: BuildId) -> bool {
        let (reply, left) = tokio::sync::oneshot::channel();
        let told = (self.supervisor).send_message(SupervisorMessage::StopBuild { build, reply });
        told.is_ok() && left.await.is_ok()
    }

    /// Stops all projectors and rebuilds. `false` if the node is stopping.
    pub(super) async fn stop_all_projectors(&self) -> bool {
        let (reply, left) = tokio::sync::oneshot::channel();
        self.entries
            .all()
            .iter()
            .for_each(|entry| entry.abandon_rebuild());
        let told = (self.supervisor).send_message(SupervisorMessage::StopAllBuilds { reply });
        told.is_ok() && left.await.is_ok()
    }

    /// Replaces the view's live build with the rebuild `new`. The old build's projectors are stopped first, so that
    /// `new` can reach the same offsets. Returns `false` if the swap must be retried.
    pub(crate) async fn promote(self: &Arc<Self>, entry: &Arc<Entry>, new: &Arc<Build>) -> bool {
        let old = entry.live();
        // From now on, queries depend on the new build's progress.
        new.background.store(false, Ordering::Relaxed);
        new.rebuild.store(false, Ordering::Relaxed);
        // The old build keeps running while the new one flushes its last bulk load and catches up again.
        for _ in 0..2 {
            for (new, old) in new.shards.iter().zip(&old.shards) {
                new.wait(new.handled().max(old.reached())).await;
            }
        }
        if !self.stop_projectors(old.id).await {
            return true;
        }
        for (new, old) in new.shards.iter().zip(&old.shards) {
            new.wait(old.reached()).await;
        }
        // Hold the lock so that a deployment cannot abort this task after the builds are swapped in the database, but
        // before they are swapped in memory.
        let alone = self.planning.lock().await;
        let swapped = self.writer.ask(|reply| Control::Swap {
            new: Arc::clone(new),
            old: Arc::clone(&old),
            reply,
        });
        match swapped.await {
            Some(Ok(true)) => {
                entry.swap(Arc::clone(new));
                drop(alone);
                phalanx_base::info!(projection = new.name, version = new.version, "rebuilt");
                self.discard(old).await;
                true
            }
            // The node is shutting down.
            None => true,
            // This node is no longer the database's writer. The next writer continues the rebuild.
            Some(Err(_)) if !self.standing.is(StoreRole::Writing) => true,
            Some(failed) => {
                phalanx_base::error!(
                    projection = new.name,
                    ?failed,
                    "failed to switch to the rebuilt tables; retrying"
                );
                self.fill(entry, &old);
                false
            }
        }
    }

    /// Removes a build once no query uses it any more.
    async fn discard(&self, old: Arc<Build>) {
        if self.lock_demand.is_some() {
            // Other nodes need a moment to notice the swap.
            tokio::time::sleep(OLD_BUILD_GRACE_PERIOD).await;
        }
        let mut rounds = tokio::time::interval(Duration::from_millis(100));
        while Arc::strong_count(&old) > 1 {
            rounds.tick().await;
        }
        self.writer.drop_build(old).await;
    }
}
