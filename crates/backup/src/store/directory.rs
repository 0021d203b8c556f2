//! The directory of a store: checks that it is in place, because a write would create it again, and removes what
//! interrupted writes leave.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_base::util::mounts;

use crate::error::BackupError;

#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// Whether this node has seen it. Until then, the first write may create it.
    has_existed: AtomicBool,
}

impl Directory {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            has_existed: AtomicBool::new(path.is_dir()),
        }
    }

    pub(super) fn require(&self) {
        self.has_existed.store(true, Ordering::Release);
    }

    /// An error while the directory's volume is missing: mounting it would hide what was written. A directory
    /// with content is used, because the line in fstab may be obsolete. Blocks.
    pub(super) fn check(&self) -> Result<(), BackupError> {
        // Read first: another thread may create the directory and see it while this one looks.
        let has_existed = self.has_existed.load(Ordering::Acquire);
        let has_content = self.path.read_dir().map(|mut it| it.next().is_some());
        if !matches!(has_content, Ok(true))
            && let Some(point) = mounts::unmounted_above(&self.path)
        {
            return Err(BackupError::Unmounted { point });
        }
        match has_content {
            Ok(_) => self.has_existed.store(true, Ordering::Release),
            Err(error) if has_existed && error.kind() == ErrorKind::NotFound => {
                let path = self.path.clone();
                return Err(BackupError::Vanished { path });
            }
            // The request itself reports it.
            Err(_) => {}
        }
        Ok(())
    }

    /// `object_store` writes an object as `NAME#NUMBER` first. Blocks.
    pub(super) fn remove_partial_writes(
        &self,
        folder: &str,
        is_meant: impl Fn(&str) -> bool,
    ) -> io::Result<()> {
        for entry in self.path.join(folder).read_dir()? {
            let entry = entry?;
            let name = entry.file_name();
            let parts = name.to_str().and_then(|name| name.split_once('#'));
            if parts.is_some_and(|(object, _)| is_meant(object))
                && let Err(error) = fs::remove_file(entry.path())
                && error.kind() != ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        Ok(())
    }
}
