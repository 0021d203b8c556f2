//! Merges runs of consecutive small segments into packs.
//!
//! The runs depend only on the folder's listing, so two leaders write the same packs.
//!
//! Invariant: a segment is deleted only right after the pack that holds it was read from the store, and only if another
//! object follows that pack. So the newest segment is never deleted. Its name stays taken, which stops a second writer
//! from creating a different segment at that position.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;

use super::inventory::{CONCURRENT_REQUESTS, Inventory};
use super::is_loss;
use crate::error::BackupError;
use crate::objects::{Object, RawSegment, ShardFolder};

/// A pack is complete once it reaches this many segments, or `PACK_BYTES`.
const PACK_SEGMENTS: usize = 256;
/// In stored bytes. A pack of this size holds about 2 MiB of records.
const PACK_BYTES: u64 = 512 << 10;
/// Segments of at least this size are not merged. Their transfer time already outweighs the overhead of a request.
const LARGE_SEGMENT_BYTES: u64 = 256 << 10;
/// How long deletes pause after the store refuses one.
const REFUSAL_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(super) struct Compactor {
    refused: Option<Instant>,
}

impl Compactor {
    /// Returns whether there was something to do.
    pub(super) async fn step(&mut self, inventory: &mut Inventory) -> Result<bool, BackupError> {
        if inventory.has_suspects() {
            return Ok(false);
        }
        match next_run(inventory.objects()).map(<[Object]>::to_vec) {
            Some(run) => self.merge(inventory, run).await,
            None => self.sweep(inventory).await,
        }
    }

    async fn merge(
        &mut self,
        inventory: &mut Inventory,
        run: Vec<Object>,
    ) -> Result<bool, BackupError> {
        let mut segments: Vec<u64> = run.iter().map(|segment| segment.first).collect();
        let raw_segments = inventory.read(run).await?;
        inventory.check_chain(0).await?;
        let is_followed = |joined: &RawSegment| inventory.at(joined.span.last + 1).is_some();
        let Some(joined) = join(raw_segments).filter(is_followed) else {
            return Ok(false);
        };
        let span = joined.span;
        let written = inventory.folder.write_pack(&joined).await;
        if written.as_ref().is_err_and(is_loss) {
            inventory.suspect(span.first);
        }
        inventory.replace(written?, span);
        segments.retain(|first| *first <= span.last);
        self.delete(&inventory.folder, segments).await?;
        Ok(true)
    }

    /// Deletes the segments that one pack has replaced but that still exist. They remain after a crash, a refused
    /// delete, or a deposed leader's late write.
    async fn sweep(&mut self, inventory: &mut Inventory) -> Result<bool, BackupError> {
        let Some(&oldest) = inventory.leftovers.first().filter(|_| self.may_delete()) else {
            return Ok(false);
        };
        let objects = inventory.objects();
        let pack = objects.iter().find(|it| it.last >= Some(oldest)).copied();
        let last = pack.and_then(|pack| pack.last).unwrap_or(u64::MAX);
        let within = inventory.leftovers.partition_point(|first| *first <= last);
        let segments = inventory.leftovers.drain(..within).collect();
        if let Some(pack) = pack.filter(|it| it.first <= oldest && inventory.at(last + 1).is_some())
        {
            inventory.read(vec![pack]).await?;
            self.delete(&inventory.folder, segments).await?;
        }
        Ok(true)
    }

    fn may_delete(&self) -> bool {
        self.refused.is_none_or(|at| at.elapsed() >= REFUSAL_PAUSE)
    }

    async fn delete(
        &mut self,
        folder: &ShardFolder,
        segments: Vec<u64>,
    ) -> Result<(), BackupError> {
        if !self.may_delete() {
            return Ok(());
        }
        let (shard, folder) = (folder.shard, folder.clone());
        let deletes = stream::iter(segments).map(move |first| {
            let (store, name) = (folder.store.clone(), folder.segment_name(first));
            async move { store.delete(&name).await }
        });
        let mut deletes = deletes.buffer_unordered(CONCURRENT_REQUESTS);
        while let Some(is_deleted) = deletes.try_next().await? {
            if !is_deleted {
                if self.refused.replace(Instant::now()).is_none() {
                    phalanx_base::info!(
                        shard,
                        "the backup's store refuses deletes, so segments cannot be removed after they are merged \
                         into packs"
                    );
                }
                break;
            }
        }
        Ok(())
    }
}

/// Finds the oldest run of two or more small segments that is ready to merge, because no more segments can join it. The
/// run never includes the last object.
fn next_run(objects: &[Object]) -> Option<&[Object]> {
    let (mut start, mut bytes) = (0, 0);
    for (index, object) in objects.iter().enumerate() {
        let is_small = object.last.is_none() && object.size < LARGE_SEGMENT_BYTES;
        let length = index - start;
        if length >= PACK_SEGMENTS || bytes >= PACK_BYTES || (!is_small && length >= 2) {
            return objects.get(start..index);
        }
        if is_small {
            bytes += object.size;
        } else {
            (start, bytes) = (index + 1, 0);
        }
    }
    None
}

/// Concatenates the first segment with each later one that continues it, by position and checksum. Skips the others.
fn join(raw_segments: Vec<RawSegment>) -> Option<RawSegment> {
    let mut records = Vec::with_capacity(raw_segments.iter().map(|it| it.records.len()).sum());
    let mut raw_segments = raw_segments.into_iter();
    let first = raw_segments.next()?;
    let mut span = first.span;
    records.extend_from_slice(&first.records);
    for next in raw_segments {
        if (next.span.first, next.span.previous) == (span.last + 1, span.checksum) {
            (span.last, span.checksum) = (next.span.last, next.span.checksum);
            records.extend_from_slice(&next.records);
        }
    }
    let records = records.into();
    Some(RawSegment { span, records })
}
