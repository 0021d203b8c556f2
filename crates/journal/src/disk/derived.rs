//! Drops a damaged index or snapshot table, which the log can regenerate.
//!
//! A corrupt block cannot be deleted by key: the next compaction would still read it and stop all writes.
//! So detecting one writes a marker file, and the next start drops the whole column family before
//! anything reads it. Dropping the index also drops the record of how far each log was applied, so
//! Raft applies every log again.
//!
//! Invariant: the marker is removed only after the table is gone, so a crash repeats the drop.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use phalanx_actors::replay::ports::Clock;
use rocksdb::DB;

use super::{rocks_options, wal};
use crate::format::disk::Table;
use crate::format::types::JournalOptions;

/// The tables that can be rebuilt from the log.
pub(crate) const TABLES: [Table; 2] = [Table::Index, Table::Snapshot];

fn marker(database: &Path, table: Table) -> PathBuf {
    database.join(format!("REBUILD-{}", table.name()))
}

fn named(name: &str) -> Option<Table> {
    TABLES.into_iter().find(|table| table.name() == name)
}

/// Makes the next start drop a table.
pub(crate) fn request_drop(database: &Path, table: Table) -> io::Result<()> {
    File::create(marker(database, table))?;
    File::open(database)?.sync_all()
}

pub(crate) fn is_drop_requested(database: &Path, table: Table) -> bool {
    marker(database, table).exists()
}

/// The tables that the next start drops.
pub(crate) fn to_drop(database: &Path) -> Vec<Table> {
    let is_requested = |table: &Table| is_drop_requested(database, *table);
    TABLES.into_iter().filter(is_requested).collect()
}

/// If `table` can be rebuilt from the log, logs the damage and makes the next start drop the table.
pub(super) fn note_damage(database: &Path, table: Table, reason: &str) {
    if !TABLES.contains(&table) || is_drop_requested(database, table) {
        return;
    }
    let name = table.name();
    phalanx_base::error!(
        table = name,
        reason,
        "a derived table is damaged and will be rebuilt from the log"
    );
    if let Err(error) = request_drop(database, table) {
        phalanx_base::warn!(%error, "failed to write the marker file that reports the damage at the next startup");
    }
}

/// The index or snapshot table to which the file named in the error `message` belongs. `None` for any other file.
pub(super) fn owner_of_named_file(db: &DB, message: &str) -> Option<Table> {
    let name = wal::named_file(message)?;
    let files = db.live_files().ok()?;
    let mut files = files.iter();
    let file = files.find(|file| file.name.trim_start_matches('/') == name)?;
    named(&file.column_family_name)
}

/// Checks that the database opens without its derived tables. Writes nothing.
pub(super) fn check_base_tables(
    options: &JournalOptions,
    dir: &Path,
    clock: &Arc<dyn Clock>,
) -> Result<(), rocksdb::Error> {
    let mut database = rocks_options::database(options);
    database.create_if_missing(false);
    database.create_missing_column_families(false);
    let mut tables = rocks_options::tables(options, clock);
    tables.retain(|table| named(table.name()).is_none());
    DB::open_cf_descriptors_read_only(&database, dir, tables, false).map(drop)
}

/// Drops the tables that have a marker.
pub(super) fn drop_requested(
    options: &JournalOptions,
    dir: &Path,
    clock: &Arc<dyn Clock>,
) -> Result<(), rocksdb::Error> {
    let requested = to_drop(dir);
    if requested.is_empty() {
        return Ok(());
    }
    // Paranoid checks are turned off below, so that RocksDB tolerates table files that fail to open. It then also
    // skips corrupt records in the write-ahead log, so verify the rest of the database first.
    check_base_tables(options, dir, clock)?;
    let mut database = rocks_options::for_writing(options);
    database.set_paranoid_checks(false);
    let mut db = DB::open_cf_descriptors(&database, dir, rocks_options::tables(options, clock))?;
    for table in requested {
        let name = table.name();
        db.drop_cf(name)?;
        phalanx_base::warn!(
            table = name,
            "dropped a derived table; rebuilding it from the log"
        );
        if let Err(error) = fs::remove_file(marker(dir, table)) {
            phalanx_base::warn!(%error, "failed to remove the table's damage marker file; the next start drops the table again");
        }
    }
    Ok(())
}
