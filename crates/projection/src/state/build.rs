//! A build: one set of a projection's tables, with its offset in each shard and the waiters on
//! those offsets.
//!
//! Invariant: a position is published only after the transaction with its rows has committed, and
//! never moves backwards while the process runs.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::projection::Table;
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::views::{Change, ProjectionDefinition};
use phalanx_base::claim_source::ClaimSource;
use tokio::sync::watch;
use tokio::time::Instant;

use super::changes::Changes;
use super::claim_overlay::Overlay;
use super::loan::Sharing;
use super::notes::BuildNotes;
use super::purges::Positions;
use super::sample::Candidates;
use super::stored::{BuildState, STAGED_TABLE, StoredBuild};

pub(crate) type BuildId = i64;

/// How often to check whether the commit positions of all shards are known.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The longest that `awaits_comparison` holds back events. The comparison may never finish, because the streams that
/// it replays may be unreadable.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(30);

/// The id of placeholder builds.
const UNKNOWN: BuildId = 0;

/// One set of a projection's tables and its progress in each shard.
pub(crate) struct Build {
    pub(crate) id: BuildId,
    /// The projection's name.
    pub(crate) name: String,
    /// The projection's version when this build was created.
    pub(crate) version: u32,
    /// The table schemas at creation.
    pub(crate) tables: Vec<Table>,
    /// See [`Build::view`].
    view: Option<Box<Table>>,
    /// Replaces `view` once a deployment has announced the next definition.
    next_view: OnceLock<Box<Table>>,
    /// The definition that wrote the rows; `None` if its code is no longer available.
    pub(crate) definition: Option<Arc<ProjectionDefinition>>,
    /// Whether this build differs from the view's current definition in its version or columns.
    is_former: bool,
    pub(crate) shards: Vec<Progress>,
    /// The recently changed rows.
    pub(crate) changes: Arc<Changes>,
    /// Events handled since the process began.
    pub(crate) handled: AtomicU64,
    /// The number of aggregates with a dead letter.
    pub(crate) letters: AtomicU64,
    /// Changes with the dead letters that this node stores.
    pub(crate) letters_sum: AtomicU64,
    pub(crate) too_new: TooNew,
    pub(crate) bounds: ReadBounds,
    pub(crate) sharing: Sharing,
    /// The build's stored metadata, as last committed. It is loaded with the offsets before a projector starts.
    pub(crate) notes: Mutex<Option<BuildNotes>>,
    pub(crate) candidates: Mutex<Candidates>,
    /// In-memory rows from which authorization claims are read while this build's stored rows are outdated.
    pub(crate) overlays: Box<tokio::sync::Mutex<HashMap<ClaimSource, Overlay>>>,
    /// See [`Build::awaits_comparison`].
    awaiting_since: OnceLock<Instant>,
    /// See [`Build::is_background`].
    pub(crate) background: AtomicBool,
    /// See [`Build::is_rebuild`].
    pub(crate) rebuild: AtomicBool,
    /// Tells stopping projectors to abandon a slow batch.
    pub(crate) is_stopping: AtomicBool,
    /// Stops the initial population of this build, because a rebuild of the same view will catch up sooner.
    pub(crate) is_suspended: AtomicBool,
    /// An earlier writer left a bulk load half flushed, so the offsets may be ahead of the rows.
    pub(crate) awaits_recovery: AtomicBool,
    /// The error with which flushing the bulk load currently fails, if any.
    pub(crate) flush_failure: Box<Mutex<Option<String>>>,
}

/// Events that a view lacks because the binary was too old to read them.
#[derive(Debug, Default)]
pub(crate) struct TooNew {
    /// The number of dead letters whose events were too new to read.
    pub(crate) letters: AtomicU64,
    /// Whether this process has retried the dead letters counted in `letters`.
    pub(crate) is_retried: AtomicBool,
    /// The position of the unreadable event at which a time-ordered view has stopped.
    pub(crate) stop: Mutex<Option<Position>>,
}

/// Log positions, set by purges, that restrict which events a view build reads.
#[derive(Debug, Default)]
pub(crate) struct ReadBounds {
    /// For each shard, the last purge that the build's rows reflect; see [`super::purges`]. It is loaded with the
    /// offsets, before the log is read.
    pub(crate) horizon: Mutex<Positions>,
    /// How far this process has searched the log for erasures that the build has not reached.
    pub(crate) searched: Box<tokio::sync::Mutex<Positions>>,
    /// See [`Build::read_while_paused`].
    while_paused: watch::Sender<Option<Positions>>,
}

impl fmt::Debug for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "build {} of {} {}", self.id, self.name, self.version)
    }
}

impl Build {
    /// The first table as queries see it: a column is visible only if the view's current definition shows it too.
    pub(crate) fn view(&self) -> Option<&Table> {
        self.next_view.get().or(self.view.as_ref()).map(Box::as_ref)
    }

    /// Hides the columns that `next` does not show, before a deployment replaces this instance.
    pub(crate) fn narrow_to(&self, next: &ProjectionDefinition) {
        if let Some((own, next)) = self.view.as_ref().zip(next.tables.first()) {
            self.next_view
                .get_or_init(|| Box::new(own.narrowed_to(next)));
        }
    }

    /// Whether a change is visible to queries: it is in the first table, which holds the view's rows, and affects a
    /// visible column.
    pub(crate) fn shows(&self, change: &Change<'_>) -> bool {
        let view = self.view();
        change.table == 0 && view.is_some_and(|table| table.shows(change.columns))
    }

    /// Loads a stored build, and pairs it with the definition that wrote its rows: `definition`, an earlier version of
    /// it, or none. `attempts` is the number of dead-letter retries that have changed the rows.
    pub(crate) fn stored(
        mut stored: StoredBuild,
        definition: &Arc<ProjectionDefinition>,
        offsets: Vec<u64>,
        attempts: u64,
    ) -> Self {
        let staged = stored.tables.pop_if(|it| it.name == STAGED_TABLE);
        let views = stored.tables.first().zip(definition.tables.first());
        let view = views.map(|(own, current)| Box::new(own.narrowed_to(current)));
        let is_former = !stored.is_filled_by(definition);
        let definition = if !is_former {
            Some(Arc::clone(definition))
        } else if stored.state == BuildState::Live && stored.version < definition.version {
            let former = definition.former(stored.version);
            former.filter(|it| stored.is_filled_by(it))
        } else {
            None
        };
        Self {
            id: stored.id,
            name: stored.name,
            version: stored.version,
            tables: stored.tables,
            view,
            next_view: OnceLock::new(),
            definition,
            is_former,
            changes: Arc::new(Changes::new(offsets.clone(), attempts)),
            shards: offsets.into_iter().map(Progress::new).collect(),
            handled: AtomicU64::new(0),
            letters: AtomicU64::new(0),
            letters_sum: AtomicU64::new(0),
            too_new: TooNew::default(),
            bounds: ReadBounds::default(),
            sharing: Sharing::default(),
            notes: Mutex::default(),
            candidates: Mutex::default(),
            overlays: Box::default(),
            awaiting_since: OnceLock::new(),
            background: AtomicBool::new(false),
            rebuild: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_suspended: AtomicBool::new(false),
            awaits_recovery: AtomicBool::new(staged.is_some()),
            flush_failure: Box::default(),
        }
    }

    /// A placeholder for the live build until the store can be read.
    pub(crate) fn unknown(definition: &Arc<ProjectionDefinition>, shards: u32) -> Self {
        let stored = StoredBuild {
            id: UNKNOWN,
            name: definition.name.to_owned(),
            version: definition.version,
            state: BuildState::Live,
            tables: definition.tables.clone(),
        };
        Self::stored(stored, definition, vec![0; shards as usize], 0)
    }

    /// Returns a build with the same tables and offsets, but a new view definition. Used on nodes that do not write
    /// the view.
    pub(crate) fn redefined(&self, definition: &Arc<ProjectionDefinition>) -> Self {
        let stored = StoredBuild {
            id: self.id,
            name: self.name.clone(),
            version: self.version,
            state: BuildState::Live,
            tables: self.tables.clone(),
        };
        let offsets = self.shards.iter().map(Progress::reached).collect();
        let build = Self::stored(stored, definition, offsets, 0);
        (build.letters).store(self.letters.load(Ordering::Relaxed), Ordering::Relaxed);
        build
    }

    /// Whether the rows were written by code other than the view's current code.
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_former || self.is_frozen()
    }

    /// Whether rebuilding the view with its current code may give different rows. The API reports such a view as
    /// outdated.
    pub(crate) fn needs_rebuild(&self) -> bool {
        self.is_former || (self.notes.lock().as_ref()).is_some_and(|it| it.needs_rebuild)
    }

    /// Whether the build has stopped, in at least one shard, until a rebuild replaces it.
    pub(crate) fn is_frozen(&self) -> bool {
        self.definition.is_none() || (self.notes.lock().as_ref()).is_some_and(|it| it.is_frozen)
    }

    /// Whether `self.definition` is the code that wrote the rows. Only that code may update them.
    pub(crate) fn has_own_code(&self) -> bool {
        self.definition.is_some() && (self.is_former || !self.is_frozen())
    }

    /// Whether projecting must wait until a sample of the rows, which another binary wrote, has been compared with
    /// what this binary (`program`) computes. The wait ends `COMPARISON_TIMEOUT` after this first returns `true`.
    pub(crate) fn awaits_comparison(&self, program: u64) -> bool {
        let sample = self.notes.lock().as_ref().and_then(|it| it.sample.clone());
        sample.is_some_and(|it| it.program != program)
            && !self.is_outdated()
            && self.sharing.borrowed.is_none()
            && self.awaiting_since.get_or_init(Instant::now).elapsed() < COMPARISON_TIMEOUT
    }

    /// Whether this is a rebuild that no query needs yet, because the live build still advances.
    pub(crate) fn is_background(&self) -> bool {
        self.background.load(Ordering::Relaxed)
    }

    /// Whether this is a rebuild, which serves queries only after it has caught up in every shard.
    pub(crate) fn is_rebuild(&self) -> bool {
        self.rebuild.load(Ordering::Relaxed)
    }

    /// Whether rows may be buffered in a bulk load. This requires a rebuild that only this node writes and that has no
    /// `paused_limits`. Such limits mean that a purge is waiting for the stored rows to reach them.
    pub(crate) fn may_buffer(&self) -> bool {
        self.is_rebuild()
            && self.paused_limits().is_none()
            && self.sharing.borrowed.is_none()
            && self.sharing.loan().is_none()
    }

    /// Waits until an earlier writer's interrupted bulk load is cleaned up or applied.
    pub(crate) async fn recovered(&self) {
        while self.awaits_recovery.load(Ordering::Relaxed) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether projection has stopped before an event that this binary is too old to read.
    pub(crate) fn has_stopped(&self) -> bool {
        let stop = *self.too_new.stop.lock();
        // Check the offset too: in a shared store, another node may have projected that event since.
        stop.is_some_and(|at| (self.progress(at.shard)).is_some_and(|it| it.reached() < at.number))
    }

    pub(crate) fn has_too_new_letters(&self) -> bool {
        // Check the total too. A node that has lost the writer lock updates only the total, so `too_new.letters` may
        // be stale.
        self.too_new.letters.load(Ordering::Relaxed) > 0 && self.letters.load(Ordering::Relaxed) > 0
    }

    /// Whether each row belongs to one aggregate.
    pub(crate) fn has_scoped_rows(&self) -> bool {
        self.tables.first().is_some_and(Table::is_scoped)
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.id == UNKNOWN
    }

    /// The name under which this build's `table` is stored in the database.
    pub(crate) fn stored_as(&self, table: &str) -> String {
        stored_as(self.id, table)
    }

    pub(crate) fn progress(&self, shard: ShardId) -> Option<&Progress> {
        self.shards.get(usize::try_from(shard).ok()?)
    }

    /// Reads each shard's commit position, and waits until the rows have reached it.
    pub(crate) async fn catch_up(&self, feed: &dyn Feed) {
        // Wait until peers have reported the commit position of each shard without a local replica.
        while !feed.unreadable_shards().is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let shards = self.by_shard();
        let ends: Vec<u64> = shards
            .map(|(shard, _)| feed.committed_position(shard))
            .collect();
        for (progress, end) in self.shards.iter().zip(ends) {
            progress.wait(end).await;
        }
    }

    /// The position that the rows have reached in each shard.
    pub(crate) fn positions(&self) -> Positions {
        let shards = self.by_shard();
        shards.map(|(shard, it)| (shard, it.reached())).collect()
    }

    /// Aggregates purged up to these positions are absent from the rows, and must not be projected again.
    pub(crate) fn horizon(&self) -> Positions {
        let mut horizon = self.bounds.horizon.lock().clone();
        if let Some(notes) = &*self.notes.lock() {
            horizon.merge(&notes.erased);
        }
        horizon
    }

    /// Lets this rebuild read up to `limits` while its view is paused. A purge uses this to rebuild a paused view
    /// without advancing its offsets.
    pub(crate) fn read_while_paused(&self, limits: Positions) {
        self.bounds.while_paused.send_replace(Some(limits));
    }

    /// The log positions up to which this build may read while its view is paused. `None` if it must not read at all.
    pub(crate) fn paused_limits(&self) -> Option<Positions> {
        self.bounds.while_paused.borrow().clone()
    }

    /// Whether the build's offset in `shard` is below the position in `limits`. If `shard` is `None`, whether that
    /// holds for any shard.
    pub(crate) fn is_below(&self, limits: &Positions, shard: Option<ShardId>) -> bool {
        let mut shards = self.by_shard();
        shards.any(|(at, it)| shard.is_none_or(|own| own == at) && it.reached() < limits.get(at))
    }

    /// Waits until the view's pause ends, or until `read_while_paused` lets this build read further in `shard` (in any
    /// shard if `None`).
    pub(crate) async fn resumed(&self, paused: &mut watch::Receiver<bool>, shard: Option<ShardId>) {
        let mut limits = self.bounds.while_paused.subscribe();
        let unpaused = async {
            // A dropped sender counts as resumed.
            let _gone = paused.wait_for(|paused| !paused).await;
        };
        let allowed = async {
            let is_below = |limits: &Option<Positions>| {
                limits.as_ref().is_some_and(|it| self.is_below(it, shard))
            };
            // The sender lives as long as `self`: waiting cannot fail.
            let _allowed = limits.wait_for(is_below).await;
        };
        tokio::select! {
            biased;
            () = unpaused => {}
            () = allowed => {}
        }
    }

    pub(crate) fn by_shard(&self) -> impl Iterator<Item = (ShardId, &Progress)> {
        (0..).zip(&self.shards)
    }
}

/// The name of a build's table in the store.
pub(crate) fn stored_as(build: BuildId, table: &str) -> String {
    format!("b{build}_{table}")
}

/// A build's progress in one shard.
#[derive(Debug)]
pub(crate) struct Progress {
    reached: watch::Sender<u64>,
    /// The last position buffered in a bulk load.
    buffered: AtomicU64,
    /// The number of queries waiting on `reached`.
    waiting: watch::Sender<usize>,
    /// The time of the oldest pending event; 0 if there is none.
    oldest_us: AtomicI64,
    /// The cache of `time_after`: a position, and the time of the event after it.
    time_after: Mutex<Option<(u64, i64)>>,
    failure: Mutex<Option<String>>,
}

impl Progress {
    pub(crate) fn new(reached: u64) -> Self {
        Self {
            reached: watch::Sender::new(reached),
            buffered: AtomicU64::new(0),
            waiting: watch::Sender::new(0),
            oldest_us: AtomicI64::new(0),
            time_after: Mutex::default(),
            failure: Mutex::new(None),
        }
    }

    /// Position number of the last event that is in the rows.
    pub(crate) fn reached(&self) -> u64 {
        *self.reached.borrow()
    }

    /// Position number of the last event that is in the rows or in a bulk load.
    pub(crate) fn handled(&self) -> u64 {
        self.reached().max(self.buffered.load(Ordering::Relaxed))
    }

    pub(crate) fn set_buffered(&self, position: u64) {
        self.buffered.store(position, Ordering::Relaxed);
    }

    /// Whether a bulk load has buffered events that are not in the stored rows yet. While it has, only the writer may
    /// call `advance`.
    pub(crate) fn is_buffered(&self) -> bool {
        self.buffered.load(Ordering::Relaxed) > self.reached()
    }

    /// Records that everything up to `position` is in the rows, and wakes the waiters.
    pub(crate) fn advance(&self, position: u64) {
        self.reached.send_if_modified(|reached| {
            let grows = position > *reached;
            *reached = position.max(*reached);
            grows
        });
    }

    /// Waits, without polling, until the rows reflect `position`.
    pub(crate) async fn wait(&self, position: u64) {
        let _waiting = Waiting::new(&self.waiting);
        let mut reached = self.reached.subscribe();
        // The sender lives as long as `self`: waiting cannot fail.
        let _reached = reached.wait_for(|reached| *reached >= position).await;
    }

    /// Returns a receiver of the position reached. Unlike `wait`, this does not count as a waiting query.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.reached.subscribe()
    }

    pub(crate) fn is_awaited(&self) -> bool {
        *self.waiting.borrow() > 0
    }

    /// Returns once something is waiting for this shard's offset to advance.
    pub(crate) async fn awaited(&self) {
        // The sender lives as long as `self`: waiting cannot fail.
        drop(
            self.waiting
                .subscribe()
                .wait_for(|waiting| *waiting > 0)
                .await,
        );
    }

    pub(crate) fn set_oldest_us(&self, time_us: i64) {
        self.oldest_us.store(time_us, Ordering::Relaxed);
    }

    /// The time of the event after `position`. `read` may block, so its result is cached.
    pub(crate) fn time_after(
        &self,
        position: u64,
        read: impl FnOnce() -> Option<i64>,
    ) -> Option<i64> {
        let known = self.time_after.lock().filter(|(at, _)| *at == position);
        let known = known.or_else(|| Some((position, read()?)))?;
        *self.time_after.lock() = Some(known);
        Some(known.1)
    }

    pub(crate) fn oldest_us(&self) -> Option<i64> {
        Some(self.oldest_us.load(Ordering::Relaxed)).filter(|time_us| *time_us != 0)
    }

    pub(crate) fn set_failure(&self, failure: Option<String>) {
        *self.failure.lock() = failure;
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}

/// Counts as one waiter until dropped.
#[derive(Debug)]
pub(crate) struct Waiting<'a>(&'a watch::Sender<usize>);

impl<'a> Waiting<'a> {
    pub(crate) fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|waiting| *waiting += 1);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiting| *waiting -= 1);
    }
}
