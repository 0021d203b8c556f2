//! Opens a journal offline and iterates over its streams, without changing the data directory.
//!
//! It never formats or repairs. It rejects a directory that a node is using, and no node can start
//! on the directory while it is open.
//!
//! Invariant: every event in the log is visible; events whose index rows were lost in a crash are
//! indexed in memory.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Clock, JournalError, SystemClock};

use super::Opened;
use super::directory::Directory;
use super::format_version::FormatVersion;
use crate::disk::overlay::Overlay;
use crate::disk::rocks::RocksDisk;
use crate::format::disk::{Batch, Durability};
use crate::format::rows;
use crate::format::types::{
    Applied, AppliedRecord, Identity, JournalOptions, LogPayload, OpenError,
};
use crate::read::listing::first_stream;
use crate::read::pool::ReadPool;
use crate::write::expiry_clock::ExpiryClock;
use crate::write::index;
use crate::write::queue::IndexWork;
use crate::write::shard::Shard;
use crate::write::shared::Shared;
use crate::{Inner, Journal};

/// Log bytes indexed per batch.
const INDEX_BYTES: usize = 4 << 20;

impl Journal {
    /// Opens any node's directory read-only, and returns its identity too.
    ///
    /// # Errors
    /// [`OpenError`] when the directory is in use, holds no journal, or cannot be read.
    pub fn open_read_only(data_dir: &Path) -> Result<(Self, Identity), OpenError> {
        Self::open_offline(data_dir, false)
    }

    /// Opens read-only, skipping damaged table files and write-ahead log records. Only for [`Self::salvage`].
    #[doc(hidden)]
    pub fn open_damaged(data_dir: &Path) -> Result<(Self, Identity), OpenError> {
        Self::open_offline(data_dir, true)
    }

    fn open_offline(data_dir: &Path, skips_damage: bool) -> Result<(Self, Identity), OpenError> {
        let directory = Directory::open_read_only(data_dir)?;
        let identity = directory.format.identity();
        let options = JournalOptions::new(data_dir.to_owned(), identity.clone());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        let mark = directory.mark_file_read_only()?;
        let database = directory.database();
        let disk = RocksDisk::open_read_only(&options, database, mark, &clock, skips_damage)?;
        let opened = Opened {
            disk: Box::new(Overlay::new(disk)),
            marks: directory.marks.clone(),
            incarnation: directory.format.incarnation(),
            layout: directory.format.layout(),
            builds: super::builds::read(data_dir),
            directory: None,
        };
        let incarnation = opened.incarnation;
        let clock = Arc::new(ExpiryClock::new(clock, options.idempotency_retention));
        let shared = Arc::new(super::build(&options, opened, clock)?);
        for shard in &shared.shards {
            shared.index_rest(shard);
        }
        // No writer threads are started, so nothing can write.
        let inner = Inner {
            threads: Mutex::default(),
            shared,
            pool: ReadPool::default(),
            purger: Mutex::default(),
            incarnation,
            layout: directory.format.layout(),
            format: FormatVersion::of(Some(&directory)),
            directory: Some(directory),
        };
        Ok((Self(Arc::new(inner)), identity))
    }

    /// At most `limit` of a shard's stream names, in order, starting after `after`.
    ///
    /// # Errors
    /// When the shard is refused or the disk cannot be read.
    pub fn streams(
        &self,
        shard: ShardId,
        after: Option<&StreamName>,
        limit: usize,
    ) -> Result<Vec<StreamName>, JournalError> {
        let shared = &self.0.shared;
        let mut found: Vec<StreamName> = Vec::new();
        while found.len() < limit {
            let after = found.last().or(after);
            match shared.next_stream(shard, after)? {
                Some(next) => found.push(next),
                None => break,
            }
        }
        Ok(found)
    }

    /// The position number of the shard's last indexed event. [`Journal::streams`] does not list streams that were
    /// created after it.
    #[must_use]
    pub fn indexed(&self, shard: ShardId) -> u64 {
        self.0.shared.indexed(shard).unwrap_or(0)
    }
}

impl Shared {
    /// Indexes the log's unindexed tail. On any failure the shard is marked unreadable, so that readers never see
    /// partial data.
    fn index_rest(&self, shard: &Shard) {
        let (mut next, end) = {
            let log = shard.log.lock();
            let indexed = log.applied.as_ref().map(|applied| applied.index + 1);
            (indexed.or(log.first_index).unwrap_or(0), log.written_end)
        };
        while next < end {
            match self.index_some(shard, next..end) {
                Ok(next_index) => next = next_index,
                Err(error) => {
                    shard.refuse(error);
                    return;
                }
            }
        }
    }

    /// Indexes a prefix of `range`, and returns the next log index.
    fn index_some(&self, shard: &Shard, range: Range<u64>) -> Result<u64, JournalError> {
        let entries = self.read_log(shard.id, range, INDEX_BYTES)?;
        let missing = || shard.corrupt("the log", "entries are missing at its end");
        let last = entries.last().ok_or_else(missing)?;
        let mark = Applied {
            index: last.index,
            state: last.meta.clone(),
        };
        let mut records = Vec::new();
        for entry in &entries {
            if let LogPayload::Records(list) = &entry.payload {
                records.extend((0..).zip(list.iter()).map(|(slot, record)| AppliedRecord {
                    index: entry.index,
                    slot,
                    record: record.clone(),
                }));
            }
        }
        let next_index = last.index + 1;
        shard.erasures.track(&records);
        let work = [IndexWork::Apply(shard.epoch(), records, mark)];
        let mut batch = Batch::default();
        let indexed = index::fill(&mut batch, self, &work)
            .map_err(|error| shard.corrupt("the index", error))?;
        self.disk
            .write(&batch, Durability::Lazy)
            .map_err(|error| shard.read_failed("the index", error))?;
        for position in indexed.into_values() {
            shard.indexed.send_replace(position);
        }
        Ok(next_index)
    }

    /// The first stream following `after`.
    fn next_stream(
        &self,
        shard: ShardId,
        after: Option<&StreamName>,
    ) -> Result<Option<StreamName>, JournalError> {
        let state = self.readable(shard)?;
        let from = match after {
            Some(after) => rows::after_stream(shard, after),
            None => rows::streams_start(shard).to_vec(),
        };
        let to = rows::shard_start(shard.saturating_add(1)).to_vec();
        first_stream(&*self.disk, &from, &to).map_err(|error| state.read_failed("the index", error))
    }
}
