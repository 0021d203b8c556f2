//! Empties the data directory of a node that never belonged to a cluster, for example after refusing to bootstrap.
//!
//! Invariant: only the node's own files are deleted, and only if there are no others. The file that records a refusal
//! to found a cluster is kept.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;

use phalanx_base::util::files::is_ignored_entry;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::membership::refusal::FoundingRefusal;
use phalanx_journal::Journal;

use super::{DirectoryError, FORMAT, LOCK, io_error};
use crate::store::url_mark;

/// The names, without extensions, of the files that a node writes before it has a log.
const OWN_FILES: [&str; 19] = [
    url_mark::FOLLOWED,
    url_mark::USED,
    "ballast",
    "builds",
    "db",
    "facts",
    "fingerprint",
    FORMAT,
    "issuer-keys",
    "clock",
    "lease",
    "mark",
    "members",
    "peers",
    "role",
    "scrub",
    "shapes",
    "timeline",
    "views",
];

/// Deletes the files of a node that never belonged to a cluster. Does nothing if the directory was used by a cluster,
/// or holds files that the node did not write.
pub(super) fn clear(data_dir: &Path) -> Result<(), DirectoryError> {
    if !phalanx_journal::is_data_dir(data_dir) || MembershipCache::cached_in(data_dir).is_some() {
        return Ok(());
    }
    let entries = fs::read_dir(data_dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut entries = entries.map_err(io_error(data_dir))?;
    entries.retain(|entry| !is_ignored_entry(&entry.file_name()) && entry.file_name() != LOCK);
    if !entries.iter().all(is_own) {
        return Ok(());
    }
    // Keeping `journal` open holds the directory lock until this function returns.
    let (journal, identity) = match Journal::open_read_only(data_dir) {
        Ok(opened) => opened,
        Err(error) if FoundingRefusal::path(data_dir).exists() => return Err(error.into()),
        Err(_) => return Ok(()),
    };
    if !journal.blank_check(identity.shards)() {
        return Ok(());
    }
    for entry in entries {
        let path = entry.path();
        let removed = match path.is_dir() {
            true => fs::remove_dir_all(&path),
            false => fs::remove_file(&path),
        };
        removed.map_err(io_error(&path))?;
    }
    Ok(())
}

fn is_own(entry: &DirEntry) -> bool {
    let name = entry.file_name();
    let name = name.to_string_lossy();
    let (stem, ending) = name.split_once('.').unwrap_or((&name, ""));
    // Files named `views-*` belong to the view stores, or record where the views are stored.
    let is_of_store = stem.starts_with("views-");
    if name == "views-homes.json" || (is_of_store && name.ends_with(".postgres")) {
        return true;
    }
    (is_of_store && !ending.is_empty() || OWN_FILES.contains(&stem))
        && ["", "spare", "new", "sqlite", "sqlite-wal", "sqlite-shm"].contains(&ending)
}
