//! The alarm through which readers and the writer report a corrupt SQLite file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::file::{self, Files};
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::StoreError;
use crate::state::metrics;

/// The alarm that is raised when the SQLite file is corrupt. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct CorruptionAlarm(Arc<AlarmState>);

#[derive(Debug)]
pub(crate) struct AlarmState {
    path: PathBuf,
    raised: Mutex<Option<String>>,
    news: Notify,
    at_start: AtomicBool,
    is_checking: AtomicBool,
    /// The device and inode numbers of the SQLite file and its side files, as last seen.
    files: Mutex<Files>,
}

impl CorruptionAlarm {
    pub(crate) fn new(path: &Path) -> Self {
        Self(Arc::new(AlarmState {
            path: path.to_owned(),
            raised: Mutex::new(None),
            news: Notify::new(),
            at_start: AtomicBool::new(false),
            is_checking: AtomicBool::new(false),
            files: Mutex::default(),
        }))
    }

    /// Raises the alarm if the file was removed or replaced. SQLite would keep using the unlinked file, and its writes
    /// would be lost on restart.
    pub(crate) fn check_file_gone(&self) -> bool {
        let mut files = self.0.files.lock();
        // Ignore a failure to read the files' metadata: the next call tries again.
        let Ok(found) = file::files_at(&self.0.path) else {
            return false;
        };
        // Ignore newly appearing files: the WAL is created after the database.
        let gone = |(before, found): (&Option<_>, _)| before.is_some() && *before != found;
        let is_gone = files.iter().zip(found).any(gone);
        *files = found;
        drop(files);
        if is_gone {
            self.raise(&StoreError::Damaged {
                table: "(the file)".to_owned(),
                what: "the SQLite file was removed or replaced".to_owned(),
            });
        }
        is_gone
    }

    /// Records that a corrupt file was discarded at startup.
    pub(crate) fn found_at_start(&self) {
        self.0.at_start.store(true, Ordering::Relaxed);
        metrics::damage_found().increment(1);
    }

    /// Whether a corrupt file was discarded at startup.
    pub(crate) fn was_found_at_start(&self) -> bool {
        self.0.at_start.load(Ordering::Relaxed)
    }

    pub(crate) fn set_checking(&self, is_checking: bool) {
        self.0.is_checking.store(is_checking, Ordering::Relaxed);
    }

    /// Whether the startup check of the SQLite file for corruption is running.
    pub(crate) fn is_checking(&self) -> bool {
        self.0.is_checking.load(Ordering::Relaxed)
    }

    pub(crate) fn raise(&self, error: &StoreError) {
        let first = self.0.raised.lock().replace(error.to_string()).is_none();
        if first {
            phalanx_base::error!(
                path = %self.0.path.display(), %error,
                "the read models are damaged; building them again from the journal"
            );
            metrics::damage_found().increment(1);
            // Persist the alarm, in case the process exits before the rebuild.
            file::mark_corrupt(&self.0.path);
        }
        self.0.news.notify_one();
    }

    /// Whether damage was reported that is not repaired yet.
    pub(crate) fn is_raised(&self) -> bool {
        self.0.raised.lock().is_some()
    }

    pub(crate) async fn raised(&self) {
        while !self.is_raised() {
            self.0.news.notified().await;
        }
    }

    /// Records the inodes of the SQLite file and its side files, so that `check_file_gone` can detect a replacement.
    pub(crate) fn begin(&self) {
        let mut files = self.0.files.lock();
        *files = file::files_at(&self.0.path).unwrap_or_default();
    }

    /// Clears the alarm, and records the file that is now at the path as the expected one.
    pub(crate) fn reset(&self) {
        self.begin();
        *self.0.raised.lock() = None;
    }

    /// Lets the view serve queries, unless the alarm is raised.
    pub(crate) fn release(&self, entry: &Entry, build: &Arc<Build>) -> bool {
        let raised = self.0.raised.lock();
        raised.is_none() && entry.release(build)
    }
}
