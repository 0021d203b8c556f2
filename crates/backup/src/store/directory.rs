//! Support for a backup in a local directory: removes partial writes, and checks that the directory is still there. A
//! write would silently recreate a missing directory, or fill the mount point of a share that has gone away.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_base::util::{mounts, privacy};

use crate::error::BackupError;
use crate::objects::TIMELINE_PREFIX;

#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// Whether this node has seen the directory. Until then, a write may create it.
    has_existed: AtomicBool,
    /// Whether the directory is known to hold a backup, so that it cannot be empty.
    is_used: AtomicBool,
}

impl Directory {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            has_existed: AtomicBool::new(path.is_dir()),
            is_used: AtomicBool::new(false),
        }
    }

    pub(super) fn require(&self) {
        self.is_used.store(true, Ordering::Release);
    }

    /// Fails if the directory has vanished or been emptied, or if fstab puts it on a volume that is not mounted. Mounting that volume
    /// later would hide the objects written until then. A non-empty directory always passes, because the fstab entry
    /// may be obsolete. This call does blocking I/O.
    pub(super) fn check(&self, url: &str) -> Result<(), BackupError> {
        // Load the flags before calling `read_dir`. Otherwise another thread could create the directory and set a flag
        // in between, and the directory would seem to have vanished.
        let is_used = self.is_used.load(Ordering::Acquire);
        let has_existed = is_used || self.has_existed.load(Ordering::Acquire);
        let has_content = self.path.read_dir().map(|mut it| it.next().is_some());
        if !matches!(has_content, Ok(true))
            && let Some(point) = mounts::unmounted_above(&self.path)
        {
            return Err(BackupError::Unmounted { point });
        }
        let has_vanished = match has_content {
            Ok(has_content) => {
                self.has_existed.store(true, Ordering::Release);
                is_used && !has_content
            }
            // Otherwise a write will create the directory, or the request that follows will report the error.
            Err(error) => has_existed && error.kind() == ErrorKind::NotFound,
        };
        match has_vanished {
            true => Err(BackupError::Vanished {
                url: url.to_owned(),
            }),
            false => Ok(()),
        }
    }

    /// Creates a folder, also in a directory that has vanished, which then passes [`Self::check`] again. Blocking.
    pub(super) fn create_folder(&self, folder: &str, url: &str) -> Result<(), BackupError> {
        if let Err(unmounted @ BackupError::Unmounted { .. }) = self.check(url) {
            return Err(unmounted);
        }
        fs::create_dir_all(self.path.join(folder)).map_err(|source| BackupError::Directory {
            path: self.path.clone(),
            source,
        })
    }

    /// Closes the timelines' folders to other users, if this user can. A folder is created with its manifest, and so is
    /// closed before it gets events. The directory itself may hold other things, and stays as it is. Blocking.
    pub(super) fn close_timelines(&self) {
        for entry in self.path.read_dir().into_iter().flatten().flatten() {
            if entry
                .file_name()
                .to_string_lossy()
                .starts_with(TIMELINE_PREFIX)
            {
                privacy::close(&entry.path()).ok();
            }
        }
    }

    /// Removes the `NAME#NUMBER` temporary files of `object_store`. Blocking.
    pub(super) fn remove_partial_writes(
        &self,
        folder: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        for entry in self.path.join(folder).read_dir()? {
            let entry = entry?;
            let name = entry.file_name();
            let parts = name.to_str().and_then(|name| name.split_once('#'));
            if parts.is_some_and(|(object, _)| is_wanted(object))
                && let Err(error) = fs::remove_file(entry.path())
                && error.kind() != ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        Ok(())
    }
}
