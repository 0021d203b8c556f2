//! One registered projection: its live build, the build that will replace it, and whether it is
//! paused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use phalanx_actors::names::Position;
use phalanx_actors::views::ProjectionDefinition;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::build::{Build, BuildId};
use super::coverage::Coverage;
use crate::query::lookup_batcher::LookupBatcher;

/// A build being filled to replace the live one.
#[derive(Debug, Clone)]
pub(crate) struct Rebuild {
    pub(crate) build: Arc<Build>,
    pub(crate) since: Instant,
    /// The offsets at `since`, by shard.
    pub(crate) from: Vec<u64>,
    /// The task that makes `build` live once it has caught up. `None` unless that task runs on this node.
    pub(crate) task: Option<AbortHandle>,
}

/// Why a view temporarily serves no queries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Withheld {
    /// The SQLite file is being checked for corruption.
    Checked,
    /// The SQLite file was corrupt, and the new rows have not caught up.
    Rebuilt,
}

impl Withheld {
    /// The message for clients.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Checked => "the read models are being checked for damage",
            Self::Rebuilt => "the read models were damaged and are being rebuilt",
        }
    }
}

/// The stored views of a node, which a deployment may change.
#[derive(Debug)]
pub(crate) struct Entries(watch::Sender<BTreeMap<&'static str, Arc<Entry>>>);

impl Entries {
    pub(crate) fn new(entries: impl Iterator<Item = Entry>) -> Self {
        Self(watch::Sender::new(
            entries.map(|it| (it.name, Arc::new(it))).collect(),
        ))
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Entry>> {
        self.0.borrow().get(name).cloned()
    }

    /// Sorted by name.
    pub(crate) fn all(&self) -> Vec<Arc<Entry>> {
        self.0.borrow().values().cloned().collect()
    }

    pub(crate) fn definitions(&self) -> Vec<Arc<ProjectionDefinition>> {
        self.0.borrow().values().map(|it| it.definition()).collect()
    }

    pub(crate) fn insert(&self, entry: Arc<Entry>) {
        self.0
            .send_modify(|all| drop(all.insert(entry.name, entry)));
    }

    /// Removes a view and ends its change streams.
    pub(crate) fn remove(&self, entry: &Entry) {
        self.0.send_modify(|all| drop(all.remove(entry.name)));
        entry.is_removed.store(true, Ordering::Relaxed);
        entry.live.send_modify(|_| {});
    }

    /// Returns when a view is inserted or removed after this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let mut all = self.0.subscribe();
        async move { drop(all.changed().await) }
    }
}

/// A registered projection with its builds and its paused state.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) name: &'static str,
    definition: RwLock<Arc<ProjectionDefinition>>,
    /// Whether a deployment has stopped this view's projectors, and has not installed the new definition yet.
    pub(crate) is_withdrawn: AtomicBool,
    pub(crate) is_removed: AtomicBool,
    /// Whether an automatic repair task is running for this view; see [`crate::control::upkeep`].
    pub(crate) is_in_upkeep: AtomicBool,
    /// The view's reserved permit for list queries; see [`crate::store::sqlite::list_slots`].
    pub(crate) list_slot: Semaphore,
    live: watch::Sender<Arc<Build>>,
    withheld: watch::Sender<Option<Withheld>>,
    /// Whether the live build has caught up with the log; `None` if that is not tracked. Replace `live` only inside
    /// `coverage.send_modify`, which holds this channel's lock.
    coverage: watch::Sender<Option<Coverage>>,
    pub(crate) rebuild: Mutex<Option<Rebuild>>,
    pub(crate) paused: watch::Sender<bool>,
    /// The recent rate of handled events per second, stored as the bits of a float.
    pub(crate) rate: AtomicU64,
    /// Pending lookups by key.
    pub(crate) rows: LookupBatcher,
}

impl Entry {
    pub(crate) fn new(
        definition: Arc<ProjectionDefinition>,
        live: Arc<Build>,
        paused: bool,
    ) -> Self {
        Self {
            name: definition.name,
            definition: RwLock::new(definition),
            is_withdrawn: AtomicBool::new(false),
            is_removed: AtomicBool::new(false),
            is_in_upkeep: AtomicBool::new(false),
            list_slot: Semaphore::new(1),
            live: watch::Sender::new(live),
            withheld: watch::Sender::new(None),
            coverage: watch::Sender::new(None),
            rebuild: Mutex::new(None),
            paused: watch::Sender::new(paused),
            rate: AtomicU64::new(0),
            rows: LookupBatcher::default(),
        }
    }

    pub(crate) fn definition(&self) -> Arc<ProjectionDefinition> {
        Arc::clone(&self.definition.read())
    }

    pub(crate) fn redefine(&self, definition: Arc<ProjectionDefinition>) {
        *self.definition.write() = definition;
    }

    /// Aborts the rebuild. Its build stays in the store.
    pub(crate) fn abandon_rebuild(&self) {
        if let Some(task) = self.rebuild.lock().take().and_then(|rebuild| rebuild.task) {
            task.abort();
        }
    }

    pub(crate) fn withheld(&self) -> Option<Withheld> {
        *self.withheld.borrow()
    }

    pub(crate) fn withhold(&self, why: Withheld) {
        self.withheld.send_replace(Some(why));
    }

    /// Waits until the view is no longer withheld.
    pub(crate) async fn released(&self) {
        let mut withheld = self.withheld.subscribe();
        // The sender lives as long as `self`: waiting cannot fail.
        let _released = withheld.wait_for(Option::is_none).await;
    }

    /// Lets the view serve queries again, unless `build` is no longer its live build. Returns whether that changed
    /// anything.
    pub(crate) fn release(&self, build: &Arc<Build>) -> bool {
        self.withheld.send_if_modified(|withheld| {
            Arc::ptr_eq(&self.live.borrow(), build) && withheld.take().is_some()
        })
    }

    /// Whether the live build has caught up with the log, has not yet, or has only stale rows.
    pub(crate) fn coverage(&self) -> Coverage {
        let coverage = *self.coverage.borrow();
        let live = self.live();
        // During a rebuild, the live build may be an older version whose rows are no longer updated.
        let stands_still = || live.is_frozen() && self.rebuild.lock().is_some();
        match coverage {
            Some(_) if live.has_stopped() => Coverage::Stale,
            // The build froze after startup, before it had caught up. It never will, so serve its rows as stale.
            Some(Coverage::Partial) if live.definition.is_some() && live.is_frozen() => {
                Coverage::Stale
            }
            Some(Coverage::Whole) if stands_still() || live.has_too_new_letters() => {
                Coverage::Stale
            }
            coverage => coverage.unwrap_or(Coverage::Whole),
        }
    }

    /// Whether the live build has scoped rows, and may not reach an erasure in the log for a long time.
    pub(crate) fn misses_erasures(&self) -> bool {
        let live = self.live();
        let is_halted = self.is_paused()
            || live.is_frozen()
            || live.has_stopped()
            || (live.is_outdated() && self.coverage() != Coverage::Whole);
        is_halted && live.has_scoped_rows()
    }

    /// Starts tracking whether the view has caught up. From now on, only `mark_whole` marks it as caught up.
    pub(crate) fn track_coverage(&self) {
        self.coverage.send_modify(|coverage| {
            *coverage = Some(Coverage::at_start(&self.live(), *self.paused.borrow()));
        });
    }

    /// Marks the view as caught up, unless `build` is no longer its live build.
    pub(crate) fn mark_whole(&self, build: &Arc<Build>) -> bool {
        self.coverage.send_if_modified(|coverage| {
            !build.is_unknown()
                && Arc::ptr_eq(&self.live(), build)
                && coverage.replace(Coverage::Whole) != Some(Coverage::Whole)
        })
    }

    /// Downgrades `Whole` coverage to `Stale`.
    pub(crate) fn mark_stale(&self) {
        self.coverage.send_modify(|coverage| {
            if *coverage == Some(Coverage::Whole) {
                *coverage = Some(Coverage::Stale);
            }
        });
    }

    /// Waits until the coverage is not `Partial`.
    pub(crate) async fn covered(&self) {
        let mut coverage = self.coverage.subscribe();
        // The sender lives as long as `self`: waiting cannot fail.
        let _covered = coverage.wait_for(|it| *it != Some(Coverage::Partial)).await;
    }

    /// The build that serves queries.
    pub(crate) fn live(&self) -> Arc<Build> {
        Arc::clone(&self.live.borrow())
    }

    /// The live build and any rebuild.
    pub(crate) fn builds(&self) -> Vec<Arc<Build>> {
        let rebuild = self.rebuild.lock();
        let next = rebuild.as_ref().map(|rebuild| Arc::clone(&rebuild.build));
        std::iter::once(self.live()).chain(next).collect()
    }

    /// Whether `build` is this view's live build or its rebuild in progress.
    pub(crate) fn uses(&self, build: BuildId) -> bool {
        self.builds().iter().any(|it| it.id == build)
    }

    pub(crate) fn is_paused(&self) -> bool {
        *self.paused.borrow()
    }

    /// Subscribes to replacements of the live build.
    pub(crate) fn swaps(&self) -> watch::Receiver<Arc<Build>> {
        self.live.subscribe()
    }

    /// The number of events that the live build and any rebuild have handled since startup. It can decrease: when a
    /// rebuild goes live, the old build's count is lost.
    pub(crate) fn handled(&self) -> u64 {
        let rebuild = self.rebuild.lock().clone();
        let rebuilt = rebuild.map_or(0, |rebuild| rebuild.build.handled.load(Ordering::Relaxed));
        self.live().handled.load(Ordering::Relaxed) + rebuilt
    }

    /// Makes `new` live and clears the rebuild.
    pub(crate) fn swap(&self, new: Arc<Build>) {
        self.show(new);
        *self.rebuild.lock() = None;
    }

    /// Replaces the live build, keeping any rebuild.
    pub(crate) fn show(&self, live: Arc<Build>) {
        self.coverage.send_modify(|coverage| {
            let (old, is_paused) = (self.live(), *self.paused.borrow());
            *coverage = coverage.map(|it| it.after_swap(&old, &live, is_paused));
            self.live.send_replace(live);
        });
    }

    /// Like [`Self::show`], but for a deployment. If the build id is unchanged, a view that had caught up still counts
    /// as caught up. That applies even if `live` has lower offsets than the build it replaces, as can happen when the
    /// previous revision's code is slow to load.
    pub(crate) fn show_redefined(&self, live: Arc<Build>) {
        if live.id != self.live().id {
            return self.show(live);
        }
        self.coverage
            .send_modify(|_| drop(self.live.send_replace(live)));
    }

    /// Whether the live build has applied a position.
    pub(crate) fn has_reached(&self, position: Position) -> bool {
        let live = self.live();
        let progress = live.progress(position.shard);
        progress.is_some_and(|progress| progress.reached() >= position.number)
    }

    /// Waits until the live build has applied `position`. If the live build is replaced, waits on the new one.
    pub(crate) async fn wait(&self, position: Position) {
        let mut changes = self.live.subscribe();
        loop {
            let live = Arc::clone(&changes.borrow_and_update());
            let Some(progress) = live.progress(position.shard) else {
                return std::future::pending().await;
            };
            tokio::select! {
                () = progress.wait(position.number) => return,
                // The sender lives as long as `self`: waiting cannot fail.
                _changed = changes.changed() => {}
            }
        }
    }
}
