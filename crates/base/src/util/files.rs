//! Crash-safe writes of small files. A file that a node needs in order to start also gets a spare copy
//! (`*.spare`), which function names here call its backup.
//!
//! The spare replaces a corrupt file, but never a missing one: either that file was deleted on purpose, or
//! its absence should stop the node.
//!
//! Invariant: the spare is written after the file, so it is never newer. It may be stale after a crash, or
//! after running a release that writes no spares; the next start repairs it.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// Replaces a file's contents atomically and durably.
pub fn replace_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&draft, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

/// Whether to ignore this entry when checking that a data directory is empty. The directory may be a mount point
/// with `lost+found`, or a home directory with hidden files such as `.pgpass`. A node keeps no data in either.
pub fn is_ignored_entry(name: &OsStr) -> bool {
    name == "lost+found" || name.as_encoded_bytes().starts_with(b".")
}

/// The free space of the file system that holds a path.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Deletes a file, and succeeds if it does not exist.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn backup_of(path: &Path) -> PathBuf {
    path.with_extension("spare")
}

/// Like [`replace_synced`], but also writes the `.spare` copy. That copy needs no sync, because startup
/// repairs it.
pub fn replace_with_backup(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_synced(path, bytes)?;
    fs::write(backup_of(path), bytes)
}

/// Reads a file, or its valid spare if the file is unreadable or `open` rejects it. Writes nothing.
pub fn read_or_backup<T, E>(
    path: &Path,
    open: impl Fn(&[u8]) -> Result<T, E>,
) -> io::Result<Vec<u8>> {
    let read = fs::read(path);
    let needs_spare = match &read {
        Ok(bytes) => open(bytes).is_err(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    };
    match needs_spare.then(|| fs::read(backup_of(path))) {
        Some(Ok(spare)) if open(&spare).is_ok() => Ok(spare),
        Some(_) | None => read,
    }
}

/// Parses a file with `open`, falling back to its `.spare` copy if the file is damaged. Then rewrites
/// whichever copy differs from the one that was used. Returns `None` if the file is missing.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] with the error from `open`, if both copies are damaged.
pub fn open_and_restore<T, E: Display>(
    path: &Path,
    open: impl Fn(&[u8]) -> Result<T, E>,
) -> io::Result<Option<T>> {
    let bytes = match read_or_backup(path, &open) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let opened = open(&bytes).map_err(|error| {
        let text = format!("{} is damaged: {error}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    })?;
    restore(path, &bytes);
    Ok(Some(opened))
}

/// Ensures that a file and its spare hold `bytes`. Only logs failures, so a full disk cannot prevent startup.
pub fn restore(path: &Path, bytes: &[u8]) {
    for file in [path, &backup_of(path)] {
        match fs::read(file) {
            Ok(found) if found == bytes => continue,
            Ok(_) => {
                crate::warn!(file = %file.display(), "the file is damaged or stale; rewriting it")
            }
            Err(_) => {}
        }
        if let Err(error) = replace_synced(file, bytes) {
            crate::warn!(file = %file.display(), %error, "failed to rewrite the file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(path: &Path) -> io::Result<Option<u32>> {
        open_and_restore(path, |bytes| String::from_utf8_lossy(bytes).parse())
    }

    #[test]
    fn either_of_the_two_mends_the_other() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        // As written by a release without spares.
        replace_synced(&file, b"7").unwrap();
        assert_eq!(number(&file).unwrap(), Some(7));
        for damaged in [&file, &backup_of(&file), &file] {
            fs::write(damaged, "x").unwrap();
            assert_eq!(number(&file).unwrap(), Some(7));
            assert_eq!(fs::read(damaged).unwrap(), b"7");
        }
    }

    #[test]
    fn a_spare_stands_in_for_no_file_that_is_whole_or_gone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        replace_with_backup(&file, b"7").unwrap();
        replace_synced(&file, b"8").unwrap();
        assert_eq!(number(&file).unwrap(), Some(8));
        assert_eq!(fs::read(backup_of(&file)).unwrap(), b"8");
        fs::remove_file(&file).unwrap();
        assert_eq!(number(&file).unwrap(), None);
    }

    #[test]
    fn a_spare_stands_in_for_a_file_that_cannot_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(backup_of(&file), "7").unwrap();
        fs::create_dir(&file).unwrap();
        assert_eq!(number(&file).unwrap(), Some(7));
    }

    #[test]
    fn two_that_are_damaged_are_reported_and_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        replace_with_backup(&file, b"x").unwrap();
        let refused = number(&file).unwrap_err().to_string();
        assert!(refused.contains("file is damaged"), "{refused}");
        assert_eq!(fs::read(&file).unwrap(), b"x");
    }
}
