//! Notices saves by polling the metadata of a few paths.
//!
//! Unlike OS file notifications, polling also works for saves by rename and on shared folders.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(15);
/// How long a file may be missing or empty in the middle of a save.
const SAVE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    /// The inode's ctime, in seconds and nanoseconds. Unlike the mtime, it changes even when a file is overwritten with
    /// its timestamps preserved.
    changed: (i64, i64),
}

/// `None` for a file that is missing or empty.
fn stamp(file: &Path) -> Option<Stamp> {
    let metadata = file.metadata().ok().filter(|it| it.len() > 0)?;
    Some(Stamp {
        inode: metadata.ino(),
        bytes: metadata.len(),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
    })
}

/// The watched files, with their metadata from before the last build.
#[derive(Debug, Default)]
pub(super) struct Watch {
    stamps: BTreeMap<PathBuf, Option<Stamp>>,
}

impl Watch {
    /// Replaces the watched files. A newly added file counts as changed, since it may have been saved between the
    /// build that read it and this call.
    pub(super) fn set(&mut self, files: impl IntoIterator<Item = PathBuf>) {
        let known = |file: PathBuf| {
            let stamp = self.stamps.get(&file).copied().flatten();
            (file, stamp)
        };
        self.stamps = files.into_iter().map(known).collect();
    }

    /// Waits until a file has been saved completely, or until the timeout. Returns the last time at
    /// which the files were seen unchanged.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> Instant {
        let began = Instant::now();
        let mut unchanged_at = began;
        let mut current = self.read();
        while current == self.stamps {
            unchanged_at = Instant::now();
            if timeout.is_some_and(|timeout| began.elapsed() >= timeout) {
                return unchanged_at;
            }
            sleep(POLL_INTERVAL);
            current = self.read();
        }
        loop {
            sleep(POLL_INTERVAL);
            let previous = std::mem::replace(&mut current, self.read());
            let mut pairs = self.stamps.values().zip(current.values());
            let has_gap = pairs.any(|(before, now)| before.is_some() && now.is_none());
            if (current == previous && !has_gap) || unchanged_at.elapsed() >= SAVE_TIMEOUT {
                self.stamps = current;
                return unchanged_at;
            }
        }
    }

    fn read(&self) -> BTreeMap<PathBuf, Option<Stamp>> {
        let files = self.stamps.keys();
        files.map(|file| (file.clone(), stamp(file))).collect()
    }
}
