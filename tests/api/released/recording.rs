//! Writes a fixture, with the release that `PHALANX_OLDER` names and under the number in `PHALANX_FORMAT`.

use std::fs;
use std::path::{Path, PathBuf};

use harness::build;
use harness::node::NodeSetup;
use serde_json::Value;
use tempfile::TempDir;

use super::{fixture, tar};

pub(super) fn released_binary() -> String {
    build::named_by("PHALANX_OLDER").expect("set PHALANX_OLDER")
}

/// The same node, run by the release.
pub(super) fn released(setup: NodeSetup) -> NodeSetup {
    setup
        .built_as(&released_binary())
        .set("JOURNAL__RESERVE_FREE_BYTES", 0)
}

pub(super) struct Recording {
    /// Outside the checkout, because a node stores its backup's path.
    directory: TempDir,
    fixture: PathBuf,
    format: u32,
}

impl Recording {
    /// The fixture's name is `format-<n><suffix>`.
    pub(super) fn new(suffix: &str) -> Self {
        let format = std::env::var("PHALANX_FORMAT").expect("set PHALANX_FORMAT");
        let format = format.parse().expect("PHALANX_FORMAT is a number");
        let fixture = fixture(&format!("{format}{suffix}"));
        fs::create_dir_all(&fixture).expect("a directory can be made");
        let directory = TempDir::new().expect("a directory can be made");
        Self {
            directory,
            fixture,
            format,
        }
    }

    pub(super) fn format(&self) -> u32 {
        self.format
    }

    /// Where the nodes keep their files.
    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Packs these subdirectories of [`Self::path`], one archive each.
    pub(super) fn save_archives(&self, names: &[&str]) {
        for name in names {
            self.save_archive(name, self.path());
        }
    }

    /// Packs the subdirectory `name` of `parent`.
    pub(super) fn save_archive(&self, name: &str, parent: &Path) {
        let archive = self.fixture.join(format!("{name}.tar.gz"));
        // RocksDB's own logs name the directory that they were written in.
        tar("-czf", &archive, parent, &["--exclude=db/LOG*", name]);
    }

    pub(super) fn save_answers(&self, answers: &Value) {
        self.save_file("answers.json", &format!("{answers:#}\n"));
    }

    pub(super) fn save_file(&self, name: &str, text: &str) {
        fs::write(self.fixture.join(name), text).expect("written");
    }
}
