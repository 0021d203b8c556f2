//! Creates and resets the data directory of a development node.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

pub(super) const DATA_DIR: &str = ".phalanx/dev";
/// Where a seed is imported before it replaces the data.
const REPLACEMENT_DIR: &str = ".phalanx/seeded";
/// Keeps the data out of the project's repository.
const IGNORE_FILE: &str = ".phalanx/.gitignore";
/// What an import leaves in the directory if it is killed.
const STAGING: &str = "unfinished";

#[derive(Debug, thiserror::Error)]
pub(super) enum DataError {
    #[error("{DATA_DIR} is not a data directory created by `phalanx dev`; nothing was deleted")]
    Foreign,
    #[error("failed to prepare {DATA_DIR}: {0}")]
    Io(#[from] io::Error),
}

pub(super) fn prepare(is_reset: bool) -> Result<(), DataError> {
    let directory = Path::new(DATA_DIR);
    if is_reset {
        delete(directory)?;
    }
    fs::create_dir_all(directory)?;
    if !fs::exists(IGNORE_FILE)? {
        fs::write(IGNORE_FILE, "*\n")?;
    }
    Ok(())
}

/// Returns an unused directory, for data that [`replace`] puts in place.
pub(super) fn prepare_replacement() -> Result<&'static Path, DataError> {
    let directory = Path::new(REPLACEMENT_DIR);
    delete(directory)?;
    Ok(directory)
}

pub(super) fn replace() -> Result<(), DataError> {
    delete(Path::new(DATA_DIR))?;
    Ok(fs::rename(REPLACEMENT_DIR, DATA_DIR)?)
}

/// Deletes a node's data directory. Fails if it is in use, is a symbolic link, or is not a data directory.
fn delete(directory: &Path) -> Result<(), DataError> {
    let metadata = match fs::symlink_metadata(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if metadata.is_dir() && fs::read_dir(directory)?.next().is_none() {
        return Ok(());
    }
    let is_ours = phalanx_journal::is_data_dir(directory) || directory.join(STAGING).is_dir();
    if !metadata.is_dir() || !is_ours {
        return Err(DataError::Foreign);
    }
    phalanx_journal::check_unused(directory)?;
    Ok(fs::remove_dir_all(directory)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_files_and_linked_data_are_not_deleted() {
        let root = tempfile::tempdir().unwrap();
        let [notes, data, link] = ["notes", "data", "link"].map(|name| root.path().join(name));
        for file in [notes.join("todo"), data.join("format")] {
            fs::create_dir(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        std::os::unix::fs::symlink(&data, &link).unwrap();

        for directory in [&notes, &link] {
            assert!(matches!(delete(directory), Err(DataError::Foreign)));
        }
        assert!(notes.join("todo").exists() && link.join("format").exists());

        delete(&data).unwrap();
        assert!(!data.exists());
    }
}
