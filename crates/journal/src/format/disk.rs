//! The journal's disk trait. It writes atomic batches to four ordered tables, keeps the high-water mark in a small
//! file, and reports free space. RocksDB and a simulated disk implement it.
//!
//! Invariant: a batch written with [`Durability::Logged`] survives any crash once a later
//! `sync_log` has returned. A [`Durability::Lazy`] batch may be lost, but only together with all
//! later lazy batches of its table.

use std::fmt::Debug;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::ShardId;

use super::rows::LogKey;

/// A column family. Tables are independent, except that a batch may span several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Table {
    /// Log entries.
    Log,
    /// The index of each stream's records, idempotency keys, and how far each shard's log has been applied.
    Index,
    /// Snapshots of aggregates.
    Snapshot,
    /// Votes.
    Meta,
}

impl Table {
    pub(crate) const ALL: [Self; 4] = [Self::Log, Self::Index, Self::Snapshot, Self::Meta];
    /// Tables whose keys begin with the shard.
    pub(crate) const BY_SHARD: [Self; 3] = [Self::Log, Self::Index, Self::Snapshot];

    /// The name of the table's column family.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Index => "index",
            Self::Snapshot => "snapshot",
            Self::Meta => "meta",
        }
    }
}

/// How a write reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    /// Durable after the next [`Disk::sync_log`]. For `Log` and `Meta`.
    Logged,
    /// Flushed later. For `Index` and `Snapshot`, which can be rebuilt.
    Lazy,
}

/// A failed disk operation.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum DiskError {
    /// An integrity check failed. The message names the file, if known.
    #[error("{0}")]
    Corrupt(String),
    /// An operating system error.
    #[error("{0}")]
    Io(#[source] Arc<dyn std::error::Error + Send + Sync>),
    /// A flush or compaction ran out of space. The write was not started.
    #[error("{0}")]
    NoSpace(String),
    /// The simulated machine crashed, so no caller is left to notify.
    #[error("the simulated machine crashed")]
    Crashed,
    /// A memory-only read missed the cache.
    #[error("the data is not cached, and this read must not block on disk I/O")]
    WouldBlock,
}

impl From<CodecError> for DiskError {
    fn from(error: CodecError) -> Self {
        Self::io(error)
    }
}

impl DiskError {
    pub(crate) fn io(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Io(Arc::new(error))
    }

    pub(crate) fn into_source(self) -> Arc<dyn std::error::Error + Send + Sync> {
        match self {
            Self::Corrupt(_) | Self::NoSpace(_) | Self::Crashed | Self::WouldBlock => {
                Arc::new(self)
            }
            Self::Io(source) => source,
        }
    }
}

/// One change of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    Put(Table, &'a [u8], &'a [u8]),
    Delete(Table, &'a [u8]),
    /// Removes the rows of a range, without reading them: `from <= key < to`.
    DeleteRange(Table, &'a [u8], &'a [u8]),
}

/// An atomic set of changes, in one reusable buffer.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    data: Vec<u8>,
    changes: Vec<Extent>,
}

/// A change's offsets in the buffer: its key, then its value.
#[derive(Debug, Clone, Copy)]
struct Extent {
    table: Table,
    key_start: usize,
    key_end: usize,
    rest: Rest,
}

/// The data that follows a change's key in the batch's buffer.
#[derive(Debug, Clone, Copy)]
enum Rest {
    /// Nothing: the row is removed.
    Nothing,
    /// The value, ending at this offset.
    Value(usize),
    /// A deleted range's upper bound, ending at this offset.
    RangeEnd(usize),
}

impl Batch {
    /// Sets a row to the concatenation of `parts`.
    pub(crate) fn put<'a>(
        &mut self,
        table: Table,
        key: &[u8],
        parts: impl IntoIterator<Item = &'a [u8]>,
    ) {
        let key_start = self.data.len();
        self.data.extend_from_slice(key);
        let key_end = self.data.len();
        for part in parts {
            self.data.extend_from_slice(part);
        }
        self.changes.push(Extent {
            table,
            key_start,
            key_end,
            rest: Rest::Value(self.data.len()),
        });
    }

    pub(crate) fn delete(&mut self, table: Table, key: &[u8]) {
        let key_start = self.data.len();
        self.data.extend_from_slice(key);
        self.changes.push(Extent {
            table,
            key_start,
            key_end: self.data.len(),
            rest: Rest::Nothing,
        });
    }

    /// Removes the rows of a range: `from <= key < to`.
    pub(crate) fn delete_range(&mut self, table: Table, from: &[u8], to: &[u8]) {
        let key_start = self.data.len();
        self.data.extend_from_slice(from);
        let key_end = self.data.len();
        self.data.extend_from_slice(to);
        self.changes.push(Extent {
            table,
            key_start,
            key_end,
            rest: Rest::RangeEnd(self.data.len()),
        });
    }

    /// Adds the changes of another batch.
    pub(crate) fn extend(&mut self, other: &Self) {
        for change in other.changes() {
            match change {
                Change::Put(table, key, value) => self.put(table, key, [value]),
                Change::Delete(table, key) => self.delete(table, key),
                Change::DeleteRange(table, from, to) => self.delete_range(table, from, to),
            }
        }
    }

    pub(crate) fn changes(&self) -> impl Iterator<Item = Change<'_>> {
        self.changes.iter().map(move |extent| {
            let key = self.data.get(extent.key_start..extent.key_end);
            let key = key.unwrap_or_default();
            let upto = |end| self.data.get(extent.key_end..end).unwrap_or_default();
            match extent.rest {
                Rest::Nothing => Change::Delete(extent.table, key),
                Rest::Value(end) => Change::Put(extent.table, key, upto(end)),
                Rest::RangeEnd(end) => Change::DeleteRange(extent.table, key, upto(end)),
            }
        })
    }

    /// Sorts by table and key, because adjacent rows insert faster. Changes to one row keep their order.
    pub(crate) fn sort(&mut self) {
        let data = &self.data;
        self.changes.sort_by(|a, b| {
            let key = |extent: &Extent| data.get(extent.key_start..extent.key_end);
            (a.table, key(a)).cmp(&(b.table, key(b)))
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    /// Bytes of keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.data.len()
    }

    /// Removes all changes, and caps the buffer's capacity.
    pub(crate) fn clear(&mut self) {
        /// One large batch must not pin its memory for ever.
        const KEEP_BYTES: usize = 4 << 20;
        self.data.clear();
        self.changes.clear();
        self.data.shrink_to(KEEP_BYTES);
    }
}

/// A key and its value.
pub(crate) type Row = (Vec<u8>, Bytes);

/// Called with key and value of each row of a scan.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// Which rows a scan covers: `from <= key < to`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scan<'a> {
    pub(crate) table: Table,
    pub(crate) from: &'a [u8],
    pub(crate) to: &'a [u8],
    /// Whether both bounds lie within one stream, so prefix filters can skip files.
    pub(crate) within_stream: bool,
}

/// The outcome of one step of reclaiming space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReclaimStep {
    /// There is nothing to do.
    Idle,
    /// No space can be reclaimed now, because a local replica is out of service or a table file is damaged.
    Blocked,
    /// Something was done, and more may follow.
    Progress,
    /// The smallest step needs more free space.
    NoRoom { missing_bytes: u64 },
}

/// The outcome of one step of the sweep for expired keys.
#[derive(Debug)]
pub struct Swept {
    /// Where the next step begins.
    pub next: Vec<u8>,
    /// The number of keys that this step removed.
    pub keys: u64,
}

/// The outcome of one purge step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeStep {
    /// There is nothing left to do.
    Idle,
    /// Something was done, and more may follow.
    Progress {
        /// Approximate bytes read and written.
        bytes: u64,
    },
    /// The last step's write is not synced yet.
    Writing,
    /// The purge is temporarily blocked.
    Waiting {
        /// What the purge is waiting for.
        reason: &'static str,
    },
    /// The next step needs more free space.
    NoRoom {
        /// The additional space needed.
        missing_bytes: u64,
    },
}

/// The storage under the journal: four ordered tables, and a file that holds the high-water mark.
pub(crate) trait Disk: Debug + Send + Sync {
    /// Applies a batch, making it visible to readers.
    fn write(&self, batch: &Batch, durability: Durability) -> Result<(), DiskError>;

    /// Syncs every logged batch whose `write` returned before this call. Writes may continue meanwhile.
    fn sync_log(&self) -> Result<(), DiskError>;

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, DiskError>;

    /// Reads log rows; `keys` are in order.
    fn get_log_rows(&self, keys: &[LogKey]) -> Result<Vec<Option<Bytes>>, DiskError>;

    /// Visits rows in order until `visit` breaks.
    fn scan(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), DiskError>;

    /// Like `scan`, but fails if it has to skip many consecutive deleted rows.
    fn scan_dense(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), DiskError> {
        self.scan(scan, visit)
    }

    /// Like `scan`, but adds nothing to the block cache. For a sweep over a whole table.
    fn scan_uncached(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), DiskError> {
        self.scan(scan, visit)
    }

    /// The last row of a range.
    fn last(&self, scan: Scan<'_>) -> Result<Option<Row>, DiskError>;

    /// Overwrites one of the high-water mark's two slots, without syncing.
    fn write_mark(&self, slot: usize, bytes: &[u8]) -> Result<(), DiskError>;

    fn sync_mark(&self) -> Result<(), DiskError>;

    fn free_bytes(&self) -> Result<u64, DiskError>;

    /// Makes everything durable, lazy batches included.
    fn flush(&self) -> Result<(), DiskError>;

    /// Called before all rows of a discarded replica are deleted. May delete some of them immediately.
    fn before_discard(&self, _shard: ShardId) {}

    /// The name of a known damaged file that discarding this shard would delete.
    fn damaged_file(&self, _shard: ShardId) -> Option<String> {
        None
    }

    /// Takes one step towards freeing the space of discarded shards, using at most about `room_bytes` of free
    /// disk space. The callback `settled_ends` returns, for each shard, the index below which its log rows never
    /// change, or `None` while any local replica is out of service.
    fn reclaim(
        &self,
        _room_bytes: u64,
        _settled_ends: &dyn Fn() -> Option<Vec<u64>>,
    ) -> Result<ReclaimStep, DiskError> {
        Ok(ReclaimStep::Idle)
    }

    /// Runs one step of a pass that physically removes row versions overwritten or deleted before the pass
    /// began. Copies about `max_bytes`; see [`Disk::reclaim`] for the other arguments. `Idle` ends the pass, and
    /// the next call starts another.
    fn clean_up(
        &self,
        _room_bytes: u64,
        _max_bytes: usize,
        _settled_ends: &dyn Fn() -> Option<Vec<u64>>,
    ) -> Result<PurgeStep, DiskError> {
        self.flush().map(|()| PurgeStep::Idle)
    }

    /// Scans about one index file for expired idempotency keys, starting at `from`. Compacts them away if there are
    /// enough of them and the compaction fits in `room_bytes`. Returns `None` when the sweep is complete.
    fn sweep_keys(
        &self,
        _from: &[u8],
        _now_us: i64,
        _room_bytes: u64,
    ) -> Result<Option<Swept>, DiskError> {
        Ok(None)
    }

    /// Aborts reclaiming and compaction for good. Nothing is written afterwards.
    fn stop_background_work(&self) {}

    /// Whether queued writes must wait for `Journal::step`, instead of running at once on the caller's thread.
    /// Only matters if `writes_inline` is true.
    fn defers_work(&self) -> bool {
        false
    }

    /// Whether writes are done on the caller's thread, for simulations.
    fn writes_inline(&self) -> bool {
        false
    }
}
