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

/// Where damage is reported. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct CorruptionAlarm(Arc<AlarmState>);

#[derive(Debug)]
pub(crate) struct AlarmState {
    path: PathBuf,
    rung: Mutex<Option<String>>,
    news: Notify,
    at_start: AtomicBool,
    is_checking: AtomicBool,
    /// What lay at the path when it was looked at last.
    files: Mutex<Files>,
}

impl CorruptionAlarm {
    pub(crate) fn new(path: &Path) -> Self {
        Self(Arc::new(AlarmState {
            path: path.to_owned(),
            rung: Mutex::new(None),
            news: Notify::new(),
            at_start: AtomicBool::new(false),
            is_checking: AtomicBool::new(false),
            files: Mutex::default(),
        }))
    }

    /// Reports that somebody has removed or replaced the file, if so. SQLite does not notice: it goes on
    /// with what it has open, and nothing of that would be left after a restart.
    pub(crate) fn look(&self) -> bool {
        let mut files = self.0.files.lock();
        // What cannot be found out now is looked at the next time.
        let Ok(found) = file::files_at(&self.0.path) else {
            return false;
        };
        // The log appears after the file.
        let gone = |(before, found): (&Option<_>, _)| before.is_some() && *before != found;
        let is_gone = files.iter().zip(found).any(gone);
        *files = found;
        drop(files);
        if is_gone {
            self.ring(&StoreError::Damaged {
                table: "(the file)".to_owned(),
                what: "it was removed or replaced".to_owned(),
            });
        }
        is_gone
    }

    /// Notes that a file was thrown away at the start because of damage.
    pub(crate) fn found_at_start(&self) {
        self.0.at_start.store(true, Ordering::Relaxed);
        metrics::damaged();
    }

    /// Whether one was.
    pub(crate) fn was_found_at_start(&self) -> bool {
        self.0.at_start.load(Ordering::Relaxed)
    }

    pub(crate) fn set_checking(&self, is_checking: bool) {
        self.0.is_checking.store(is_checking, Ordering::Relaxed);
    }

    /// Whether the check at start is under way.
    pub(crate) fn is_checking(&self) -> bool {
        self.0.is_checking.load(Ordering::Relaxed)
    }

    /// Reports damage.
    pub(crate) fn ring(&self, error: &StoreError) {
        let first = self.0.rung.lock().replace(error.to_string()).is_none();
        if first {
            phalanx_base::error!(
                path = %self.0.path.display(), %error,
                "the read models are damaged; building them again from the journal"
            );
            metrics::damaged();
            // Should the process end before that, the next one knows.
            file::condemn(&self.0.path);
        }
        self.0.news.notify_one();
    }

    /// Whether damage was reported that is not mended yet.
    pub(crate) fn has_rung(&self) -> bool {
        self.0.rung.lock().is_some()
    }

    pub(crate) async fn rung(&self) {
        while !self.has_rung() {
            self.0.news.notified().await;
        }
    }

    /// Takes what lies at the path for the file that is used from now on.
    pub(crate) fn begin(&self) {
        let mut files = self.0.files.lock();
        *files = file::files_at(&self.0.path).unwrap_or_default();
    }

    /// Begins anew with the file that lies there now.
    pub(crate) fn reset(&self) {
        self.begin();
        *self.0.rung.lock() = None;
    }

    /// Lets a build answer, unless there is new damage.
    pub(crate) fn release(&self, entry: &Entry, build: &Arc<Build>) -> bool {
        let rung = self.0.rung.lock();
        rung.is_none() && entry.release(build)
    }
}
