//! Reads stored rows back only to verify their checksums.
//!
//! Invariant: a scrub takes a damaged replica out of service only if other replicas can take over. Otherwise it would
//! turn one unreadable row into an outage that nothing can repair.

use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;

use super::log::{ReadError, read_rows};
use crate::Journal;
use crate::disk::derived;
use crate::disk::rocks_errors::is_bad_sector;
use crate::format::disk::{DiskError, Scan};
use crate::format::rows;
use crate::format::types::LogEntry;
use crate::write::shard::Shard;

/// How far a scrub has read a shard's index and snapshot tables.
#[derive(Debug, Clone, Default)]
pub struct DerivedCursor {
    table: usize,
    /// The first key that is not read yet; `None` at the start of a table.
    key: Option<Vec<u8>>,
}

impl ReadError {
    /// Reports the error. Takes the replica out of service only if it can be replaced from other replicas.
    pub(crate) fn report_if_replaceable(self, shard: &Shard) -> JournalError {
        if shard.is_replaceable.load(Ordering::Relaxed) {
            return self.report(shard);
        }
        let error = self.describe(shard.id);
        let is_damage = match &self {
            Self::Damage(_) | Self::Disk(DiskError::Corrupt(_)) => true,
            Self::Disk(error) => is_bad_sector(&error.to_string()),
        };
        if is_damage {
            shard.note_damage(&error);
        }
        error
    }

    /// Converts the error without taking the shard out of service.
    fn describe(&self, shard: ShardId) -> JournalError {
        let (what, reason) = match self {
            Self::Damage(damage) => (damage.what.clone(), damage.reason.clone()),
            Self::Disk(DiskError::Corrupt(reason)) => ("the journal".to_owned(), reason.clone()),
            Self::Disk(error) => return JournalError::Io(error.clone().into_source()),
        };
        JournalError::Corrupt {
            shard,
            what,
            reason,
        }
    }
}

impl Journal {
    /// Takes the shard out of service if it has a damaged table file. Call this only if the replica can be replaced.
    #[doc(hidden)]
    pub fn refuse_if_file_is_damaged(&self, shard: ShardId) {
        if let Some(file) = self.0.shared.disk.damaged_file(shard) {
            self.refuse(shard, &format!("the table file {file} cannot be read"));
        }
    }

    /// Reads entries that are on disk. The shard stays in service even if they are damaged.
    pub fn peek_log(
        &self,
        shard: ShardId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, JournalError> {
        let read = read_rows(&*self.0.shared.disk, shard, range, max_bytes);
        let read = read.map_err(|error| error.describe(shard))?;
        Ok(read
            .into_iter()
            .map(|positioned| positioned.entry)
            .collect())
    }

    /// Verifies about `max_bytes` of the applied log from index `next` on, and advances `next`. Returns the
    /// number of bytes read, or `None` if the end is reached or the shard is already out of service.
    pub fn scrub_log(
        &self,
        shard: ShardId,
        next: &mut u64,
        max_bytes: usize,
    ) -> Result<Option<usize>, JournalError> {
        let shared = &self.0.shared;
        let Ok(state) = shared.readable(shard) else {
            return Ok(None);
        };
        let epoch = state.epoch();
        let range = {
            let log = state.log.lock();
            // Stop at `settled_end`, because Raft could truncate later entries during the read.
            log.first_index.unwrap_or(0).max(*next)..log.settled_end()
        };
        if range.is_empty() {
            return Ok(None);
        }
        match read_rows(&*shared.disk, shard, range, max_bytes) {
            Ok(read) => Ok(read.last().map(|last| {
                *next = last.entry.index + 1;
                read.iter()
                    .map(|positioned| positioned.entry.weight())
                    .sum()
            })),
            Err(_) if state.check_epoch(epoch).is_err() => Ok(None),
            Err(error) => Err(error.report_if_replaceable(state)),
        }
    }

    /// Like `scrub_log`, but for the index and snapshot tables. The `Disk` implementation records any damage, and the
    /// shard stays in service. After an error, the cursor moves on to the next table.
    pub fn scrub_derived(
        &self,
        shard: ShardId,
        cursor: &mut DerivedCursor,
        max_bytes: usize,
    ) -> Result<Option<usize>, JournalError> {
        let Some(&table) = derived::TABLES.get(cursor.table) else {
            return Ok(None);
        };
        let (start, end) = rows::shard_range(shard);
        let from = cursor.key.take().unwrap_or_else(|| start.to_vec());
        let scan = Scan {
            table,
            from: &from,
            to: &end,
            within_stream: false,
        };
        let mut bytes = 0;
        let scanned = self.0.shared.disk.scan(scan, &mut |key, value| {
            if bytes >= max_bytes {
                cursor.key = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            ControlFlow::Continue(())
        });
        if cursor.key.is_none() {
            cursor.table += 1;
        }
        scanned.map_err(|error| ReadError::Disk(error).describe(shard))?;
        Ok(Some(bytes))
    }
}
