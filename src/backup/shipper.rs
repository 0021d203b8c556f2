//! Copies one shard's committed records to the store, while this node leads the shard.
//!
//! The store is the only checkpoint. A segment is named by its first position and created only if that
//! name is free, so of two leaders one wins, and the other reads the store again. Both copy the same
//! committed records, so it does not matter which.
//!
//! Invariant: nothing is appended to a backup whose last record differs from the log's.

use std::sync::Arc;

use jiff::Timestamp;
use phalanx_actors::format::record::Record;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};

use super::error::BackupError;
use super::objects::{self, FORMAT, Head, Manifest, ShardFolder};
use crate::timeline;
use crate::util::blocking;

/// A segment ends with the log entry that reaches this size.
const SEGMENT_BYTES: usize = 2 << 20;

/// The end of a shard's backup, and the means to extend it.
#[derive(Debug)]
pub(super) struct Shipper {
    folder: ShardFolder,
    feed: Arc<dyn Feed>,
    head: Head,
    /// Of the newest segment.
    checksum: u64,
    cursor: FeedCursor,
}

impl Shipper {
    /// Finds the end of the shard's backup, and checks that the log continues it.
    pub(super) async fn resume(
        folder: ShardFolder,
        feed: Arc<dyn Feed>,
        cluster: &str,
        shards: u32,
    ) -> Result<Self, BackupError> {
        claim(&folder, &*feed, cluster, shards).await?;
        let noted = match folder.head().await {
            // It is only a hint here, and is written again below.
            Err(BackupError::Damaged { .. }) => None,
            read => read?,
        };
        let hint = noted.map_or(0, |head| head.segment);
        let mut newest = folder.segments(hint).await?.pop();
        if newest.is_none() && hint > 1 {
            newest = folder.segments(0).await?.pop();
        }
        let committed = feed.committed_position(folder.shard);
        let mut head = Head {
            segment: newest.unwrap_or(0),
            position: 0,
            first_copy_end: noted.map_or(committed, |head| head.first_copy_end),
        };
        let mut checksum = 0;
        if let Some(first) = newest {
            let mut segment = folder.segment(first).await?;
            let last = segment.records.pop();
            head.position = last.as_ref().map_or(0, Record::last_position);
            checksum = segment.checksum;
            if timeline::record_at(&*feed, folder.shard, head.position).await? != last {
                let object = folder.store.locate(&folder.segment_name(first));
                return Err(BackupError::Foreign { object });
            }
        }
        let shipper = Self {
            cursor: FeedCursor::after(folder.shard, head.position),
            folder,
            feed,
            head,
            checksum,
        };
        // A head that is ahead stays until segments follow: it is the evidence that one was lost.
        if noted.is_none_or(|noted| noted.position < head.position) {
            shipper.write_head().await?;
        }
        Ok(shipper)
    }

    /// The last position that is in the store.
    pub(super) fn position(&self) -> u64 {
        self.head.position
    }

    /// Whether the store still has the end of the backup. It may have been emptied or unmounted.
    pub(super) async fn is_intact(&self) -> Result<bool, BackupError> {
        let name = match self.head.segment {
            0 => self.folder.head_name(),
            first => self.folder.segment_name(first),
        };
        self.folder.store.exists(&name).await
    }

    /// Writes the next segment on the way to the committed position `goal`.
    pub(super) async fn ship(&mut self, goal: u64) -> Result<(), BackupError> {
        let mut cursor = self.cursor.clone();
        let records = read(&*self.feed, &mut cursor, goal).await?;
        let (folder, previous) = (self.folder.clone(), self.checksum);
        let sealed = blocking::run(move || folder.seal(previous, &records));
        let (bytes, checksum) = sealed.await;
        let (segment, length) = (self.head.position + 1, bytes.len());
        let name = self.folder.segment_name(segment);
        if !self.folder.store.create(&name, bytes).await? {
            let object = self.folder.store.locate(&name);
            return Err(BackupError::Conflict { object });
        }
        metrics::counter!("phalanx_backup_bytes_total").increment(length as u64);
        self.head.segment = segment;
        self.head.position = cursor.position();
        (self.cursor, self.checksum) = (cursor, checksum);
        self.write_head().await
    }

    async fn write_head(&self) -> Result<(), BackupError> {
        let (name, bytes) = (self.folder.head_name(), objects::seal(&self.head));
        self.folder.store.replace(&name, bytes).await
    }
}

/// The records of one segment; never none.
async fn read(
    feed: &dyn Feed,
    cursor: &mut FeedCursor,
    goal: u64,
) -> Result<Vec<Record>, JournalError> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    while bytes < SEGMENT_BYTES && cursor.position() < goal {
        let more = feed.fetch_committed(cursor, SEGMENT_BYTES - bytes).await?;
        if more.is_empty() {
            return Err(JournalError::Corrupt {
                shard: cursor.shard(),
                what: "the replica".to_owned(),
                reason: format!("it ends before position {goal}"),
            });
        }
        bytes += more.iter().map(|record| record.bytes.len()).sum::<usize>();
        records.extend(more);
    }
    Ok(records)
}

/// Writes the timeline's manifest, or checks the one that is there.
async fn claim(
    folder: &ShardFolder,
    feed: &dyn Feed,
    cluster: &str,
    shards: u32,
) -> Result<(), BackupError> {
    let (store, timeline) = (&folder.store, folder.timeline);
    let name = Manifest::name(timeline);
    if !store.exists(&name).await? {
        let started = match timeline {
            0 => None,
            start => {
                let gap = timeline::record_at(feed, folder.shard, start - 1).await?;
                let time = gap.and_then(|gap| Timestamp::from_microsecond(gap.time_us).ok());
                // A recovery leaves no gap in the shards that lost nothing.
                Some(time.unwrap_or_else(Timestamp::now))
            }
        };
        let manifest = Manifest {
            format: FORMAT,
            cluster: cluster.to_owned(),
            shards,
            timeline,
            started,
        };
        store.create(&name, objects::seal(&manifest)).await?;
    }
    let manifest = Manifest::read(store, timeline).await?;
    if (manifest.cluster.as_str(), manifest.shards) != (cluster, shards) {
        let object = store.locate(&name);
        return Err(BackupError::Foreign { object });
    }
    Ok(())
}
