//! The writer's in-memory state for one view build: SQL statements, offsets, metadata and digests.
//!
//! Invariant: a `Ledger` equals the stored state plus the changes of the open transaction, and is discarded if that
//! transaction fails. If several nodes project the build, this holds only for the shards that this node projects.

use std::collections::HashMap;

use phalanx_actors::projection::Key;
use phalanx_actors::views::{Change, Loaded, Scan, Stored};
use tokio::time::Instant;

use super::parked::Parked;
use crate::pipeline::work::{Batch, Update};
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::loan::{Borrowed, Report};
use crate::state::notes::BuildNotes;
use crate::state::purges::Positions;
use crate::state::sample::Picks;
use crate::store::Store;
use crate::store::sql::TableSql;
use crate::store::sqlite::checksums::TableDigest;
use crate::store::sqlite::commit_digest::CommitDigest;
use crate::store::staged::{self, Decoder};
use crate::store::terms::Terms;

/// A read stops running further scans once it has found this many rows. Those scans only prefetch for later events.
pub(super) const MAX_PREFETCHED_ROWS: usize = 10_000;

pub(super) struct Ledger {
    sql: Vec<TableSql>,
    terms: Vec<Terms>,
    pub(super) parked: Parked,
    pub(super) offsets: Vec<u64>,
    pub(super) horizon: Positions,
    pub(super) notes: BuildNotes,
    /// Set if this node does not hold the writer lock, but the lock holder has delegated some shards to it. Identifies
    /// the delegation that was in force when this state was loaded.
    pub(super) borrowed: Option<Borrowed>,
    /// When the last batch was committed.
    pub(super) committed: Option<Instant>,
    /// SQLite only: the digest of the stored rows.
    pub(super) tally: TableDigest,
    /// SQLite only: the checksum of the build's metadata.
    pub(super) metadata_checksum: u64,
    /// No bulk load begins before this time.
    pub(super) unbuffered_until: Option<Instant>,
}

impl Ledger {
    pub(super) async fn load(store: &mut Store, build: &Build) -> Result<Self, StoreError> {
        let parked = Parked::load(store, build.id).await?;
        let sealed = store.sealed(build.id).await?;
        if !store.is_shared() && sealed.letters != parked.digest.sum {
            return Err(StoreError::Build {
                build: build.id,
                reason: "the view's dead letters do not match their stored checksum".to_owned(),
            });
        }
        let dialect = store.dialect();
        let table = |table| TableSql::new(table, dialect, &build.stored_as(&table.name));
        Ok(Self {
            sql: build.tables.iter().map(table).collect(),
            terms: Terms::of(build, dialect),
            parked,
            offsets: sealed.offsets,
            horizon: store.horizon(build.id).await?,
            notes: store.build_notes(build.id).await?,
            borrowed: build.sharing.borrowed,
            committed: None,
            tally: sealed.rows,
            metadata_checksum: sealed.metadata_checksum,
            unbuffered_until: None,
        })
    }

    /// The digest that a SQLite commit stores.
    pub(super) fn sealed(&self) -> CommitDigest {
        CommitDigest {
            rows: self.tally,
            letters: self.parked.digest.sum,
            offsets: self.offsets.clone(),
            metadata_checksum: self.metadata_checksum,
        }
    }

    /// Runs scans in order until `MAX_PREFETCHED_ROWS` is reached.
    pub(super) async fn scan(
        &self,
        store: &mut Store,
        scans: &[Scan],
    ) -> Result<Vec<Vec<Loaded>>, StoreError> {
        let (mut found, mut count) = (Vec::new(), 0);
        for scan in scans {
            let Some(sql) = self
                .sql
                .get(scan.table)
                .filter(|_| count < MAX_PREFETCHED_ROWS)
            else {
                break;
            };
            let rows = sql.scan(store.connection()?, scan).await?;
            count += rows.len();
            found.push(rows);
        }
        Ok(found)
    }

    /// Reads rows by table index and key. `rows` should be sorted by table index, so that each table is read once.
    pub(super) async fn read(
        &self,
        store: &mut Store,
        rows: &[(usize, Key)],
    ) -> Result<Vec<Loaded>, StoreError> {
        let mut loaded = Vec::with_capacity(rows.len());
        for of_table in rows.chunk_by(|(one, _), (other, _)| one == other) {
            let Some((table, _)) = of_table.first() else {
                continue;
            };
            let keys: Vec<Key> = of_table.iter().map(|(_, key)| key.clone()).collect();
            if let Some(sql) = self.sql.get(*table) {
                sql.load(store.connection()?, *table, &keys, &mut loaded)
                    .await?;
            }
        }
        Ok(loaded)
    }

    /// Writes the batches, except for their offsets. No two of the batches may change the same row.
    pub(super) async fn write(
        &mut self,
        store: &mut Store,
        build: &Build,
        batches: &mut [Batch],
    ) -> Result<(), StoreError> {
        // The previous values of overwritten rows are needed to update SQLite's checksums, to remove old search terms,
        // and to report changes to subscribers.
        let needs_old_rows =
            !store.is_shared() || !self.terms.is_empty() || build.changes.is_tracking();
        let (mut notes, mut out_of_turn) = (self.notes.clone(), 0);
        for Batch { update, .. } in &mut *batches {
            for moved in &update.moves {
                let offset = self.offsets.get_mut(moved.shard as usize);
                *offset
                    .filter(|offset| **offset == moved.from)
                    .ok_or(StoreError::Fenced {
                        shard: moved.shard,
                        expected: moved.from,
                    })? = moved.to;
            }
            if let Some(workspace) = update.workspace.as_mut().filter(|_| needs_old_rows) {
                let overwritten = self.read(store, &workspace.blind()).await?;
                workspace.settle(overwritten);
            }
            for (stream, letter) in &update.letters {
                self.parked.set(store, stream, letter.clone()).await?;
            }
            update
                .notes
                .iter()
                .for_each(|note| notes.apply(note.clone()));
            out_of_turn += u64::from(update.is_out_of_turn);
        }
        // Only the writing node stores metadata changes. Other nodes send theirs to it in a `Report`.
        if notes != self.notes && self.borrowed.is_none() {
            store.set_build_notes(build.id, &notes).await?;
            self.notes = notes;
        }
        if out_of_turn > 0 && self.borrowed.is_none() {
            store
                .note_attempts(build.id, build.changes.attempts() + out_of_turn)
                .await?;
        }
        let mut by_table: Vec<Vec<Change<'_>>> = self.sql.iter().map(|_| Vec::new()).collect();
        let workspaces = batches
            .iter()
            .filter_map(|batch| batch.update.workspace.as_ref());
        for change in workspaces.flat_map(|workspace| workspace.changes()) {
            if let Some(changes) = by_table.get_mut(change.table) {
                changes.push(change);
            }
        }
        Box::pin(self.write_changes(store, by_table)).await
    }

    /// Decodes a chunk of staged rows, and writes them to their table.
    pub(super) async fn apply(
        &mut self,
        store: &mut Store,
        slice: &str,
        has_stored_rows: bool,
    ) -> Result<(), StoreError> {
        let mut decoder = Decoder(slice);
        let (table, mut keys, mut rows) = (decoder.number()?, Vec::new(), Vec::new());
        while !decoder.0.is_empty() {
            keys.push((table, decoder.value()?));
            rows.push(decoder.row()?);
        }
        let mut old = HashMap::new();
        if has_stored_rows && (!store.is_shared() || !self.terms.is_empty()) {
            for row in Box::pin(self.read(store, &keys)).await? {
                old.insert(row.key, row.values);
            }
        }
        let mut by_table: Vec<Vec<Change<'_>>> = vec![Vec::new(); self.sql.len()];
        for ((_, key), values) in keys.iter().zip(&rows) {
            let stored = match old.get(key) {
                Some(Some(row)) => Stored::Row(row),
                None if has_stored_rows => Stored::Unknown,
                _ => Stored::Absent,
            };
            let change = staged::change(table, key, stored, values.as_deref());
            if let Some(changes) = by_table.get_mut(table)
                && !change.columns.is_empty()
            {
                changes.push(change);
            }
        }
        Box::pin(self.write_changes(store, by_table)).await
    }

    async fn write_changes(
        &mut self,
        store: &mut Store,
        by_table: Vec<Vec<Change<'_>>>,
    ) -> Result<(), StoreError> {
        if let Some(of_view) = by_table.first() {
            for terms in &mut self.terms {
                let written = terms.write(store.connection()?, of_view, &mut self.tally);
                Box::pin(written).await?;
            }
        }
        for (sql, changes) in self.sql.iter_mut().zip(by_table) {
            sql.write(store.connection()?, changes, &mut self.tally)
                .await?;
        }
        Ok(())
    }

    /// Makes a commit that another node has reported visible to this node's queries and subscribers.
    pub(super) fn publish_report(&mut self, build: &Build, report: Report) {
        self.parked.count(report.letters);
        self.parked.publish(build);
        for note in report.notes {
            self.notes.apply(note);
            *build.notes.lock() = Some(self.notes.clone());
        }
        build.changes.append(build.id, report.rows, &report.moves);
        for _ in 0..report.out_of_turn {
            build.changes.attempted();
        }
        for moved in &report.moves {
            if let Some(progress) = build.progress(moved.shard) {
                progress.advance(moved.to);
            }
        }
        build
            .candidates
            .lock()
            .add(Picks(report.picks.into_iter().collect()));
    }

    /// Publishes a committed update to queries and subscribers.
    pub(super) fn publish(&mut self, build: &Build, update: &mut Update) {
        self.committed = Some(Instant::now());
        self.parked.publish(build);
        if !update.notes.is_empty() {
            *build.notes.lock() = Some(self.notes.clone());
        }
        if update.is_out_of_turn {
            build.changes.attempted();
        } else if !update.moves.is_empty() && self.borrowed.is_none() {
            let changes = update.workspace.iter().flat_map(|it| it.changes_by_shard());
            (build.changes).note(
                build.id,
                changes.filter(|it| build.shows(it)),
                &update.moves,
            );
        }
        for moved in &update.moves {
            if let Some(progress) = build.progress(moved.shard) {
                progress.advance(moved.to);
            }
        }
    }
}
