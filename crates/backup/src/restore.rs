//! Fills an empty data directory from a backup, as a single-node cluster on a new timeline.
//!
//! ```text
//! same layout:       | restored records, at their old positions | gap | erasures | pauses | new events
//! new layout:        | gap over all old positions | resharded records | gap | erasures | pauses | new events
//! ```
//!
//! With the same layout, short gaps replace omitted records, so later records keep their positions. Effects and
//! subscriptions start paused, because the original cluster may still be running.
//!
//! A transaction's records stay together if the new layout allows it. Otherwise its header is dropped, and each
//! record goes to its own shard.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects::{self, Update};
use phalanx_actors::format::record::{Draft, Record};
use phalanx_actors::hidden::{BOOKKEEPING_TYPE, PHASE_TYPE};
use phalanx_actors::layout::{Boundaries, Layout, describe};
use phalanx_actors::names::{InvalidId, ShardId, StreamName};
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{self, TimelineName};
use phalanx_cluster::membership::members::Members;
use phalanx_outbox::restore::{Carryover, CarryoverError};
use serde::Serialize;

use super::catalog::{self, Target};
use super::cut::{Cut, LeftOut, Progress, visible_events};
use super::erasure::{ErasedAggregates, ErasureReport};
use super::error::BackupError;
use super::new_directory::{DirectoryError, NewDirectory};
use super::rewrite::{self, Placement};
use super::standbys::SourceFolder;
use super::store::Store;

/// The id prefix of the hidden streams that a restore creates, or renames so that nothing reads them any more.
const ID_PREFIX: &str = "restore-";

#[derive(Debug)]
pub struct RestoreOptions {
    pub target: Target,
    /// The timeline to read. Needed only if several timelines match `target`.
    pub timeline: Option<u64>,
    /// The new shard count, if the layout is to change.
    pub shards: Option<u32>,
    /// The new cluster's boundaries. If `shards` is `None`, they must equal the backup's.
    pub boundaries: Boundaries,
    /// Whether a missing or damaged object truncates its shard instead of failing the restore.
    pub allow_loss: bool,
    /// Whether to revive erased aggregates that are not yet purged.
    pub undo_erasures: bool,
    /// Whether this is a test restore, whose cluster never writes a backup.
    pub drill: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(
        "the backup has {stored} shards, but cluster.shards is {configured}; remove that key, or change the count \
         with --shards {configured}"
    )]
    Shards { stored: u32, configured: u32 },
    #[error(
        "the backup has the boundaries {stored}, but cluster.boundaries is {configured}; set it to match the backup, \
         or pass --shards {shards} to restore into the configured boundaries"
    )]
    Boundaries {
        stored: String,
        configured: String,
        shards: u32,
    },
    #[error(
        "the backup's manifest is lost, and {0} is not in the shard that these settings expect; set \
         cluster.boundaries as in the original cluster"
    )]
    Misplaced(StreamName),
    #[error(
        "the backup grew while it was read, and a new event depends on an erasure that was being undone; restore \
         again, or restore a point"
    )]
    Grown,
    #[error("failed to copy the subscriptions to the restored cluster: {0}")]
    Subscriptions(#[from] CarryoverError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Name(#[from] InvalidId),
}

/// A restore's summary.
#[derive(Debug, Serialize)]
pub struct Restored {
    pub from_timeline: u64,
    /// The timeline of the standby that has taken over from `from_timeline`, and has the later events.
    pub successor: Option<u64>,
    pub timeline: u64,
    pub drill: bool,
    pub shards: u32,
    /// Whether the layout has changed, and with it every position.
    #[serde(skip)]
    pub is_rehashed: bool,
    pub events: u64,
    /// The time of the backup's newest event, if the restore target is a later time.
    pub ends_at: Option<Timestamp>,
    /// How far each of the backup's shards was restored, indexed by shard.
    pub cut: Vec<ShardCut>,
    /// The records up to the restore target that could not be restored.
    pub left_out: Vec<LeftOut>,
    /// Transactions without a common partition or boundary, which the new layout has turned into single commands.
    pub split_transactions: u64,
    /// The number of records that a view will see out of order after resharding, if its rows combine several
    /// aggregates. This affects records with equal timestamps, as in a transaction or an import. The timestamps
    /// cannot be adjusted, because published message ids depend on them.
    pub reordered: u64,
    pub erasures: ErasureReport,
}

/// How far a shard was restored.
#[derive(Debug, Serialize)]
pub struct ShardCut {
    pub shard: ShardId,
    /// The last restored position.
    pub position: u64,
    /// The last restored event's time.
    pub time: Option<Timestamp>,
}

/// Restores into `node.data_dir`. Failure or cancellation leaves the directory unchanged.
pub async fn restore(
    store: &Store,
    settings: &Settings,
    options: &RestoreOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Restored, RestoreError> {
    let listed = catalog::choose(store, &options.target, options.timeline).await?;
    let is_assumed = listed.manifest.is_err();
    let manifest = if options.allow_loss {
        let configured =
            Layout::with_boundaries(settings.cluster.shards.max(1), options.boundaries.clone());
        (listed.manifest_or_assumed(store, &configured)).await?
    } else {
        listed.manifest?
    };
    let mut cut = Cut::of_timeline(store, manifest, &options.target).await?;
    if options.allow_loss {
        cut.allow_loss();
    }
    let old = cut.manifest.layout();
    let layout = new_layout(&old, settings.cluster.shards, options)?;
    let (shards, is_rehashed) = (layout.shards(), layout != old);
    let mut erased = ErasedAggregates::new(Box::pin(cut.erasures(store)).await?);
    if options.undo_erasures {
        let undone = Box::pin(erased.undo(store, &cut.manifest)).await?;
        if !undone.is_empty() {
            // Opened after `cut`, so that it sees at least the same records of a growing backup.
            let first_pass = Cut::of_timeline(store, cut.manifest.clone(), &options.target);
            let first_pass = Box::pin(first_pass).await?;
            Box::pin(cut.undo_erasures(undone, first_pass, progress)).await?;
        }
    } else {
        Box::pin(erased.find_final(store, &cut.manifest)).await?;
    }
    let mut log = NewLog::new(NewDirectory::create(settings, &layout)?, layout.clone())?;
    if is_rehashed {
        log.skip_beyond(cut.highest(), None).await?;
    }
    let mut subscriptions = Carryover::new(&settings.node.data_dir);
    let empty = |shard| ShardCut {
        shard,
        position: 0,
        time: None,
    };
    let mut ends: Vec<ShardCut> = (0..old.shards()).map(empty).collect();
    let mut ties = Ties::default();
    while let Some((shard, records)) = cut.next(progress).await? {
        for record in records {
            subscriptions.observe(shard, &record)?;
            erased.observe(&record)?;
            if let Some(end) = ends.get_mut(shard as usize) {
                end.position = record.last_position();
                if visible_events(&record) > 0 {
                    end.time = Timestamp::from_microsecond(record.time_us).ok();
                }
            }
            if is_rehashed {
                ties.observe(&record, shard, &layout, cut.manifest.timeline);
                let record = log.follow_aggregate(record)?;
                log.rehash(shard, &record, &mut subscriptions).await?;
            } else if is_assumed
                && visible_events(&record) > 0
                && layout.shard_of(&record.stream) != shard
            {
                return Err(RestoreError::Misplaced(record.stream));
            } else {
                log.copy(shard, record).await?;
            }
        }
    }
    if let (Target::Time(time), 0) = (&options.target, cut.events()) {
        return Err(BackupError::TooEarly { time: *time }.into());
    }
    let remains = cut.remains().ok_or(RestoreError::Grown)?;
    Box::pin(erased.carry_hooks(store)).await?;
    let (from_timeline, events, highest) = (cut.manifest.timeline, cut.events(), cut.highest());
    // Skip ahead to the new timeline's first position before appending anything else. Otherwise a new record could
    // reuse the position of a record that was not restored.
    let timeline = log.skip_beyond(highest, erased.undone_until_us()).await?;
    Box::pin(log.keep_erased(&erased)).await?;
    let now_us = log.now.as_microsecond();
    for (shard, draft) in subscriptions.finish(&old, &layout, now_us)? {
        log.append(shard, draft).await?;
    }
    for shard in 0..shards {
        log.update_effects(shard, now_us, vec![Update::Pause(true)])
            .await?;
    }
    let seal = SourceFolder::new(store, from_timeline).current_seal().await;
    let name = TimelineName {
        start: timeline,
        is_drill: options.drill,
    };
    if let Some(facts) = cut.manifest.facts {
        log.directory.inherit(facts)?;
    }
    log.directory.finish(name).await?;
    Ok(Restored {
        from_timeline,
        successor: seal.ok().and_then(|it| Some(it.successor?.timeline)),
        timeline,
        drill: options.drill,
        shards,
        is_rehashed,
        events,
        ends_at: (cut.events_read().1)
            .filter(|newest| matches!(&options.target, Target::Time(time) if newest < time)),
        cut: ends,
        left_out: cut.left_out(),
        split_transactions: log.split_transactions,
        reordered: ties.reordered,
        erasures: ErasureReport {
            remains,
            ..erased.report()
        },
    })
}

/// The layout to restore into. It may differ from the backup's only if `options.shards` is set.
fn new_layout(
    old: &Layout,
    configured: u32,
    options: &RestoreOptions,
) -> Result<Layout, RestoreError> {
    let stored = old.shards();
    match options.shards {
        Some(shards) => Ok(Layout::with_boundaries(shards, options.boundaries.clone())),
        None if ![0, stored].contains(&configured) => {
            Err(RestoreError::Shards { stored, configured })
        }
        None if *old.boundaries() != options.boundaries => Err(RestoreError::Boundaries {
            stored: describe(old.boundaries()),
            configured: describe(&options.boundaries),
            shards: stored,
        }),
        None => Ok(old.clone()),
    }
}

/// Counts equal-timestamp records that a new layout reorders.
#[derive(Default)]
struct Ties {
    /// The last record's time, and its old and new shard.
    last: Option<(i64, ShardId, ShardId)>,
    reordered: u64,
}

impl Ties {
    /// Counts `record` if it has the previous record's timestamp, and `layout` reverses their order. `old` is its
    /// shard in the backup. Positions below `timeline` hold records that were imported or restored earlier.
    fn observe(&mut self, record: &Record, old: ShardId, layout: &Layout, timeline: u64) {
        if visible_events(record) == 0 {
            return;
        }
        let new = record.stream.shard_in(layout);
        if let Some((time_us, last_old, last_new)) = self.last.replace((record.time_us, old, new)) {
            // Records with equal timestamps had a defined order only if they were in the same shard, or came from an
            // earlier import or restore.
            let was_ordered = last_old == old || record.first_position < timeline;
            self.reordered += u64::from(time_us == record.time_us && was_ordered && new < last_new);
        }
    }
}

/// Writes the logs of the restored cluster.
struct NewLog {
    directory: NewDirectory,
    layout: Layout,
    now: Timestamp,
    /// A new stream for this restore's effect bookkeeping.
    bookkeeping: StreamName,
    /// Each shard's last sequence number in `bookkeeping`.
    sequences: BTreeMap<ShardId, u64>,
    /// The last sequence number of each stream of retries.
    retries: BTreeMap<StreamName, u64>,
    members: Option<StreamName>,
    /// The shards whose log has a hole, because a record was omitted and a later one was copied.
    incomplete: BTreeSet<ShardId>,
    split_transactions: u64,
}

impl NewLog {
    fn new(directory: NewDirectory, layout: Layout) -> Result<Self, InvalidId> {
        let now = Timestamp::now();
        let id = format!("{ID_PREFIX}{}", now.as_microsecond());
        Ok(Self {
            directory,
            layout,
            now,
            bookkeeping: StreamName::new(BOOKKEEPING_TYPE, &id)?,
            sequences: BTreeMap::new(),
            retries: BTreeMap::new(),
            members: Members::stream(),
            incomplete: BTreeSet::new(),
            split_transactions: 0,
        })
    }

    /// Copies a record at its original position. Membership and shard phase records are moved to streams that nobody
    /// reads. That way, the new cluster knows no old nodes, can reuse their ids, and never starts sealed.
    async fn copy(&mut self, shard: ShardId, mut record: Record) -> Result<(), RestoreError> {
        let last = self.directory.last_position(shard);
        if record.first_position > last + 1 {
            self.incomplete.insert(shard);
            for gap in timeline::left_out_records(last, &record)? {
                self.directory.push(shard, gap).await?;
            }
        }
        if self.members.as_ref() == Some(&record.stream) {
            record = rewrite::renamed(&record, self.bookkeeping.id(), record.first_sequence)?;
        } else if record.stream.aggregate_type() == PHASE_TYPE
            && !record.stream.id().starts_with(ID_PREFIX)
        {
            let id = format!("{}.{}", self.bookkeeping.id(), record.stream.id());
            record = rewrite::renamed(&record, &id, record.first_sequence)?;
        } else if self.incomplete.contains(&shard)
            && record.stream.aggregate_type() == BOOKKEEPING_TYPE
        {
            // Move the record to this restore's bookkeeping stream, because omitted records may have left holes in
            // the sequence numbers of its original stream.
            let sequence = self.next_sequence(shard);
            record = rewrite::renamed(&record, self.bookkeeping.id(), sequence)?;
        }
        Ok(self.directory.push(shard, record).await?)
    }

    fn follow_aggregate(&mut self, record: Record) -> Result<Record, CodecError> {
        rewrite::follow_aggregate(record, &self.layout, |stream| {
            let sequence = self.retries.entry(stream.clone()).or_default();
            *sequence += 1;
            *sequence
        })
    }

    /// Appends a record to the shard that it belongs to in the new layout.
    async fn rehash(
        &mut self,
        old_shard: ShardId,
        record: &Record,
        subscriptions: &mut Carryover,
    ) -> Result<(), RestoreError> {
        let shard = match rewrite::place(record, &self.layout)? {
            Placement::Shard(shard) => shard,
            Placement::Local => return Ok(()),
            Placement::SplitHeader => {
                self.split_transactions += 1;
                return Ok(());
            }
            // Purge records also end up here. They contain no effect updates, so they are dropped, and the new cluster
            // purges the erased streams again.
            Placement::Updates(updates) => {
                return Box::pin(self.split_updates(record.time_us, updates)).await;
            }
        };
        let position = self.directory.last_position(shard) + 1;
        subscriptions.moved(old_shard, record, shard, position)?;
        let mut moved = rewrite::moved(record, position);
        if record.stream.aggregate_type() == BOOKKEEPING_TYPE {
            let sequence = self.next_sequence(shard);
            moved = rewrite::renamed(&moved, self.bookkeeping.id(), sequence)?;
        }
        Ok(self.directory.push(shard, moved).await?)
    }

    /// Appends the records that keep aggregates erased even though their tombstones were not restored.
    async fn keep_erased(&mut self, erased: &ErasedAggregates) -> Result<(), RestoreError> {
        let now_us = self.now.as_microsecond();
        for record in erased.records(now_us) {
            // The tombstone may come from a timeline with different boundaries. The hidden streams of the aggregate's
            // external calls may then have to move to its current shard.
            let record = self.follow_aggregate(record?)?;
            let shard = record.stream.shard_in(&self.layout);
            let moved = rewrite::moved(&record, self.directory.last_position(shard) + 1);
            self.directory.push(shard, moved).await?;
        }
        for update in erased.updates() {
            self.split_updates(now_us, vec![update]).await?;
        }
        Ok(())
    }

    /// Appends each effect update to the shard that holds the effect's source aggregate in the new layout.
    async fn split_updates(
        &mut self,
        time_us: i64,
        updates: Vec<Update>,
    ) -> Result<(), RestoreError> {
        let mut by_shard: BTreeMap<ShardId, Vec<Update>> = BTreeMap::new();
        for update in updates {
            if let Some(shard) = rewrite::shard_of_update(&update, &self.layout) {
                by_shard.entry(shard).or_default().push(update);
            }
        }
        for (shard, updates) in by_shard {
            self.update_effects(shard, time_us, updates).await?;
        }
        Ok(())
    }

    async fn update_effects(
        &mut self,
        shard: ShardId,
        time_us: i64,
        updates: Vec<Update>,
    ) -> Result<(), RestoreError> {
        let sequence = self.next_sequence(shard);
        let draft = effects::update_record(&self.bookkeeping, sequence, time_us, updates, vec![])?;
        self.append(shard, draft).await
    }

    fn next_sequence(&mut self, shard: ShardId) -> u64 {
        let sequence = self.sequences.entry(shard).or_default();
        *sequence += 1;
        *sequence
    }

    async fn append(&mut self, shard: ShardId, draft: Draft) -> Result<(), RestoreError> {
        let bytes = draft.finish(self.directory.last_position(shard) + 1);
        Ok(self
            .directory
            .push(shard, Record::from_stored(bytes)?)
            .await?)
    }

    /// Ends every shard with a gap that reaches far beyond position `highest`. Returns the next position.
    async fn skip_beyond(
        &mut self,
        highest: u64,
        undone_until_us: Option<i64>,
    ) -> Result<u64, RestoreError> {
        let ends = (0..self.layout.shards()).map(|shard| self.directory.last_position(shard));
        let start = timeline::choose_start(ends.fold(highest, u64::max));
        for shard in 0..self.layout.shards() {
            let last = self.directory.last_position(shard);
            let gaps = match undone_until_us {
                Some(until_us) => timeline::undo_gap_records(last, start, self.now, until_us),
                None => timeline::gap_records(last, start, self.now),
            };
            for gap in gaps? {
                self.directory.push(shard, gap).await?;
            }
        }
        Ok(start)
    }
}
