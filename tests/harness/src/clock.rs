//! A wall clock that a test can step, through `libfaketime`. The monotonic clock is left alone.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::cluster::SOON;
use crate::node::{Node, NodeSetup};
use crate::{skipped, temp_dir, wait};

const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// The offset that a node adds to its wall clock.
#[derive(Debug)]
pub struct FakeClock {
    library: PathBuf,
    directory: TempDir,
    offset_s: Cell<i64>,
    processes: RefCell<Vec<u32>>,
}

impl FakeClock {
    /// A clock with no offset. Reports the test as skipped if `libfaketime` is missing.
    pub fn create(test: &str) -> Option<Self> {
        let Some(library) = library() else {
            skipped(
                test,
                "`libfaketime` is missing; on Debian: apt-get install faketime",
            );
            return None;
        };
        let clock = Self {
            library,
            directory: temp_dir(),
            offset_s: Cell::new(0),
            processes: RefCell::default(),
        };
        clock.set(0);
        Some(clock)
    }

    /// Makes a node, and any wrapper process, use this clock.
    pub fn given_to(&self, setup: NodeSetup) -> NodeSetup {
        setup
            .variable("LD_PRELOAD", &self.library.to_string_lossy())
            .variable("FAKETIME_TIMESTAMP_FILE", &self.file().to_string_lossy())
            .variable("FAKETIME_NO_CACHE", "1")
            .variable("DONT_FAKE_MONOTONIC", "1")
            // Times of files do not jump with a clock.
            .variable("NO_FAKE_STAT", "1")
    }

    /// A killed node leaves the library's shared memory behind, which dropping the clock then removes.
    pub fn clean_up_after(&self, node: &Node) {
        self.processes.borrow_mut().push(node.process());
    }

    /// Sets the offset. The rename keeps the node from reading a half-written file.
    pub fn set(&self, offset_s: i64) {
        self.offset_s.set(offset_s);
        let next = self.directory.path().join("next");
        fs::write(&next, format!("{offset_s:+}\n")).expect("a file can be written");
        fs::rename(&next, self.file()).expect("a file can be renamed");
    }

    /// Waits until the node reports the offset as its skew, which proves that the step has reached it.
    pub fn wait_skew(&self, node: &Node) {
        wait::until("the node reports its skew", SOON, || {
            let skew_s = node.metric("phalanx_clock_skew_seconds")?;
            ((skew_s - self.offset_s.get() as f64).abs() < 5.0).then_some(())
        });
    }

    fn file(&self) -> PathBuf {
        self.directory.path().join("offset")
    }
}

impl Drop for FakeClock {
    fn drop(&mut self) {
        for process in self.processes.take() {
            for name in ["faketime_shm_", "sem.faketime_sem_"] {
                drop(fs::remove_file(format!("/dev/shm/{name}{process}")));
            }
        }
    }
}

fn library() -> Option<PathBuf> {
    let libraries = fs::read_dir("/usr/lib").ok()?.flatten();
    let places = libraries.map(|entry| entry.path().join(LIBRARY));
    let mut places = places.chain([Path::new("/usr/lib64").join(LIBRARY)]);
    places.find(|place| place.is_file())
}
