//! Deletes the Raft logs of a journal that holds no record, so that it can bootstrap another cluster.
//!
//! Invariant: the logs' high-water marks are reset before the database is deleted. In the opposite order, a crash
//! between the two steps would look like data loss at the next start.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use phalanx_actors::hidden::{Begins, MEMBERS_TYPE};
use phalanx_actors::names::ShardId;
use phalanx_base::util::files::replace_synced;

use super::directory::{self, DATABASE, lock};
use super::maintenance::forget_fingerprint;
use crate::Journal;
use crate::format::mark;
use crate::format::types::{JournalOptions, LogPayload, OpenError};

/// Log bytes per read.
const READ_BYTES: usize = 64 << 10;
/// The name to which the database directory is renamed before it is deleted.
const DISCARDED: &str = "db.discarded";

impl Journal {
    /// Whether a shard's log is readable and holds only data that a new cluster would recreate: Raft's own entries,
    /// event schemas, and the progress of unique-value backfills.
    pub fn has_no_record(&self, shard: ShardId) -> bool {
        let mut unread = match self.log_bounds(shard) {
            Ok(bounds) if !self.is_damaged(shard) => {
                bounds.map_or(0..0, |log| log.first_index..log.last_index + 1)
            }
            _ => return false,
        };
        while !unread.is_empty() {
            let entries = self.read_log(shard, unread.clone(), READ_BYTES);
            let entries = entries.unwrap_or_default();
            let mut payloads = entries.iter().map(|entry| &entry.payload);
            let has_record = payloads.any(|payload| match payload {
                LogPayload::Records(records) => (records.iter()).any(|record| {
                    let kind = record.stream.hidden_type();
                    !kind.is_some_and(|it| {
                        it.begins == Begins::AtBootstrap && it.name != MEMBERS_TYPE
                    })
                }),
                LogPayload::Other(_) => false,
            });
            match entries.last() {
                Some(last) if !has_record => unread.start = last.index + 1,
                _ => return false,
            }
        }
        true
    }

    /// Closes a journal that [has no record](Self::has_no_record), and leaves its directory as if it were new.
    /// Blocks. No clone of the journal may exist.
    pub fn start_over(self, options: &JournalOptions) -> Result<(), OpenError> {
        drop(self);
        let dir = &options.data_dir;
        let _lock = lock(dir)?;
        forget_logs(dir, options.identity.shards).map_err(|error| directory::io(dir, error))
    }
}

fn forget_logs(dir: &Path, shards: u32) -> io::Result<()> {
    forget_fingerprint(dir)?;
    let marks = mark::initial_file(shards).map_err(io::Error::other)?;
    replace_synced(&dir.join(mark::FILE_NAME), &marks)?;
    let discarded = dir.join(DISCARDED);
    if discarded.exists() {
        fs::remove_dir_all(&discarded)?;
    }
    fs::rename(dir.join(DATABASE), &discarded)?;
    File::open(dir)?.sync_all()?;
    fs::remove_dir_all(discarded)
}
