//! Discards a corrupt shard. Its rows are deleted without being read. The shard counts as blank only after a check
//! finds that they are gone.
//!
//! Invariant: after a crash at any step the node still refuses to serve the shard, unless everything except
//! its `RetainedState` is already deleted.
//!
//! The steps, where `mark` is the high-water mark file:
//!
//! ```text
//! mark: abandoned, synced -> delete rows and store vote, one batch, synced -> verify -> mark: empty, synced
//! ```
//!
//! All tables are cleared in one batch through the write-ahead log, including those that normally
//! bypass it, so the deletion is atomic.

use phalanx_actors::names::ShardId;
use phalanx_base::util::failpoints::crash_point;

use super::{Pending, Writer, Writing};
use crate::format::disk::{Batch, Disk, DiskError, Durability, Scan, Table};
use crate::format::erasure_rows;
use crate::format::mark::ShardMark;
use crate::format::rows::{self, VoteRow};
use crate::format::types::{Done, RetainedState, StorageFailure};
use crate::open::{check_shard, damage};
use crate::read::log::ReadError;
use crate::write::shard::LogState;
use crate::write::shared::Shared;

impl Writer {
    /// Deletes all of a damaged shard's data except `kept`. Runs on the writer's thread.
    pub(super) fn discard(
        &self,
        shared: &Shared,
        writing: &mut Writing,
        shard: ShardId,
        kept: &RetainedState,
        done: Done,
    ) {
        self.write_and_wait(shared, writing);
        if self.has_failed() {
            return done(Err(StorageFailure::Closed));
        }
        match self.empty(shared, shard, kept) {
            Ok(Ok(blank)) => {
                if let Some(state) = shared.shard(shard) {
                    state.reset(blank);
                }
                done(Ok(()));
            }
            Ok(Err(reason)) => done(Err(StorageFailure::Refused { shard, reason })),
            Err(error) => {
                let waiting = Pending {
                    shard: usize::MAX,
                    truncations: 0,
                    end: None,
                    first: None,
                    vote: None,
                    done,
                };
                self.fail(shared, "a damaged shard", error, &mut vec![waiting]);
            }
        }
    }

    /// Deletes the shard's rows. Returns its blank log state, or why it is not blank.
    fn empty(
        &self,
        shared: &Shared,
        shard: ShardId,
        kept: &RetainedState,
    ) -> Result<Result<LogState, String>, DiskError> {
        let known = shared
            .shard(shard)
            .map_or(0, |state| state.log.lock().votes);
        let mut votes = 0;
        self.mark.set(shared, shard, |mark| {
            mark.abandon();
            votes = mark.votes.max(known) + 1;
        })?;
        crash_point!("journal::discard_marked");
        shared.disk.before_discard(shard);
        crash_point!("journal::discard_files_deleted");
        let mut batch = Batch::default();
        let (from, to) = rows::shard_range(shard);
        for table in Table::BY_SHARD {
            batch.delete_range(table, &from, &to);
        }
        batch.delete(Table::Meta, &rows::purged_key(shard));
        batch.delete(Table::Meta, &erasure_rows::progress_key(shard));
        let row = VoteRow {
            number: votes,
            vote: kept.vote.clone(),
        };
        let row = row.seal().map_err(DiskError::io)?;
        batch.put(Table::Meta, &rows::vote_key(shard), [&row[..]]);
        let note = rows::seal_note(&kept.note).map_err(DiskError::io)?;
        batch.put(Table::Meta, &rows::note_key(shard), [&note[..]]);
        self.write(shared, &batch, Durability::Logged)?;
        crash_point!("journal::discard_written");
        shared.disk.sync_log()?;
        crash_point!("journal::discard_synced");
        let blank = match verify_blank(&*shared.disk, shard, votes) {
            Ok(blank) => blank,
            Err(ReadError::Disk(error)) => return Ok(Err(error.to_string())),
            Err(ReadError::Damage(left)) => {
                return Ok(Err(format!("{}: {}", left.what, left.reason)));
            }
        };
        self.mark.set(shared, shard, |mark| {
            *mark = ShardMark {
                votes,
                ..ShardMark::default()
            };
        })?;
        crash_point!("journal::discard_done");
        Ok(Ok(blank))
    }
}

/// Checks that the shard's log, index and snapshot rows are gone, and that it passes the startup checks.
fn verify_blank(disk: &dyn Disk, shard: ShardId, votes: u64) -> Result<LogState, ReadError> {
    let (from, to) = rows::shard_range(shard);
    for table in Table::BY_SHARD {
        let mut left = false;
        let scan = Scan {
            table,
            from: &from,
            to: &to,
            within_stream: false,
        };
        let scanned = disk.scan(scan, &mut |_, _| {
            left = true;
            std::ops::ControlFlow::Break(())
        });
        scanned.map_err(ReadError::Disk)?;
        if left {
            let what = format!("the table {}", table.name());
            return Err(damage(what, "some of the shard's rows were not deleted"));
        }
    }
    let expected = ShardMark {
        votes,
        ..ShardMark::default()
    };
    check_shard(disk, shard, expected).map(|(log, _)| log)
}
