//! Copies one shard's committed records to the store, while this node leads the shard.
//!
//! Progress is recorded only in the store. A segment is named by its first position and created only if that name is
//! free, so if two leaders race, one wins and the other rereads the store. Both copy the same committed records, so it
//! does not matter which one wins.
//!
//! Invariant: nothing is appended to a backup whose last record differs from the log's record at that position, unless
//! the only difference is that one of the two has been purged.

use std::sync::Arc;

use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::layout::Layout;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};
use phalanx_base::cluster_facts::ClusterFacts;
use phalanx_base::timeline;
use phalanx_base::util::blocking;
use phalanx_base::util::failpoints::crash_point;

use super::erasure::{Marker, write_erasure_index};
use super::error::BackupError;
use super::manifest::claim;
use super::objects::{self, Head, ShardFolder};
use super::store::Stamp;

phalanx_actors::declare_metrics! {
    /// Bytes of segments written.
    pub(crate) fn written_bytes() -> Counter = "phalanx_backup_bytes_total";
}

/// The target size of a segment. Segments end only between log entries, so they never split a transaction.
const SEGMENT_BYTES: usize = 2 << 20;

/// Appends segments to a shard's backup.
#[derive(Debug)]
pub(super) struct Shipper {
    folder: ShardFolder,
    feed: Arc<dyn Feed>,
    head: Head,
    /// The newest segment's checksum.
    checksum: u64,
    /// The name of the newest segment or pack. If there is none, the name of the `head` object.
    end: String,
    /// The stamp of `end`, as this shipper wrote or read it.
    stamp: Option<Stamp>,
    cursor: FeedCursor,
    /// The format to which this shipper has raised the manifest.
    format: u32,
}

impl Shipper {
    /// Finds the end of the shard's backup, and checks that its last record matches the log.
    ///
    /// `feed` must not hide erased aggregates. Otherwise the backup would lack their pending effects, and a restore
    /// could not undo the erasure.
    pub(super) async fn resume(
        folder: ShardFolder,
        feed: Arc<dyn Feed>,
        cluster: &str,
        layout: &Layout,
        promoted_us: i64,
        facts: ClusterFacts,
    ) -> Result<Self, BackupError> {
        claim(&folder, &*feed, cluster, layout, promoted_us, facts).await?;
        let noted = match folder.head().await {
            // A damaged `head` object can be ignored: it is only a hint here, and is rewritten below.
            Err(BackupError::Damaged { .. }) => None,
            read => read?,
        };
        let hint = noted.map_or(0, |head| head.segment);
        let newest = folder.newest(hint).await?;
        let committed = feed.committed_position(folder.shard);
        let mut head = Head {
            segment: 0,
            position: 0,
            first_copy_end: noted.map_or(committed, |head| head.first_copy_end),
        };
        let (mut checksum, mut end) = (0, folder.head_name());
        if let Some(mut segment) = newest {
            head.segment = segment.records.first().map_or(0, |it| it.first_position);
            let last = segment.records.pop();
            head.position = last.as_ref().map_or(0, Record::last_position);
            (checksum, end) = (segment.checksum, segment.name);
            let own = timeline::record_at(&*feed, folder.shard, head.position).await?;
            if own.as_ref().map(identity) != last.as_ref().map(identity) {
                let object = folder.store.locate(&end);
                return Err(BackupError::Foreign { object });
            }
        }
        Box::pin(Marker::reset_beyond(&folder, head.position)).await?;
        let mut shipper = Self {
            cursor: FeedCursor::after(folder.shard, head.position),
            folder,
            feed,
            head,
            checksum,
            end,
            stamp: None,
            format: 0,
        };
        // If the stored `head` object names a later position than the segments reach, it is evidence of a lost segment.
        // Do not overwrite it until new segments are uploaded.
        if noted.is_none_or(|noted| noted.position < head.position) {
            shipper.write_head().await?;
        }
        shipper.stamp = shipper.folder.store.stamp(&shipper.end).await?;
        Ok(shipper)
    }

    /// The last position that is in the store.
    pub(super) fn position(&self) -> u64 {
        self.head.position
    }

    /// Whether the store still has the very object behind which this shipper would continue. Another file system may
    /// have been mounted since, where an object of that name ends at another position.
    pub(super) async fn is_intact(&self) -> Result<bool, BackupError> {
        let stamp = self.folder.store.stamp(&self.end).await?;
        Ok(stamp.is_some() && stamp == self.stamp)
    }

    /// Writes the next segment, and updates the `head` object on reaching `goal`. Returns whether the segment has a
    /// tombstone or purge record.
    pub(super) async fn ship(&mut self, goal: u64) -> Result<bool, BackupError> {
        let mut cursor = self.cursor.clone();
        let records = read(&*self.feed, &mut cursor, goal).await?;
        let format = match records.iter().any(erasure::needs_format) {
            true => objects::SHORTENED_FORMAT,
            false => objects::COMPRESSED_FORMAT,
        };
        if self.format < format {
            Box::pin(self.folder.raise_format(format)).await?;
            self.format = format;
        }
        let has_erasures = Box::pin(write_erasure_index(&self.folder, &records)).await?;
        if has_erasures {
            crash_point!("backup::erasures_noted");
        }
        let (folder, previous) = (self.folder.clone(), self.checksum);
        let sealed = blocking::run(move || folder.seal(previous, &records));
        let (bytes, checksum) = sealed.await;
        let (segment, length) = (self.head.position + 1, bytes.len());
        let name = self.folder.segment_name(segment);
        let stamp = self.folder.store.create_stamped(&name, bytes).await?;
        if stamp.is_none() {
            let object = self.folder.store.locate(&name);
            return Err(BackupError::Conflict { object });
        }
        written_bytes().increment(length as u64);
        self.head.segment = segment;
        self.head.position = cursor.position();
        (self.cursor, self.checksum, self.end, self.stamp) = (cursor, checksum, name, stamp);
        if self.head.position >= goal {
            self.write_head().await?;
        }
        Ok(has_erasures)
    }

    async fn write_head(&self) -> Result<(), BackupError> {
        let (name, bytes) = (self.folder.head_name(), objects::seal(&self.head));
        self.folder.store.replace(&name, bytes).await
    }
}

/// A key for comparing a record in the log with its copy in the backup. Purging the record does not change it.
fn identity(record: &Record) -> (u64, i64) {
    (record.first_position, record.time_us)
}

/// Reads the records of the next segment, and advances `cursor`. Returns at least one if `cursor` is before `goal`.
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
