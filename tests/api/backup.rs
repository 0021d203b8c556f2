//! Backup, restore, export and import of a single node. Three-node tests are in `tests/cluster`.

mod aims {
    mod cost;
    mod standby;
    mod year;
}
mod boundaries;
mod cut;
mod erasure;
mod exchange;
mod exchange_input;
mod history;
mod measurements;
mod packs;
mod restore;
mod service;
mod shipping;
mod store;
mod timelines;
mod transactions;
mod undo;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::backup::{Ran, file_url};
use harness::client;
use harness::http::Client;
use harness::node::{NodeSetup, binary};

/// A temporary directory for a backup and its nodes.
struct BackupSite {
    directory: tempfile::TempDir,
    store: PathBuf,
    url: String,
}

impl BackupSite {
    fn new() -> Self {
        let directory = harness::temp_dir();
        let store = directory.path().join("store");
        Self {
            url: file_url(&store),
            store,
            directory,
        }
    }

    /// A node without a backup.
    fn plain(&self, name: &str) -> NodeSetup {
        let home = self.directory.path().join(name);
        fs::create_dir_all(&home).unwrap();
        NodeSetup::new(&home)
    }

    /// A node that uploads only for restore points, so that the test decides where segments end.
    fn node(&self, name: &str) -> NodeSetup {
        self.plain(name)
            .set("BACKUP__URL", &self.url)
            .set("BACKUP__INTERVAL_S", 3600)
    }

    /// The folder of a shard of timeline 0.
    fn shard(&self, shard: u32) -> PathBuf {
        self.store.join(format!("timeline-0/shard-{shard}"))
    }
}

fn phalanx(arguments: &[&str]) -> Ran {
    let mut command = Command::new(binary());
    command.args(arguments);
    Ran::of(command)
}

/// Opens an account with a balance, and returns the position of the deposit.
fn fund(http: &mut Client, id: &str, amount_cents: i64) -> String {
    client::store(http, &client::open(id));
    client::store(http, &client::deposit(id, amount_cents).key("fund"))
}

fn split(position: &str) -> (u32, u64) {
    let (shard, number) = position.split_once(':').unwrap();
    (shard.parse().unwrap(), number.parse().unwrap())
}

/// The files of a folder, sorted.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}
