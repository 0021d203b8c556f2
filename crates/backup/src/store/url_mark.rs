//! What a node remembers about its `backup.url`, for when the store cannot say it: a store that is not mounted looks
//! like one that was never used.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_base::util::{blocking, files};
use tokio::sync::Mutex;

use crate::store::Store;

/// The cluster has begun a backup at the URL.
pub(crate) const USED: &str = "backup-url";
/// A standby is registered in the backup at the URL.
pub(crate) const FOLLOWED: &str = "backup-standbys";

/// A file of the data directory that holds the URL for which a fact is true.
#[derive(Debug)]
pub(crate) struct UrlMark {
    file: PathBuf,
    url: String,
    is_set: AtomicBool,
    writing: Mutex<()>,
}

impl UrlMark {
    pub(crate) fn open(data_dir: &Path, name: &str, store: &Store) -> Self {
        let (file, url) = (data_dir.join(name), store.url().to_owned());
        let is_set = std::fs::read(&file).is_ok_and(|marked| marked == url.as_bytes());
        Self {
            file,
            url,
            is_set: AtomicBool::new(is_set),
            writing: Mutex::new(()),
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// If the file cannot be written, nothing changes, and the next call tries again.
    pub(crate) async fn set(&self, is_set: bool) {
        let _writing = self.writing.lock().await;
        if self.is_set() == is_set {
            return;
        }
        let (file, url) = (self.file.clone(), self.url.clone());
        let written = blocking::run(move || match is_set {
            true => files::replace_synced(&file, url.as_bytes()),
            false => files::remove_if_present(&file),
        });
        match written.await {
            Ok(()) => self.is_set.store(is_set, Ordering::Relaxed),
            Err(error) => phalanx_base::warn!(%error, "failed to write {}", self.file.display()),
        }
    }
}

/// Makes an offline data directory forget its backup, because it moves to a new timeline or cluster, which has none yet.
pub fn forget_backup(data_dir: &Path) -> io::Result<()> {
    files::remove_if_present(&data_dir.join(USED))?;
    files::remove_if_present(&data_dir.join(FOLLOWED))
}
