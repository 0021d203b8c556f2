//! The writer's in-memory state of a build: cached rows, offsets, dead-lettered aggregates and
//! their digests.
//!
//! It runs handlers over rows loaded on demand and writes the rows that changed. Invariant: it
//! equals the stored state plus the changes of the open transaction, and is discarded if that
//! transaction fails.

use std::collections::HashSet;

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::projection::{
    Change, DecodedEvent, Dialect, Key, Loaded, Run, Scan, StoredForm, Workspace,
};

use super::parked::Parked;
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::store::Store;
use crate::store::postgres::as_stored;
use crate::store::postgres::indexes::MAX_BYTES;
use crate::store::sql::TableSql;
use crate::store::sqlite::checksums::TableDigest;
use crate::store::sqlite::commit_digest::CommitDigest;
use crate::store::terms::Terms;

/// Scanned rows after which the scans of later events are left until those events are reached.
const MAX_PREFETCHED_ROWS: usize = 10_000;

/// What the writer knows of a build.
pub(crate) struct WorkingSet {
    pub(crate) workspace: Workspace,
    sql: Vec<TableSql>,
    terms: Vec<Terms>,
    pub(crate) parked: Parked,
    pub(crate) offsets: Vec<u64>,
    /// In a file, the rows that are stored.
    tally: TableDigest,
    /// In a file, the sum of what the build is.
    what: u64,
}

impl WorkingSet {
    pub(crate) async fn load(
        store: &mut Store,
        build: &Build,
        cache_rows: usize,
    ) -> Result<Self, StoreError> {
        let parked = Parked::load(store, build.id).await?;
        let sealed = store.sealed(build.id).await?;
        if !store.is_shared() && sealed.letters != parked.digest.sum {
            return Err(StoreError::Build {
                build: build.id,
                reason: "its dead letters do not match their digest".to_owned(),
            });
        }
        let dialect = store.dialect();
        let table = |table| TableSql::new(table, dialect, &build.stored_as(&table.name));
        let workspace = Workspace::new(build.tables.clone(), cache_rows);
        Ok(Self {
            workspace: match dialect {
                Dialect::Sqlite => workspace,
                Dialect::Postgres => workspace.with_stored_form(StoredForm {
                    most_key_bytes: MAX_BYTES,
                    of: as_stored,
                }),
            },
            sql: build.tables.iter().map(table).collect(),
            terms: Terms::of(build, dialect),
            parked,
            offsets: sealed.offsets,
            tally: sealed.rows,
            what: sealed.what,
        })
    }

    /// What is to be sealed in a file.
    pub(crate) fn sealed(&self) -> CommitDigest {
        CommitDigest {
            rows: self.tally,
            letters: self.parked.digest.sum,
            offsets: self.offsets.clone(),
            what: self.what,
        }
    }

    pub(crate) fn offset(&self, shard: ShardId) -> Option<u64> {
        self.offsets.get(usize::try_from(shard).ok()?).copied()
    }

    /// Runs handlers over events, reading the rows that they want, until the end or the first event
    /// that is refused. Events of the `parked` aggregates are passed over, but not their erasure.
    pub(crate) async fn run(
        &mut self,
        store: &mut Store,
        events: &[DecodedEvent],
        parked: &HashSet<StreamName>,
    ) -> Result<Option<(usize, String)>, StoreError> {
        let mut from = 0;
        let mut wanted: (Vec<(usize, Key)>, Vec<Scan>) = Default::default();
        loop {
            let rest = events.get(from..).unwrap_or_default();
            let skip = |event: &DecodedEvent| {
                !parked.is_empty() && parked.contains(&event.stream) && !event.is_erasure()
            };
            let ran = self.workspace.run(rest, &skip);
            let scans = self.workspace.take_scans();
            match ran {
                Run::Done => return Ok(None),
                Run::Refused { at, reason } => return Ok(Some((from + at, reason))),
                Run::Wants { at: 0, rows } if rows == wanted.0 && scans == wanted.1 => {
                    return Err(StoreError::Unread {
                        rows: format!("{rows:?} {scans:?}"),
                    });
                }
                Run::Wants { at, rows } => {
                    from += at;
                    let loaded = self.read(store, &rows).await?;
                    self.workspace.insert(loaded);
                    self.scan(store, &scans).await?;
                    wanted = (rows, scans);
                }
            }
        }
    }

    /// Loads the rows of the first scan, and of as many more as are worth keeping in memory.
    async fn scan(&mut self, store: &mut Store, scans: &[Scan]) -> Result<(), StoreError> {
        let mut loaded = 0;
        for scan in scans {
            if let Some(sql) = self.sql.get(scan.table) {
                let rows = sql.scan(store.connection()?, scan).await?;
                loaded += rows.len();
                self.workspace.insert_scanned(scan, rows);
            }
            if loaded >= MAX_PREFETCHED_ROWS {
                break;
            }
        }
        Ok(())
    }

    /// Reads rows, which come sorted by table.
    async fn read(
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

    /// Reads the stored versions of the rows that handlers wrote without reading them.
    pub(crate) async fn read_overwritten(&mut self, store: &mut Store) -> Result<(), StoreError> {
        let blind = self.workspace.blind();
        let rows = self.read(store, &blind).await?;
        self.workspace.settle(rows);
        Ok(())
    }

    /// Writes the rows that changed.
    pub(crate) async fn flush(&mut self, store: &mut Store) -> Result<(), StoreError> {
        // Checksums and terms are taken out as the old rows had them.
        if !store.is_shared() || !self.terms.is_empty() {
            self.read_overwritten(store).await?;
        }
        let most = self.workspace.changed();
        let room = |_: &TableSql| Vec::with_capacity(most);
        let mut by_table: Vec<Vec<Change<'_>>> = self.sql.iter().map(room).collect();
        for change in self.workspace.changes() {
            if let Some(changes) = by_table.get_mut(change.table) {
                changes.push(change);
            }
        }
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
}
