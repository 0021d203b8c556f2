//! A bulk load, which buffers a view rebuild's rows in memory and then flushes them to the database.
//!
//! ```text
//! buffer -> stage the rows as slices -> seal those and move the offsets -> apply and delete each slice
//! ```
//!
//! A *slice* is a batch of rows in the staging table. *Sealing* writes a marker row, which says that all slices have
//! been staged.
//!
//! Invariants: a failed transaction loses nothing that was buffered, and the build's published progress advances only
//! once the last slice has been applied to the view's tables.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::views::Dialect;
use tokio::time::Instant;

use super::ledger::Ledger;
use super::row_buffer::RowBuffer;
use crate::pipeline::work::{Update, Work};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::notes::Note;
use crate::state::stored::OffsetMove;
use crate::store::Store;
use crate::store::staged::{SEAL, StagedTable};

/// A bulk load is flushed when it reaches this age, which bounds the work lost in a crash. The limit is generous
/// because each flush may rewrite all of the view's rows.
const MAX_AGE: Duration = Duration::from_secs(300);

/// The estimated size of a `Note`, including its stream name.
const NOTE_BYTES: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Buffering,
    /// The rows are being written to the staging table in slices. Holds the number of slices written so far.
    Staging(usize),
    Applying,
    Done,
}

pub(super) struct BulkLoad {
    pub(super) build: Arc<Build>,
    /// The last committed phase.
    pub(super) phase: Phase,
    pub(super) rows: RowBuffer,
    /// Each shard's stored offset, and the offset that the buffered rows have reached. Empty if a previous writer
    /// began the bulk load.
    pub(super) moves: Vec<OffsetMove>,
    /// Requests for this view build that are deferred until the flush ends.
    pub(super) held: Vec<Work>,
    /// Whether a request has forced the flush.
    pub(super) is_cut_short: bool,
    /// Whether this bulk load is being flushed in order to free its memory.
    pub(super) is_evicted: bool,
    pub(super) table: StagedTable,
    notes: Vec<Note>,
    /// Slices of rows that have been taken out of `rows`. They are kept until the transaction that writes them to the
    /// staging table commits, so that a rollback loses nothing.
    slices: Vec<String>,
    /// Each shard's commit position when the bulk load began.
    ends: Vec<u64>,
    began: Instant,
}

impl BulkLoad {
    pub(super) fn begin(
        build: &Arc<Build>,
        dialect: Dialect,
        offsets: &[u64],
        ends: Vec<u64>,
    ) -> Self {
        let moves = (0..).zip(offsets).map(|(shard, offset)| OffsetMove {
            build: build.id,
            shard,
            from: *offset,
            to: *offset,
            last: None,
        });
        Self {
            phase: Phase::Buffering,
            rows: RowBuffer::new(build.tables.len(), offsets.iter().any(|it| *it > 0)),
            moves: moves.collect(),
            ends,
            ..Self::recover(build, dialect)
        }
    }

    /// Resumes a flush that a previous writer left unfinished.
    pub(super) fn recover(build: &Arc<Build>, dialect: Dialect) -> Self {
        Self {
            build: Arc::clone(build),
            phase: Phase::Applying,
            rows: RowBuffer::new(0, true),
            moves: Vec::new(),
            held: Vec::new(),
            is_cut_short: false,
            is_evicted: false,
            table: StagedTable::of(build, dialect),
            notes: Vec::new(),
            slices: Vec::new(),
            ends: Vec::new(),
            began: Instant::now(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes + self.notes.len() * NOTE_BYTES
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.phase != Phase::Buffering
    }

    pub(super) fn begin_flush(&mut self) {
        if !self.is_flushing() {
            self.phase = Phase::Staging(0);
        }
    }

    /// Whether the load must be flushed even if memory is left: it has reached `ends`, the build may no longer buffer
    /// rows, or the load has reached `MAX_AGE`.
    pub(super) fn is_due(&self) -> bool {
        let mut shards = self.build.shards.iter().zip(&self.ends);
        shards.all(|(progress, end)| progress.handled() >= *end)
            || !self.build.may_buffer()
            || self.began.elapsed() >= MAX_AGE
    }

    /// Adds an update to the buffer. Fails without changing anything if the update does not start at the buffered
    /// offsets.
    pub(super) fn absorb(&mut self, update: &mut Update) -> Result<(), StoreError> {
        for moved in &update.moves {
            if self.moves[moved.shard as usize].to != moved.from {
                return Err(StoreError::Fenced {
                    shard: moved.shard,
                    expected: moved.from,
                });
            }
        }
        for moved in &update.moves {
            let own = &mut self.moves[moved.shard as usize];
            (own.to, own.last) = (moved.to, own.last.max(moved.last));
            self.build.shards[moved.shard as usize].set_buffered(moved.to);
        }
        if let Some(workspace) = &update.workspace {
            self.rows.absorb(workspace.changes());
        }
        self.notes.append(&mut update.notes);
        Ok(())
    }

    /// Stages or applies one slice in the open transaction, starting from `phase`. Returns the next phase.
    pub(super) async fn step(
        &mut self,
        phase: Phase,
        ledger: &mut Ledger,
        store: &mut Store,
    ) -> Result<Phase, StoreError> {
        let (Phase::Staging(committed), Phase::Staging(staged)) = (self.phase, phase) else {
            let Some(slice) = self.table.take(store, &mut ledger.tally).await? else {
                ledger.metadata_checksum = self.table.set_listed(store, &self.build, false).await?;
                return Ok(Phase::Done);
            };
            if !slice.is_empty() {
                Box::pin(ledger.apply(store, &slice, self.rows.has_stored_rows)).await?;
            }
            return Ok(Phase::Applying);
        };
        if staged == 0 {
            ledger.metadata_checksum = self.table.set_listed(store, &self.build, true).await?;
        }
        if self.slices.len() == staged - committed {
            self.slices.extend(self.rows.pop_slice());
        }
        if let Some(slice) = self.slices.get(staged - committed) {
            self.table
                .put(store, staged as i64, slice, &mut ledger.tally)
                .await?;
            return Ok(Phase::Staging(staged + 1));
        }
        self.table.put(store, SEAL, "", &mut ledger.tally).await?;
        store.move_offsets(&self.moves).await?;
        store.note_marks(&self.moves).await?;
        ledger.offsets = self.moves.iter().map(|moved| moved.to).collect();
        for note in &self.notes {
            ledger.notes.apply(note.clone());
        }
        Box::pin(store.set_build_notes(self.build.id, &ledger.notes)).await?;
        Ok(Phase::Applying)
    }

    /// Records a commit that reached `phase`. At `Done`, publishes the new offsets.
    pub(super) fn committed(&mut self, phase: Phase) {
        match (self.phase, phase) {
            (Phase::Staging(before), Phase::Staging(now)) => {
                drop(self.slices.drain(..now - before))
            }
            _ => (self.slices, self.notes) = (Vec::new(), Vec::new()),
        }
        self.phase = phase;
        if phase == Phase::Done {
            self.build.changes.skip(&self.moves);
            for (progress, moved) in self.build.shards.iter().zip(&self.moves) {
                progress.advance(moved.to);
            }
            self.build.awaits_recovery.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
