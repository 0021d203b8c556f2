//! Prevents compaction of table files that are known to be damaged, because a failed compaction stops all
//! writes.
//!
//! Each damaged table file of the log gets a marker file, `DAMAGED-<file name>`. While any marker exists, the log is
//! not compacted, even after a restart. Discarding the replica deletes both the damaged file and its marker.
//!
//! If the file is corrupt, the marker holds its checksum. If it is unreadable, the marker is empty. From that, startup
//! can tell whether the file has since been restored or become readable again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use rocksdb::{DB, LiveFile};

use super::reclaim::{files_of, handle};
use super::rocks_errors::is_corruption;
use super::{log_tables, wal};
use crate::format::disk::{DiskError, Table};

const MARKER_PREFIX: &str = "DAMAGED-";

/// The damaged table files of one database.
#[derive(Debug)]
pub(super) struct DamagedTables {
    /// Maps each damaged file's name to the shard whose replica must be discarded to delete the file. `None` if no
    /// discard would delete it.
    files: Mutex<BTreeMap<String, Option<ShardId>>>,
    /// Whether the log's table files are split by shard.
    is_split: bool,
}

impl DamagedTables {
    pub(super) fn new(is_split: bool) -> Self {
        let files = Mutex::default();
        Self { files, is_split }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    /// The name of a damaged file that would be deleted by discarding this shard's replica, if there is one.
    pub(super) fn of_shard(&self, shard: ShardId) -> Option<String> {
        let files = self.files.lock();
        let found = files.iter().find(|(_, owner)| **owner == Some(shard));
        found.map(|(name, _)| name.clone())
    }

    /// Records the damaged file that a read error names. A marker file pauses compaction, so one is written only if
    /// discarding a replica can delete the damaged file. Otherwise the pause would never end.
    pub(super) fn note_read(&self, db: &DB, reason: &str) {
        let name = wal::named_file(reason).filter(|name| name.ends_with(".sst"));
        let Some(name) = name.filter(|name| !self.files.lock().contains_key(name)) else {
            return;
        };
        let owner = log_file(db, &name).and_then(|file| self.owner(db, &file));
        if owner.is_some() {
            mark(db, &name, reason);
            set_paused(db, true);
        }
        self.files.lock().insert(name, owner);
    }

    /// Writes a marker for the file that a compaction error names, so that the next start knows of the damage. Returns
    /// whether discarding a replica can delete the file.
    pub(super) fn note_compaction(&self, db: &DB, reason: &str) -> bool {
        let Some(file) = wal::named_file(reason).and_then(|name| log_file(db, &name)) else {
            return false;
        };
        mark(db, log_tables::name(&file), reason);
        self.owner(db, &file).is_some()
    }

    /// Loads the markers, and removes those of deleted or repaired files. Runs at startup and after a discard.
    pub(super) fn review(&self, db: &DB) {
        let names = marked(db.path());
        for name in &names {
            if let Some(file) = log_file(db, name).filter(|_| is_still_damaged(db, name)) {
                report(db, name);
                let owner = self.owner(db, &file);
                self.files.lock().insert(name.clone(), owner);
            } else {
                // If removal fails, the next start retries.
                drop(fs::remove_file(marker(db, name)));
                self.files.lock().remove(name);
            }
        }
        if !names.is_empty() && marked(db.path()).is_empty() {
            set_paused(db, false);
        }
    }

    fn owner(&self, db: &DB, file: &LiveFile) -> Option<ShardId> {
        log_tables::owner(db, file).filter(|_| self.is_split)
    }
}

/// The names of the files that have a marker.
pub(super) fn marked(database: &Path) -> Vec<String> {
    let entries = fs::read_dir(database).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names
        .filter_map(|name| Some(name.strip_prefix(MARKER_PREFIX)?.to_owned()))
        .collect()
}

fn marker(db: &DB, name: &str) -> PathBuf {
    db.path().join(format!("{MARKER_PREFIX}{name}"))
}

/// Writes the marker for the damaged file `name`. It is not synced: if it is lost, the damage is detected again.
fn mark(db: &DB, name: &str, reason: &str) {
    report(db, name);
    let corrupt = checksum(db, name).ok().filter(|_| is_corruption(reason));
    if let Err(error) = fs::write(marker(db, name), corrupt.unwrap_or_default()) {
        phalanx_base::warn!(%error, "failed to write the marker file that reports the damage at the next startup");
    }
}

fn report(db: &DB, name: &str) {
    let marker = marker(db, name);
    phalanx_base::error!(marker = %marker.display(), "a table file is damaged; compaction and purges are paused until it is restored or its replica is discarded");
}

fn is_still_damaged(db: &DB, name: &str) -> bool {
    let noted = fs::read_to_string(marker(db, name)).unwrap_or_default();
    checksum(db, name).ok().is_none_or(|found| found == noted)
}

fn checksum(db: &DB, name: &str) -> io::Result<String> {
    let mut hasher = crc32c::Crc32cWriter::new(io::sink());
    io::copy(&mut File::open(db.path().join(name))?, &mut hasher)?;
    Ok(hasher.crc32c().to_string())
}

fn log_file(db: &DB, name: &str) -> Option<LiveFile> {
    let files = db.live_files().ok()?;
    files_of(&files, Table::Log)
        .find(|file| log_tables::name(file) == name)
        .cloned()
}

fn set_paused(db: &DB, is_paused: bool) {
    let option = [("disable_auto_compactions", &*is_paused.to_string())];
    let set = |log| db.set_options_cf(log, &option).map_err(DiskError::io);
    if let Err(error) = handle(db, Table::Log).and_then(set) {
        phalanx_base::warn!(%error, is_paused, "failed to pause or resume the log's compaction");
    }
}
