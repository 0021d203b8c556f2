//! Removes the data of purged aggregates from a shard's segments and packs.
//!
//! A scan reads every object up to a purge record, including segments that were merged into a pack but not yet
//! deleted. It applies all purges so far, not only the newest, so it also cleans anything that a deposed leader has
//! written since the previous scan. All calls are cancel-safe, and two nodes may scan concurrently.
//!
//! Invariant: `Marker` never overstates progress. A stale marker only causes another scan.

use std::sync::Arc;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_base::util::blocking;
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::rate_limit::pace;
use serde::{Deserialize, Serialize};

use super::notes::{Purges, purge_index_name, write_erasure_index};
use super::{retained, versions};
use crate::error::BackupError;
use crate::objects::{self, Object, Segment, ShardFolder};

/// How many bytes a scan reads before it saves its progress.
const CHECKPOINT_BYTES: u64 = 32 << 20;

/// How far the purging of a shard's backup has progressed. All fields are positions in the shard's log.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Marker {
    /// Purges up to here are complete, including old object versions.
    pub(crate) through: u64,
    /// Purges up to here are applied to the current objects. Old object versions may still hold the data.
    scanned: u64,
    /// The position that the newest purge scan has to reach. That scan is unfinished while `goal > scanned`.
    goal: u64,
    /// The position after which an unfinished scan resumes.
    cursor: u64,
}

impl Marker {
    fn name(folder: &ShardFolder) -> String {
        format!("{}/purged", folder.name())
    }

    /// Reads the shard's purge progress from the store. If the object is missing or damaged, nothing counts as purged.
    pub(crate) async fn read(folder: &ShardFolder) -> Result<Self, BackupError> {
        match objects::read::<Self>(&folder.store, &Self::name(folder)).await {
            Err(BackupError::Damaged { .. }) => Ok(Self::default()),
            read => Ok(read?.unwrap_or_default()),
        }
    }

    /// Resets the purge progress if it extends beyond position `end`, where the backup ends. The later records will be
    /// uploaded again, perhaps from a replica that is not purged yet.
    pub(crate) async fn reset_beyond(folder: &ShardFolder, end: u64) -> Result<(), BackupError> {
        if Self::read(folder).await?.goal > end {
            Self::default().write(folder).await?;
        }
        Ok(())
    }

    /// Saves the purge progress. Returns whether the store keeps old versions of objects.
    async fn write(self, folder: &ShardFolder) -> Result<bool, BackupError> {
        let (name, bytes) = (Self::name(folder), objects::seal(&self));
        Ok(folder.store.put(&name, bytes).await?.is_some())
    }
}

/// Purges one shard's folder.
#[derive(Debug)]
pub(crate) struct Purger {
    folder: ShardFolder,
    marker: Marker,
    /// The position of the newest purge record.
    newest: u64,
    is_versioned: bool,
    bytes_per_second: u64,
}

impl Purger {
    /// Loads the shard's purge progress. Returns `None` if the backup, which ends at position `stored`, has no
    /// purge record.
    pub(crate) async fn open(
        folder: ShardFolder,
        stored: u64,
        bytes_per_second: u64,
    ) -> Result<Option<Self>, BackupError> {
        let positions = Purges::list(&folder).await?;
        let Some(newest) = positions.into_iter().rfind(|position| *position <= stored) else {
            return Ok(None);
        };
        Ok(Some(Self {
            marker: Marker::read(&folder).await?,
            folder,
            newest,
            is_versioned: false,
            bytes_per_second,
        }))
    }

    pub(crate) fn needs_scan(&self) -> bool {
        self.marker.scanned < self.newest
    }

    /// Resumes the unfinished scan, or starts one up to the newest purge record. This node must not merge segments
    /// meanwhile.
    pub(crate) async fn scan(&mut self) -> Result<(), BackupError> {
        if self.marker.goal <= self.marker.scanned {
            (self.marker.goal, self.marker.cursor) = (self.newest, 0);
        }
        let (goal, resumed_at) = (self.marker.goal, self.marker.cursor);
        self.folder.raise_format(objects::SHORTENED_FORMAT).await?;
        self.is_versioned = self.marker.write(&self.folder).await?;
        let purges = Arc::new(Purges::read(&self.folder, goal).await?);
        let mut listed = self.folder.list_all(goal).await?;
        let mut unsaved = 0;
        for &object in &listed {
            if object.is_consumed_at(resumed_at) {
                continue;
            }
            if unsaved >= CHECKPOINT_BYTES {
                (self.marker.cursor, unsaved) = (object.first - 1, 0);
                self.marker.write(&self.folder).await?;
            }
            Box::pin(self.purge(&purges, object)).await?;
            unsaved += object.size;
        }
        // A former leader may have written packs during the scan, so repeat until no new objects appear.
        let mut has_changed = true;
        while has_changed {
            let before = std::mem::replace(&mut listed, self.folder.list_all(goal).await?);
            has_changed = false;
            for &object in &listed {
                let known = before.binary_search_by_key(&object.range(), |it| it.range());
                if known.is_err() {
                    has_changed = true;
                    Box::pin(self.purge(&purges, object)).await?;
                }
            }
        }
        self.folder.remove_partial_writes(goal).await?;
        if self.folder.store.lists_retained_copies() {
            Box::pin(retained::record(&self.folder, self.marker.scanned, goal)).await?;
        }
        crash_point!("backup::purge_scanned");
        (self.marker.scanned, self.marker.cursor) = (goal, 0);
        self.marker.write(&self.folder).await.map(drop)
    }

    /// Advances the marker's `through` towards `scanned`, as far as the old object versions that hold purged data
    /// have expired.
    pub(crate) async fn confirm(&mut self) -> Result<(), BackupError> {
        let Marker {
            through, scanned, ..
        } = self.marker;
        if through >= scanned {
            return Ok(());
        }
        let remaining = if self.folder.store.lists_retained_copies() {
            Box::pin(retained::clean_through(&self.folder, through)).await?
        } else {
            versions::clean_through(&self.folder, through).await?
        };
        let confirmed = remaining.map_or(scanned, |position| position.min(scanned));
        if confirmed > through {
            self.marker.through = confirmed;
            self.marker.write(&self.folder).await?;
            let shard = self.folder.shard;
            phalanx_base::info!(
                shard,
                position = confirmed,
                "purged erased data from the shard's backup"
            );
        }
        Ok(())
    }

    async fn purge(&mut self, purges: &Arc<Purges>, object: Object) -> Result<(), BackupError> {
        let segment = match self.folder.read(object).await {
            // The segment was merged into a pack, which the next listing will include.
            Err(BackupError::Missing { .. }) => return Ok(()),
            read => read?,
        };
        let bytes = segment.bytes();
        self.require_purge_index(purges, &segment).await?;
        if let Some(redacted) = redact(purges, segment).await? {
            if !self.folder.store.lists_retained_copies() {
                let (name, scanned) = (redacted.name.clone(), self.marker.scanned);
                versions::record_replaced(&self.folder, name, scanned, self.is_versioned).await?;
            }
            crash_point!("backup::purge_before_replace");
            self.folder.replace(object, redacted).await?;
            crash_point!("backup::purge_replaced");
        }
        tokio::time::sleep(pace(bytes, self.bytes_per_second)).await;
        Ok(())
    }

    /// Checks that each purge record in the segment has its index object. If one is missing, rewrites it and returns an
    /// error, so that the scan restarts.
    async fn require_purge_index(
        &mut self,
        purges: &Purges,
        segment: &Segment,
    ) -> Result<(), BackupError> {
        let goal = self.marker.goal;
        let unindexed = segment.records.iter().find(|record| {
            let position = record.first_position;
            position <= goal && erasure::purge(record).is_some() && !purges.has_record_at(position)
        });
        let Some(position) = unindexed.map(|record| record.first_position) else {
            return Ok(());
        };
        self.marker.cursor = 0;
        self.marker.write(&self.folder).await?;
        write_erasure_index(&self.folder, &segment.records).await?;
        let name = purge_index_name(&self.folder, position);
        let object = self.folder.store.locate(&name);
        Err(BackupError::Missing { object })
    }
}

/// Returns the segment without the data that `purges` remove, or `None` if it holds no such data.
async fn redact(purges: &Arc<Purges>, mut segment: Segment) -> Result<Option<Segment>, CodecError> {
    let purges = Arc::clone(purges);
    let work = move || -> Result<Option<Segment>, CodecError> {
        let mut has_changed = false;
        for record in &mut segment.records {
            if let Some(redacted) = purges.redact(record)? {
                *record = redacted;
                has_changed = true;
            }
        }
        Ok(has_changed.then_some(segment))
    };
    blocking::run(work).await
}

/// Describes the first object that still holds data which, according to the `Marker`, has been purged.
pub(crate) async fn find_unpurged(folder: &ShardFolder) -> Result<Option<String>, BackupError> {
    let scanned = Marker::read(folder).await?.scanned;
    if scanned == 0 {
        return Ok(None);
    }
    let purges = Arc::new(Purges::read(folder, scanned).await?);
    for object in folder.list_all(scanned).await? {
        let mut segment = match folder.read(object).await {
            Err(error) if error.is_damage() => continue,
            read => read?,
        };
        // A record without a command holds no data, although an earlier release has left it longer.
        let is_emptied = |it: &Record| {
            RecordView::open(&it.bytes).is_ok_and(|view| view.head.command.is_empty())
        };
        segment.records.retain(|it| !is_emptied(it));
        if let Some(found) = redact(&purges, segment).await? {
            let store = &folder.store;
            return Ok(Some(format!(
                "{} holds data of a purged aggregate; delete {} so that the shard's leader repeats the purge",
                store.locate(&found.name),
                store.locate(&Marker::name(folder))
            )));
        }
    }
    Ok(None)
}
