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
        let variables = self.variables().into_iter();
        variables.fold(setup, |setup, (name, value)| setup.variable(name, &value))
    }

    /// The environment in which a process uses this clock.
    pub fn variables(&self) -> [(&'static str, String); 5] {
        [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file().display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
            // Times of files do not jump with a clock.
            ("NO_FAKE_STAT", "1".to_owned()),
        ]
    }

    /// A killed node leaves the library's shared memory behind, which dropping the clock then removes.
    pub fn clean_up_after(&self, node: &Node) {
        self.clean_up_after_process(node.process());
    }

    /// Like [`Self::clean_up_after`], for any process.
    pub fn clean_up_after_process(&self, process: u32) {
        self.processes.borrow_mut().push(process);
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
