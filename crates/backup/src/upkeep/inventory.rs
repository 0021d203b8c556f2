//! Tracks a shard's backup objects, and checks that they form an unbroken chain.
//!
//! A segment's name does not include its end position, so a listing cannot reveal a gap after the segment. The newest
//! objects are therefore read once. So is any object whose size has changed, or which is now followed by a different
//! object. The remaining objects are left to the scrub.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use super::is_loss;
use crate::error::BackupError;
use crate::objects::{Object, RawSegment, ShardFolder, Span};

/// The newest objects are read as soon as they are listed, up to this count and size.
const RECENT_OBJECTS: usize = 512;
const RECENT_BYTES: u64 = 8 << 20;
pub(super) const CONCURRENT_REQUESTS: usize = 8;
/// New objects above this size are read one at a time to save memory. All shards run their checks at the same moment,
/// and the allocator retains memory for each thread that has read an object.
const MAX_CONCURRENT_OBJECT_BYTES: u64 = 16 << 10;
/// The page size of S3 listings.
const PAGE_NAMES: usize = 1000;
/// After listing the whole folder, wait this long per full page of results before listing the whole folder again.
const PAGE_PAUSE: Duration = Duration::from_secs(10);
/// How many of the newest objects are relisted between full listings.
const TAIL_OBJECTS: usize = 16;

/// The known segments and packs of one shard's backup. Each is identified by its first position.
#[derive(Debug)]
pub(super) struct Inventory {
    pub(super) folder: ShardFolder,
    objects: Vec<Object>,
    /// Some of the segments that have been merged into a pack but not yet deleted, in ascending order.
    pub(super) leftovers: Vec<u64>,
    /// The span of each object read so far, keyed by the object's first position.
    spans: BTreeMap<u64, Span>,
    /// The first positions of the objects that changed or failed a read. These objects are reread until intact.
    suspects: BTreeSet<u64>,
    next_full_listing: Instant,
}

impl Inventory {
    pub(super) fn new(folder: ShardFolder) -> Self {
        Self {
            folder,
            objects: Vec::new(),
            leftovers: Vec::new(),
            spans: BTreeMap::new(),
            suspects: BTreeSet::new(),
            next_full_listing: Instant::now(),
        }
    }

    pub(super) fn objects(&self) -> &[Object] {
        &self.objects
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// The object that begins at a position.
    pub(super) fn at(&self, first: u64) -> Option<Object> {
        find(&self.objects, first).map(|(object, _)| object)
    }

    /// The position at which the next listing begins; 0 to list the whole folder.
    pub(super) fn listing_start(&self) -> u64 {
        if Instant::now() >= self.next_full_listing {
            return 0;
        }
        let tail = self.objects.iter().nth_back(TAIL_OBJECTS);
        tail.map_or(0, |object| object.first)
    }

    /// Lists the objects from position `from` on, and reads those that are new or may be damaged. Then checks that the
    /// objects form an unbroken chain up to position `stored`.
    pub(super) async fn examine(&mut self, from: u64, stored: u64) -> Result<(), BackupError> {
        self.list(from).await?;
        while let Some(&first) = self.suspects.first() {
            self.read(Vec::from_iter(self.at(first))).await?;
            self.suspects.remove(&first);
        }
        let unread = self.unread_recent();
        let are_small = |a: &Object, b: &Object| a.size.max(b.size) <= MAX_CONCURRENT_OBJECT_BYTES;
        let runs: Vec<Vec<Object>> = unread.chunk_by(are_small).map(Vec::from).collect();
        for run in runs {
            // Read in chunks: decompressed objects may be many times their listed size.
            for part in run.chunks(CONCURRENT_REQUESTS) {
                self.read(part.to_vec()).await?;
            }
        }
        self.check_chain(stored).await
    }

    /// Reads objects and records their spans. A missing or damaged one becomes a suspect.
    pub(super) async fn read(
        &mut self,
        objects: Vec<Object>,
    ) -> Result<Vec<RawSegment>, BackupError> {
        let folder = self.folder.clone();
        let reads = stream::iter(objects).map(move |object| {
            let folder = folder.clone();
            async move { (object.first, folder.raw_segment(object).await) }
        });
        let mut reads = reads.buffered(CONCURRENT_REQUESTS);
        let mut raw_segments = Vec::new();
        while let Some((first, read)) = reads.next().await {
            if read.as_ref().is_err_and(is_loss) {
                self.suspects.insert(first);
            }
            let raw_segment = read?;
            self.spans.insert(first, raw_segment.span);
            raw_segments.push(raw_segment);
        }
        Ok(raw_segments)
    }

    /// Checks that the backup objects cover all positions up to `stored`, and that each refers to its predecessor's
    /// checksum. The end of an unread segment is unknown, so it is assumed to reach the next object.
    pub(super) async fn check_chain(&mut self, stored: u64) -> Result<(), BackupError> {
        // These describe the previous object: `end` is its last position and `checksum` its checksum, if known, and
        // `before` is its first position.
        let (mut end, mut checksum, mut before) = (Some(0), Some(0), 0);
        let mut required = stored;
        for &object in &self.objects {
            if end.is_some_and(|end| object.is_consumed_at(end)) {
                continue;
            }
            if end.is_some_and(|end| object.first > end + 1) {
                required = object.first;
                break;
            }
            let span = self.spans.get(&object.first).copied();
            let links = checksum.zip(span.map(|span| span.previous));
            if end == Some(object.first - 1) && links.is_some_and(|(own, named)| own != named) {
                // Drop the cached checksums. They may be stale if the shard's log was uploaded again.
                self.spans.clear();
                self.suspects.extend([before, object.first]);
                return Err(self.folder.out_of_chain(object));
            }
            end = object.last.or(span.map(|span| span.last));
            (checksum, before) = (span.map(|span| span.checksum), object.first);
        }
        match end.filter(|end| *end < required) {
            Some(end) => Err(self.folder.missing(end + 1).await),
            None => Ok(()),
        }
    }

    /// Replaces merged segments with their verified pack.
    pub(super) fn replace(&mut self, pack: Object, span: Span) {
        let start = self.objects.partition_point(|it| it.first < span.first);
        let end = self.objects.partition_point(|it| it.first <= span.last);
        for replaced in self.objects.splice(start..end, [pack]) {
            self.spans.remove(&replaced.first);
        }
        self.spans.insert(pack.first, span);
    }

    pub(super) fn suspect(&mut self, first: u64) {
        self.suspects.insert(first);
    }

    async fn list(&mut self, from: u64) -> Result<(), BackupError> {
        let mut listing = self.folder.list(from).await?;
        if from == 0 {
            let pages = u32::try_from(listing.names / PAGE_NAMES).unwrap_or(u32::MAX);
            self.next_full_listing = Instant::now() + PAGE_PAUSE * pages;
            self.leftovers = listing.leftovers;
        }
        let kept = self.objects.partition_point(|object| object.first < from);
        let before = self.objects.split_off(kept);
        for (index, old) in before.iter().enumerate() {
            let old_next = before.get(index + 1).map(|next| next.first);
            match find(&listing.objects, old.first) {
                Some((new, next)) if new == *old && (old_next.is_none() || next == old_next) => {}
                Some(_) => {
                    self.spans.remove(&old.first);
                    self.suspects.insert(old.first);
                }
                None => {
                    self.spans.remove(&old.first);
                }
            }
        }
        self.objects.append(&mut listing.objects);
        Ok(())
    }

    fn unread_recent(&self) -> Vec<Object> {
        let (mut unread, mut bytes) = (Vec::new(), 0);
        for object in self.objects.iter().rev().take(RECENT_OBJECTS) {
            if bytes >= RECENT_BYTES {
                break;
            }
            bytes += object.size;
            if !self.spans.contains_key(&object.first) {
                unread.push(*object);
            }
        }
        unread.reverse();
        unread
    }
}

/// The object that begins at position `first`, and the first position of the next object, if any.
fn find(objects: &[Object], first: u64) -> Option<(Object, Option<u64>)> {
    let index = objects.binary_search_by_key(&first, |it| it.first).ok()?;
    let next = objects.get(index + 1).map(|next| next.first);
    Some((*objects.get(index)?, next))
}
