//! Removes the data of purged aggregates from the view store. Runs on the node that writes the store.
//!
//! ```text
//! a purge record is noted -> wait for those of the other shards -> rebuild each view that it concerns
//!                         -> drop the old builds -> compact -> truncate the write-ahead log -> note it as done
//! ```
//!
//! A view's handlers may have copied an event's data into any row, so only a rebuild is sure to remove it. A scoped
//! view needs no rebuild, because each row belongs to one aggregate. Its projectors delete the rows of the purged
//! aggregates, and in PostgreSQL its tables are then replaced by copies.
//!
//! The store and each view build record how far they have been purged. Those positions determine what is left to do,
//! so a purge resumes after a crash or on another writer. Purges are handled in batches (`Round`). A purge that arrives
//! during a batch waits for the next batch, so that every batch finishes.
//!
//! Invariant: a purge is marked as done only after every view build that may hold its data is gone.

mod halted;

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::projection::Table;
use phalanx_actors::replay::ports::FeedCursor;
use phalanx_actors::views::ProjectionDefinition;
use phalanx_answers::projections::StoreRole;
use phalanx_base::util::Backoff;
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::time::Instant;

use super::wal_truncation::truncate_wal;
use crate::pipeline::projector::{ProjectorError, ProjectorMessage};
use crate::pipeline::work::PurgeWork;
use crate::query::views::{Shared, Views};
use crate::state::build::{Build, BuildId};
use crate::state::entry::Entry;
use crate::state::error::{OperationError, StoreError};
use crate::state::purges::{Positions, Purges};
use crate::state::stored::StoredBuild;
use crate::store::purges::{self, Inventory};

/// The intervals between steps when idle and when purging.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// Purging starts after this long without a new purge record, or after `MAX_DELAY`.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(30);

/// How long running queries may still use a view's old tables after a rebuild has replaced them.
const UNUSED_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// How long one step searches the feed for purge records, and how much it reads at once.
const SCAN_TIME: Duration = Duration::from_millis(200);
const SCAN_BYTES: usize = 256 << 10;

/// How long one step waits for a projector, which may be busy. The request still completes after a timeout.
const ERASE_TIMEOUT: Duration = Duration::from_secs(2);

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));

/// Why a purge does not advance.
#[derive(Debug, thiserror::Error)]
enum PurgeError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("failed to start a rebuild: {0}")]
    Rebuild(#[source] OperationError),
    #[error("failed to delete the rows of purged aggregates: {0}")]
    Erase(#[from] ProjectorError),
    #[error(
        "the disk is short of space: {bytes} more bytes must be free to rewrite the views' SQLite file"
    )]
    NoRoom { bytes: u64 },
    #[error(
        "an open read transaction prevents truncating the write-ahead log of the views' SQLite file"
    )]
    LogInUse,
}

/// Purges the view store step by step. Create a new `Purger` whenever the store is replaced or another node has
/// been its writer.
#[derive(Debug)]
pub(crate) struct Purger {
    /// Whether the store may have a pending purge.
    is_due: bool,
    gathering: Option<Gathering>,
    round: Option<Round>,
    /// How far [`Self::scan`] has searched for purge records.
    scanned: Positions,
    retry_at: Instant,
    backoff: Backoff,
    log: LogThrottle,
}

/// The state kept while waiting for other shards' purge records, so that they can be handled together.
#[derive(Debug)]
struct Gathering {
    since: Instant,
    /// The commit positions at `since`. The purge waits until the log has been searched that far, so that a lagging
    /// store handles all old purges in one round.
    ends: Positions,
    noted: Positions,
    changed: Instant,
}

/// The progress of one batch of purges that are handled together.
#[derive(Debug)]
struct Round {
    purges: Purges,
    /// When each view build was first seen to be unused.
    unused: HashMap<BuildId, Instant>,
    is_compacted: bool,
}

/// Carries out pending purges in this node's SQLite view file, until the future is dropped.
pub(super) async fn run(shared: &Arc<Shared>) -> Infallible {
    let mut purger = Purger::new();
    loop {
        Box::pin(purger.step(shared)).await;
        let pause = if purger.is_due {
            BUSY_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        tokio::time::sleep(pause).await;
    }
}

impl Purger {
    pub(super) fn new() -> Self {
        Self {
            is_due: true,
            gathering: None,
            round: None,
            scanned: Positions::default(),
            retry_at: Instant::now(),
            backoff: BACKOFF,
            log: LogThrottle::default(),
        }
    }

    /// Advances the purge without waiting for rebuilds.
    pub(super) async fn step(&mut self, shared: &Arc<Shared>) {
        Box::pin(shared.erase_from_halted_views()).await;
        if let Err(error) = self.scan(shared).await {
            phalanx_base::debug!(%error, "failed to search the feed for purge records");
        }
        self.is_due |= shared.writer.take_purge_notice();
        if !self.is_due || Instant::now() < self.retry_at {
            return;
        }
        match Box::pin(self.advance(shared)).await {
            Ok(()) => self.backoff.reset(),
            Err(error) => {
                self.retry_at = Instant::now() + self.backoff.next();
                if self.round.is_some() && self.log.should_log("waits") {
                    phalanx_base::warn!(%error, "the purge of the read models is blocked; retrying");
                }
            }
        }
    }

    /// Searches the feed for purge records if all views are paused or stopped. Otherwise the projectors find them.
    async fn scan(&mut self, shared: &Shared) -> Result<(), StoreError> {
        let is_halted = |entry: &Arc<Entry>| entry.is_paused() || entry.live().has_stopped();
        if !shared.entries.all().iter().all(is_halted) {
            return Ok(());
        }
        let deadline = Instant::now() + SCAN_TIME;
        for shard in 0..shared.shards {
            let mut cursor = FeedCursor::after(shard, self.searched(shared, shard));
            let end = shared.feed.committed_position(shard);
            // The deadline is checked after the read, so that every shard makes progress.
            while cursor.position() < end {
                let records = shared
                    .feed
                    .fetch_types(&mut cursor, &[], SCAN_BYTES)
                    .await?;
                shared.writer.note_purges(shard, &records).await?;
                self.scanned.raise(shard, cursor.position());
                if records.is_empty() || Instant::now() >= deadline {
                    break;
                }
            }
        }
        Ok(())
    }

    /// The position up to which a shard has been searched for purge records.
    fn searched(&self, shared: &Shared, shard: ShardId) -> u64 {
        let builds = shared
            .entries
            .all()
            .into_iter()
            .flat_map(|entry| entry.builds());
        let reached = builds.filter_map(|build| Some(build.progress(shard)?.reached()));
        reached.fold(self.scanned.get(shard), u64::max)
    }

    async fn advance(&mut self, shared: &Arc<Shared>) -> Result<(), PurgeError> {
        let asked = shared.writer.purge(|reply| PurgeWork::Inventory { reply });
        let inventory = asked.await?;
        if !inventory.purges.is_pending() {
            (self.is_due, self.gathering, self.round) = (false, None, None);
            return Ok(());
        }
        if self.round.is_none() && self.has_gathered(shared, &inventory.purges.noted) {
            phalanx_base::info!("purging the read models");
            self.round = Some(Round {
                purges: inventory.purges.clone(),
                unused: HashMap::new(),
                is_compacted: false,
            });
        }
        let Some(round) = &mut self.round else {
            return Ok(());
        };
        if round.advance(shared, inventory).await? {
            phalanx_base::info!("the read models are purged");
            self.round = None;
        }
        Ok(())
    }

    /// Whether purging may begin, or should still wait for the purge records of other shards.
    fn has_gathered(&mut self, shared: &Shared, noted: &Positions) -> bool {
        let now = Instant::now();
        let end = |shard: ShardId| (shard, shared.feed.committed_position(shard));
        let mut gathering = self.gathering.take().unwrap_or_else(|| Gathering {
            since: now,
            ends: (0..shared.shards).map(end).collect(),
            noted: noted.clone(),
            changed: now,
        });
        if gathering.noted != *noted {
            (gathering.noted, gathering.changed) = (noted.clone(), now);
        }
        let is_quiet =
            now - gathering.changed >= QUIET_PERIOD || now - gathering.since >= MAX_DELAY;
        let has_caught_up = |shard| self.searched(shared, shard) >= gathering.ends.get(shard);
        let is_ready = is_quiet && (0..shared.shards).all(has_caught_up);
        self.gathering = (!is_ready).then_some(gathering);
        is_ready
    }
}

impl Round {
    /// Returns whether the round is complete.
    async fn advance(
        &mut self,
        shared: &Arc<Shared>,
        inventory: Inventory,
    ) -> Result<bool, PurgeError> {
        // Skip this if only hidden aggregates were purged, because no view reads their events.
        if self.purges.concern(&self.purges.done, None) {
            let most = concurrent_rebuilds(shared, inventory.used_bytes);
            if !self.replace_builds(shared, inventory.builds, most).await? {
                return Ok(false);
            }
            self.compact(shared, inventory.used_bytes).await?;
        }
        let purges = self.purges.completed();
        let noted = shared
            .writer
            .purge(|reply| PurgeWork::Note { purges, reply });
        noted.await?;
        crash_point!("projection::purge_done");
        Ok(true)
    }

    /// Replaces or drops each view build that may hold purged data. Returns `true` once none remains.
    async fn replace_builds(
        &mut self,
        shared: &Arc<Shared>,
        builds: Vec<(StoredBuild, Positions)>,
        max_rebuilds: usize,
    ) -> Result<bool, PurgeError> {
        let (mut is_clean, mut due) = (true, Vec::new());
        for (build, horizon) in builds {
            let entry = shared.entries.get(build.name.as_str());
            let definition = entry.as_ref().map(|entry| entry.definition());
            let definition = definition.as_deref().filter(|it| build.is_filled_by(it));
            if !self.purges.concern(&horizon, definition) {
                continue;
            }
            let is_scoped = has_scoped_rows(&build.tables, definition);
            let mut used = entry.iter().flat_map(|entry| entry.builds());
            if let Some(scoped) = used.find(|it| is_scoped && it.id == build.id) {
                if !erase(shared, &scoped, &self.purges.noted).await? {
                    is_clean = false;
                    continue;
                }
                // SQLite needs no table copy: compaction rewrites the entire file.
                if shared.lock_demand.is_none() {
                    continue;
                }
            }
            is_clean = false;
            match &entry {
                Some(entry) if entry.uses(build.id) => {
                    due.push((Arc::clone(entry), build.id, is_scoped));
                }
                Some(_) if self.unused_for(build.id) < UNUSED_GRACE_PERIOD => {}
                _ => {
                    let with_view = entry.is_none();
                    let dropped = shared.writer.purge(|reply| PurgeWork::Drop {
                        build,
                        with_view,
                        reply,
                    });
                    dropped.await?;
                }
            }
        }
        for (entry, build, is_copy) in due.into_iter().take(max_rebuilds) {
            rebuild(shared, &entry, build, is_copy).await?;
        }
        Ok(is_clean)
    }

    fn unused_for(&mut self, build: BuildId) -> Duration {
        let since = self.unused.entry(build).or_insert_with(Instant::now);
        since.elapsed()
    }

    /// Compacts the store, so that no bytes of the dropped view tables remain on disk.
    async fn compact(&mut self, shared: &Shared, used_bytes: u64) -> Result<(), PurgeError> {
        let is_file = shared.lock_demand.is_none();
        if !self.is_compacted {
            if is_file
                && let Some(bytes) = shared.disk_quota.missing_for(used_bytes.saturating_mul(2))
            {
                return Err(PurgeError::NoRoom { bytes });
            }
            crash_point!("projection::purge_before_compaction");
            // At shutdown this future is dropped along with `waiting`, which cancels the compaction.
            let waiting = Arc::new(());
            let wanted = Arc::downgrade(&waiting);
            let compacted = shared
                .writer
                .purge(|reply| PurgeWork::Compact { wanted, reply });
            compacted.await?;
            drop(waiting);
            self.is_compacted = true;
            crash_point!("projection::purge_compacted");
        }
        if is_file && !truncate_wal(shared).await {
            return Err(PurgeError::LogInUse);
        }
        Ok(())
    }
}

/// How many views may be rebuilt at once. Concurrent rebuilds can double the SQLite file, and compaction then needs
/// twice the size of the rows on top of that. Sequential rebuilds reuse freed pages, so they are used if space is short
/// or, as with PostgreSQL, unknown.
fn concurrent_rebuilds(shared: &Shared, used_bytes: u64) -> usize {
    let needed = used_bytes.saturating_mul(3);
    if shared.lock_demand.is_none() && shared.disk_quota.missing_for(needed).is_none() {
        usize::MAX
    } else {
        1
    }
}

/// Whether a view can be purged by deleting rows, without a rebuild. Each row must belong to one aggregate, and the
/// tables must match the current `definition`.
fn has_scoped_rows(tables: &[Table], definition: Option<&ProjectionDefinition>) -> bool {
    definition.is_some() && tables.first().is_some_and(Table::is_scoped)
}

/// Deletes a view's rows that belong to the aggregates purged up to `through`. Returns whether it finished within the
/// time limit.
async fn erase(shared: &Shared, build: &Build, through: &Positions) -> Result<bool, PurgeError> {
    let (horizon, deadline) = (build.horizon(), Instant::now() + SCAN_TIME);
    for (shard, progress) in build
        .by_shard()
        .filter(|(it, _)| horizon.get(*it) < through.get(*it))
    {
        // Skip the purge records before the projector's offset. The projector has already deleted the rows of the
        // aggregates that they list.
        let mut cursor = FeedCursor::after(shard, progress.reached().max(horizon.get(shard)));
        let (mut streams, mut has_read) = (Vec::<StreamName>::new(), false);
        while cursor.position() < through.get(shard) && !(has_read && Instant::now() >= deadline) {
            let records = shared.feed.fetch_types(&mut cursor, &[], SCAN_BYTES).await;
            let records = records.map_err(StoreError::from)?;
            if records.is_empty() {
                break;
            }
            streams.extend(
                records
                    .iter()
                    .filter_map(erasure::purge)
                    .flat_map(|it| it.streams),
            );
            has_read = true;
        }
        let types = || build.definition.iter().flat_map(|it| it.aggregate_types());
        streams.retain(|stream| types().any(|it| it == stream.aggregate_type()));
        let reached = Position {
            shard,
            number: cursor.position().min(through.get(shard)),
        };
        let erase = |reply| ProjectorMessage::Erase {
            streams,
            through: reached,
            is_complete: false,
            reply,
        };
        let erased = tokio::time::timeout(ERASE_TIMEOUT, shared.ask_projector(build, shard, erase));
        erased.await.unwrap_or(Ok(()))?;
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(build.horizon().covers(through))
}

/// Starts a rebuild that replaces the build `stale`, by copying its tables if `is_copy`. Starts none if the view is
/// already being rebuilt. If that rebuild began before the purge, it is left to finish, and a later call replaces it.
async fn rebuild(
    shared: &Arc<Shared>,
    entry: &Arc<Entry>,
    stale: BuildId,
    is_copy: bool,
) -> Result<(), PurgeError> {
    match Views(Arc::clone(shared))
        .replace(entry, Some(stale), is_copy)
        .await
    {
        Ok(()) => {
            crash_point!("projection::purge_rebuilding");
        }
        Err(OperationError::Rebuilding) => {}
        Err(error) => return Err(PurgeError::Rebuild(error)),
    }
    if entry.is_paused()
        && let [live, next] = entry.builds().as_slice()
    {
        next.read_while_paused(live.positions());
    }
    Ok(())
}

impl Views {
    /// Whether the store is on this node's disk, and has subscribers or recent queries.
    #[doc(hidden)]
    #[must_use]
    pub fn has_file_readers(&self) -> bool {
        !self.is_shared() && !self.0.reader_activity.is_idle()
    }

    /// Returns, for each shard, the position of the last purge record that this store has finished purging. The
    /// position is 0 if there is none, or if the store is unavailable.
    #[doc(hidden)]
    pub async fn purged_through(&self) -> Vec<u64> {
        let done = self.known_purges().await.done;
        (0..self.0.shards).map(|shard| done.get(shard)).collect()
    }

    /// The views that a pending purge must still rebuild. Empty on non-writer nodes.
    #[doc(hidden)]
    pub async fn awaiting_purge_rebuild(&self) -> Vec<String> {
        if !self.0.standing.is(StoreRole::Writing) {
            return Vec::new();
        }
        let purges = self.known_purges().await;
        let mut names = Vec::new();
        for entry in self.0.entries.all() {
            let (live, version) = (entry.live(), entry.definition().version);
            let definition = live
                .definition
                .as_deref()
                .filter(|_| live.version == version);
            // The horizon holds the positions up to which the build is free of purged data. It is not loaded if no
            // projector runs for the build, so raise it to at least the purges that the store has completed.
            let mut horizon = live.horizon();
            horizon.merge(&purges.done);
            if purges.concern(&horizon, definition) && !has_scoped_rows(&live.tables, definition) {
                names.push(entry.name.to_owned());
            }
        }
        names
    }

    /// Returns the purges that the store knows of, or none if the store is unavailable.
    async fn known_purges(&self) -> Purges {
        Box::pin(self.read_purges()).await.unwrap_or_else(|error| {
            phalanx_base::debug!(%error, "failed to read which purges the read models have completed");
            Purges::default()
        })
    }

    async fn read_purges(&self) -> Result<Purges, OperationError> {
        self.require_store()?;
        let build = self.0.entries.all().first().map(|entry| entry.live());
        let mut reader = self.0.readers.acquire_for(build.as_deref()).await?;
        Ok(purges::read(reader.connection()).await?)
    }
}
