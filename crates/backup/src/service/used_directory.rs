//! Records in the data directory that this node has used the backup directory. If the node then restarts without the
//! backup volume mounted, it reports an error instead of recreating the backup directory on the wrong disk.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_base::util::{blocking, files};

use crate::store::Store;

/// The file in the data directory that holds the backup's URL.
const FILE: &str = "backup-url";

#[derive(Debug)]
pub(super) struct UsedDirectory {
    file: PathBuf,
    is_marked: AtomicBool,
}

impl UsedDirectory {
    /// If this node has used the store before, makes a missing backup directory an error.
    pub(super) fn open(data_dir: &Path, store: &Store) -> Self {
        let file = data_dir.join(FILE);
        let is_marked = std::fs::read(&file).is_ok_and(|url| url == store.url().as_bytes());
        if is_marked {
            store.require_directory();
        }
        Self {
            file,
            is_marked: AtomicBool::new(is_marked),
        }
    }

    pub(super) async fn mark_used(&self, store: &Store) {
        if self.is_marked.swap(true, Ordering::Relaxed) {
            return;
        }
        let (file, url) = (self.file.clone(), store.url().to_owned());
        let written = blocking::run(move || files::replace_synced(&file, url.as_bytes()));
        if let Err(error) = written.await {
            phalanx_base::warn!(%error, "failed to write {}", self.file.display());
        }
    }
}
