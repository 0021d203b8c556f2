//! Notices when small local files change, by polling their contents.
//!
//! Unlike notifications and timestamps, this also works for the swapped symbolic links of mounted
//! secrets and for network file systems.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::time::Duration;

use super::blocking;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// New contents must be stable this long, to skip half-written files.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// Watches files by comparing a hash of their contents with the hash from the last reported change.
#[derive(Debug, Clone)]
pub struct FileWatch {
    files: Vec<PathBuf>,
    reported: u64,
}

impl FileWatch {
    /// Starts from the present contents. Call it before the first load, so that no change is missed.
    pub fn new(files: Vec<PathBuf>) -> Self {
        let reported = hash(&files);
        Self { files, reported }
    }

    /// Waits until a file's contents change, or it becomes unreadable or readable again.
    pub async fn changed(&mut self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let seen = self.current_hash().await;
            if seen == self.reported {
                continue;
            }
            tokio::time::sleep(SETTLE_TIME).await;
            if self.current_hash().await == seen {
                self.reported = seen;
                return;
            }
        }
    }

    async fn current_hash(&self) -> u64 {
        let files = self.files.clone();
        blocking::run(move || hash(&files)).await
    }
}

fn hash(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for file in files {
        std::fs::read(file).ok().hash(&mut hasher);
    }
    hasher.finish()
}
