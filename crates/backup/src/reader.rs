//! Reads one shard's records from a backup, in order, and fetches many objects ahead.
//!
//! Invariant: a missing or damaged object causes an error only when the reader reaches it.

use std::collections::VecDeque;

use phalanx_actors::format::record::Record;
use tokio::task::JoinHandle;

use super::error::BackupError;
use super::objects::{Head, Object, Segment, ShardFolder};

const READ_AHEAD_OBJECTS: usize = 128;
const READ_AHEAD_BYTES: u64 = 32 << 20;
/// The compression ratio assumed until an object is read.
const USUAL_EXPANSION: u64 = 4;
/// How many segments to search backwards for a position. The nearest one may be a short segment left by a deposed
/// leader, which ends before that position.
pub(super) const SEARCHED_SEGMENTS: usize = 4;

/// Prefetch limits. At least one object is always fetched.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadAhead {
    objects: usize,
    bytes: u64,
}

impl ReadAhead {
    /// Divides the budget among concurrent readers.
    pub(super) fn shared_by(readers: u32) -> Self {
        let readers = readers.max(1);
        Self {
            objects: READ_AHEAD_OBJECTS / readers as usize,
            bytes: READ_AHEAD_BYTES / u64::from(readers),
        }
    }
}

/// A fetch task, aborted on drop.
#[derive(Debug)]
struct Fetch(JoinHandle<Result<Segment, BackupError>>);

impl Drop for Fetch {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A sequential reader. Holds the current and prefetched objects, plus 32 bytes per unread object.
#[derive(Debug)]
pub(super) struct ShardReader {
    folder: ShardFolder,
    head: Head,
    /// Why the `head` object is unreadable. Without it, losing the newest segments goes unnoticed.
    head_damage: Option<BackupError>,
    /// The objects still to come.
    listed: VecDeque<Object>,
    /// The number of objects that `list` found.
    total: usize,
    /// The fetches in progress for the first objects of `listed`, in the same order.
    fetching: VecDeque<Fetch>,
    read_ahead: ReadAhead,
    /// The current object's compression ratio, assumed for later objects too.
    expansion: u64,
    records: VecDeque<Record>,
    /// The last position consumed.
    position: u64,
    /// The time of the record at `position`, by which a pack is linked. `None` after `resume` or `skip_hole`.
    time_us: Option<i64>,
    /// The current object's checksum, to which the next object must link. `None` if it is unknown, after `resume`
    /// or `skip_hole`.
    checksum: Option<u64>,
    /// Whether the current object is a pack of merged segments. The newest segment is never merged, so a pack must be
    /// followed by another object.
    is_in_pack: bool,
    /// The last position of the missing or damaged range that the reader has hit. Set only if an object follows that
    /// range.
    hole_end: Option<u64>,
}

impl ShardReader {
    pub(super) async fn open(
        folder: ShardFolder,
        read_ahead: ReadAhead,
    ) -> Result<Self, BackupError> {
        let mut reader = Self::unlisted(folder, read_ahead);
        Box::pin(reader.list(0)).await?;
        let is_empty = reader.listed.is_empty();
        match reader.head_damage.take_if(|_| is_empty) {
            Some(damage) => Err(damage),
            None => Ok(reader),
        }
    }

    /// Opens a reader for the records after `position`, which may lie inside an object. Unlike `open`, this accepts
    /// a folder that is still empty.
    pub(super) async fn resume(
        folder: ShardFolder,
        read_ahead: ReadAhead,
        position: u64,
    ) -> Result<Self, BackupError> {
        let mut reader = Self::unlisted(folder, read_ahead);
        Box::pin(reader.list(0)).await?;
        if position > 0 {
            (reader.position, reader.checksum) = (position, None);
            Box::pin(reader.seek()).await?;
        }
        Ok(reader)
    }

    fn unlisted(folder: ShardFolder, read_ahead: ReadAhead) -> Self {
        Self {
            folder,
            head: Head::default(),
            head_damage: None,
            total: 0,
            listed: VecDeque::new(),
            fetching: VecDeque::new(),
            read_ahead,
            expansion: USUAL_EXPANSION,
            records: VecDeque::new(),
            position: 0,
            time_us: None,
            checksum: Some(0),
            is_in_pack: false,
            hole_end: None,
        }
    }

    /// Reads the `head` object, and lists the objects that begin at position `from` or later.
    async fn list(&mut self, from: u64) -> Result<(), BackupError> {
        // Read the `head` object before listing. Otherwise a running cluster could advance it to a segment that the
        // listing lacks.
        let head = self.folder.required_head().await;
        self.listed = self.folder.list(from).await?.objects.into();
        self.total = self.listed.len();
        (self.head, self.head_damage) = match head {
            Err(error) if error.is_damage() => (Head::default(), Some(error)),
            head => (head?, None),
        };
        Ok(())
    }

    /// Skips consumed objects. If the next position is inside a segment, loads that segment.
    async fn seek(&mut self) -> Result<(), BackupError> {
        let (position, next) = (self.position, self.position + 1);
        let mut passed = Vec::new();
        while let Some(object) = self.listed.pop_front_if(|it| it.is_consumed_at(position)) {
            passed.push(object);
        }
        if self.listed.front().is_some_and(|it| it.first <= next) {
            return Ok(());
        }
        for _ in 0..SEARCHED_SEGMENTS {
            let Some(object) = passed.pop().filter(|it| it.last.is_none()) else {
                break;
            };
            let segment = match self.folder.read(object).await {
                // The segment was merged into a pack after it was listed. `load` will find that pack.
                Err(BackupError::Missing { .. }) => break,
                // Ignore the damage: nothing suggests that this segment holds records after the current position.
                Err(error) if error.is_damage() && self.highest() < next => break,
                read => read?,
            };
            if segment.records.last().map(Record::last_position) >= Some(next) {
                return self.accept(object, segment);
            }
        }
        Ok(())
    }

    /// Looks for new objects once all listed ones are read. Fails with a conflict if the backup has gone back, since it
    /// may then hold another history.
    pub(super) async fn refresh(&mut self) -> Result<(), BackupError> {
        if self.records.is_empty() && self.listed.is_empty() {
            let before = self.head;
            Box::pin(self.list(self.position + 1)).await?;
            // If there are no new objects, only the `head` object tells an idle shard from a deleted folder.
            let needs_head = self.position > 0 && self.listed.is_empty();
            if let Some(damage) = self.head_damage.take_if(|_| needs_head) {
                return Err(damage);
            }
            let has_gone_back = self.head != before && self.head.position <= before.position;
            if has_gone_back && before.position > 0 && self.head_damage.is_none() {
                let object = self.folder.store.locate(&self.folder.head_name());
                return Err(BackupError::Conflict { object });
            }
        }
        self.fetch_ahead();
        Ok(())
    }

    /// The shard's highest known position.
    pub(super) fn highest(&self) -> u64 {
        let listed = self.listed.back();
        self.position
            .max(listed.map_or(0, |object| object.last.unwrap_or(object.first)))
            .max(self.head.position)
            .max(self.head.first_copy_end)
    }

    pub(super) fn head_damage(&self) -> Option<&BackupError> {
        self.head_damage.as_ref()
    }

    pub(super) fn first_copy_end(&self) -> u64 {
        self.head.first_copy_end
    }

    /// The number of unread objects, capped at `total` because a later listing may be longer.
    pub(super) fn segments_left(&self) -> usize {
        self.listed.len().min(self.total)
    }

    /// The next record, or `None` at the backup's end. Fails if the backup ends before position `required`.
    pub(super) async fn peek(&mut self, required: u64) -> Result<Option<&Record>, BackupError> {
        if self.records.is_empty() {
            Box::pin(self.load(required)).await?;
        }
        Ok(self.peeked())
    }

    /// The record that [`Self::peek`] has shown.
    pub(super) fn peeked(&self) -> Option<&Record> {
        self.records.front()
    }

    /// Takes the record that [`Self::peek`] has shown.
    pub(super) fn take(&mut self) -> Option<Record> {
        let record = self.records.pop_front()?;
        (self.position, self.time_us) = (record.last_position(), Some(record.time_us));
        Some(record)
    }

    /// Skips the missing or damaged object that [`Self::peek`] hit. Returns false if nothing follows it.
    pub(super) fn skip_hole(&mut self) -> bool {
        let Some(end) = self.hole_end.take() else {
            return false;
        };
        (self.position, self.time_us, self.checksum) = (end, None, None);
        true
    }

    async fn load(&mut self, required: u64) -> Result<(), BackupError> {
        self.hole_end = None;
        let mut loaded = self.load_listed(required).await;
        if let Err(BackupError::Missing { .. }) = loaded {
            // List again: the object may have been merged into a pack, or written during the previous listing.
            self.fetching.clear();
            self.listed = self.folder.list(0).await?.objects.into();
            loaded = self.load_listed(required).await;
        }
        if let Err(BackupError::Missing { .. } | BackupError::Damaged { .. }) = loaded {
            let following = self.listed.iter().find(|it| it.first > self.position + 1);
            self.hole_end = following.map(|object| object.first - 1);
        }
        loaded
    }

    async fn load_listed(&mut self, required: u64) -> Result<(), BackupError> {
        let (position, next) = (self.position, self.position + 1);
        while (self.listed.pop_front_if(|it| it.is_consumed_at(position))).is_some() {
            self.fetching.pop_front();
        }
        self.fetch_ahead();
        let due = self.listed.front().filter(|object| object.first <= next);
        let (Some(&object), Some(fetch)) = (due, self.fetching.front_mut()) else {
            return self.check_end(required).await;
        };
        let fetched = (&mut fetch.0).await;
        let accepted = match fetched {
            Ok(segment) => segment.and_then(|segment| self.accept(object, segment)),
            Err(error) => Err(error.into()),
        };
        if accepted.is_ok() {
            self.listed.pop_front();
            self.fetching.pop_front();
        } else {
            self.fetching.clear();
        }
        accepted
    }

    /// Makes an object the current one. A pack may begin with records that were read already.
    fn accept(&mut self, object: Object, segment: Segment) -> Result<(), BackupError> {
        let next = self.position + 1;
        self.expansion = segment.bytes().div_ceil(object.size.max(1));
        let mut records = VecDeque::from(segment.records);
        let passed = records.partition_point(|record| record.first_position < next);
        let last_passed = records.drain(..passed).next_back();
        let is_linked = match last_passed {
            Some(last) => self.time_us.is_none_or(|it| it == last.time_us),
            None => self.checksum.is_none_or(|it| it == segment.previous),
        };
        if !is_linked || records.front().is_none_or(|it| it.first_position != next) {
            return Err(self.folder.out_of_chain(object));
        }
        self.records = records;
        self.checksum = Some(segment.checksum);
        self.is_in_pack = object.last.is_some();
        Ok(())
    }

    /// Checks that the backup really ends here, when no object has the next position. Fails if there is evidence of
    /// later records.
    async fn check_end(&self, required: u64) -> Result<(), BackupError> {
        let next = self.position + 1;
        if !self.listed.is_empty() || self.is_in_pack || next <= required.max(self.head.position) {
            return Err(self.folder.missing(next).await);
        }
        if next <= self.head.first_copy_end {
            let head = self.folder.store.locate(&self.folder.head_name());
            return Err(BackupError::Incomplete { head });
        }
        Ok(())
    }

    fn fetch_ahead(&mut self) {
        let mut bytes = 0;
        for (index, &object) in self.listed.iter().enumerate() {
            bytes += object.size * self.expansion;
            if index > 0 && (index >= self.read_ahead.objects || bytes > self.read_ahead.bytes) {
                break;
            }
            if index == self.fetching.len() {
                let folder = self.folder.clone();
                let fetch = tokio::spawn(async move { folder.read(object).await });
                self.fetching.push_back(Fetch(fetch));
            }
        }
    }
}
