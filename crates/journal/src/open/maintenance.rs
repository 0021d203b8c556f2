//! Marker files, read at startup, which show that the data directory is a copy or has a damaged index.
//!
//! The file `fingerprint` holds the inode and birth time of the high-water mark file, `mark`. Copying the directory
//! changes both, and moving it within a file system changes neither. `mark` is used because its content changes with
//! every write, so even a copy tool that skips unchanged files replaces it. A directory without a fingerprint is
//! assumed not to be a copy.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use phalanx_actors::layout::Boundaries;
use phalanx_base::util::files::{read_or_backup, remove_if_present, replace_synced};

use super::directory::{DATABASE, FORMAT, Format};
use crate::Journal;
use crate::disk::derived;
use crate::format::disk::Table;
use crate::format::mark;
use crate::format::types::{Identity, OpenError};

const FINGERPRINT: &str = "fingerprint";

/// Whether a node has formatted this directory.
pub fn is_data_dir(data_dir: &Path) -> bool {
    data_dir.join(FORMAT).exists()
}

/// A directory's identity, if its format file can be read. A node may be running on it.
pub fn identify(data_dir: &Path) -> Option<Identity> {
    Some(read_format(data_dir)?.identity())
}

/// Compares a directory with the settings as opening it would, if its format file can be read. A node may be running on it.
pub fn check_identity(
    data_dir: &Path,
    identity: &Identity,
    boundaries: &Boundaries,
) -> Result<(), OpenError> {
    read_format(data_dir).map_or(Ok(()), |it| it.check(identity, Some(boundaries), data_dir))
}

fn read_format(data_dir: &Path) -> Option<Format> {
    let bytes = read_or_backup(&data_dir.join(FORMAT), Format::open).ok()?;
    Format::open(&bytes).ok()
}

/// Fails if a running node holds this directory's lock. Call it before writing marker files, because a running
/// node would react to them immediately.
pub fn check_unused(data_dir: &Path) -> io::Result<()> {
    super::directory::lock(data_dir)
        .map(drop)
        .map_err(io::Error::other)
}

/// Makes the next start rebuild the index from the log.
pub fn request_index_rebuild(data_dir: &Path) -> io::Result<()> {
    derived::request_drop(&data_dir.join(DATABASE), Table::Index)
}

/// Whether the next start will rebuild the index.
pub fn wants_index_rebuild(data_dir: &Path) -> bool {
    derived::is_drop_requested(&data_dir.join(DATABASE), Table::Index)
}

/// Whether the next start will drop the index or the snapshots.
pub fn has_damaged_derived_table(data_dir: &Path) -> bool {
    !derived::to_drop(&data_dir.join(DATABASE)).is_empty()
}

/// Marks the directory as a copy. Needed after restoring a volume snapshot, which keeps inodes, so that the
/// fingerprint alone would not show that it is a copy.
pub fn mark_as_copy(data_dir: &Path) -> io::Result<()> {
    replace_synced(&data_dir.join(FINGERPRINT), b"restored\n")
}

/// Deletes the fingerprint, so the directory is not treated as a copy.
pub fn forget_fingerprint(data_dir: &Path) -> io::Result<()> {
    remove_if_present(&data_dir.join(FINGERPRINT))
}

fn fingerprint(data_dir: &Path) -> io::Result<String> {
    let metadata = fs::metadata(data_dir.join(mark::FILE_NAME))?;
    // Not every file system records a birth time.
    let created = metadata.created().ok();
    let created = created.and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    let created_ns = created.unwrap_or_default().as_nanos();
    Ok(format!("{} {created_ns}\n", metadata.ino()))
}

impl Journal {
    fn in_data_dir<T>(&self, action: impl FnOnce(&Path) -> T) -> Option<T> {
        self.0.directory.as_ref()?.database().parent().map(action)
    }

    /// Whether the data directory is a copy, which may lack entries and votes that this node acknowledged.
    pub fn is_copy(&self) -> bool {
        let is_copy = |dir: &Path| match fs::read(dir.join(FINGERPRINT)) {
            Ok(stored) => !fingerprint(dir).is_ok_and(|now| now.as_bytes() == stored),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        self.in_data_dir(is_copy).unwrap_or(false)
    }

    /// Stores the fingerprint, so that the directory does not count as a copy.
    pub fn record_fingerprint(&self) -> io::Result<()> {
        let record = |dir: &Path| {
            let (file, now) = (dir.join(FINGERPRINT), fingerprint(dir)?);
            if fs::read(&file).is_ok_and(|stored| stored == now.as_bytes()) {
                return Ok(());
            }
            replace_synced(&file, now.as_bytes())
        };
        self.in_data_dir(record).unwrap_or(Ok(()))
    }
}
