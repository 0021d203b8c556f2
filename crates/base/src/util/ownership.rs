//! Transfers root-owned files in a data directory to the node's user, so that `sudo phalanx restore` leaves
//! files that the service can open.
//!
//! The command stays root while it runs, because the backup or its keys may be readable by root alone.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use super::files::is_ignored_entry;

/// The user to whom a data directory belongs.
#[derive(Debug)]
pub struct Owner {
    user: u32,
    group: u32,
    data_dir: PathBuf,
    /// The directories on the path to `data_dir`, including itself, that did not exist when `of` was called.
    absent: Vec<PathBuf>,
}

impl Owner {
    /// Finds the user who owns the data directory, or its nearest existing ancestor. If that user is root, the owner of
    /// the directory's format file is used instead. Returns `None` unless this process runs as root and the owner is
    /// another user.
    pub fn of(data_dir: &Path) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let data_dir = std::path::absolute(data_dir).ok()?;
        let absent = data_dir.ancestors().take_while(|path| !path.exists());
        let absent: Vec<PathBuf> = absent.map(Path::to_owned).collect();
        let nearest = data_dir.ancestors().nth(absent.len())?;
        let found = [nearest, &data_dir.join("format")].map(fs::metadata);
        let owned = found.into_iter().flatten().find(|it| it.uid() != 0)?;
        Some(Self {
            user: owned.uid(),
            group: owned.gid(),
            data_dir,
            absent,
        })
    }

    /// Transfers the files and directories that root owns in the data directory to this owner, except entries that
    /// a node ignores.
    pub fn hand_over(&self) -> io::Result<()> {
        if !self.data_dir.exists() {
            return Ok(());
        }
        for made in &self.absent {
            self.chown(made)?;
        }
        let mut folders = vec![self.data_dir.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                let entry = entry?;
                // Neither `entry.metadata()` nor `self.chown` follows a symbolic link.
                let metadata = entry.metadata()?;
                if is_ignored_entry(&entry.file_name()) {
                    continue;
                }
                if metadata.uid() == 0 {
                    self.chown(&entry.path())?;
                }
                if metadata.is_dir() {
                    folders.push(entry.path());
                }
            }
        }
        Ok(())
    }

    fn chown(&self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.user), Some(self.group)).map_err(|error| {
            let (path, user) = (path.display(), self.user);
            let text = format!("failed to chown {path} to user {user}: {error}");
            io::Error::new(error.kind(), text)
        })
    }
}
