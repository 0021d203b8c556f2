//! A damaged index is rebuilt from the node's own log.

use std::fs;
use std::path::{Path, PathBuf};

use harness::cluster::SOON;
use harness::http::Client;
use harness::node::{Node, NodeSetup};
use harness::{client, temp_dir, wait};

use super::{ILL, cluster_of, store_old_events};

const REBUILT: &str = "dropped a derived table";

/// The table files of the index: only its options name this prefix extractor.
fn index_files(data_dir: &Path) -> Vec<PathBuf> {
    let name = b"phalanx.stream.1";
    let files = fs::read_dir(data_dir.join("db"))
        .expect("a database")
        .flatten();
    let is_index = |path: &PathBuf| {
        path.extension().is_some_and(|end| end == "sst")
            && fs::read(path).is_ok_and(|bytes| bytes.windows(name.len()).any(|at| at == name))
    };
    let found: Vec<_> = files.map(|file| file.path()).filter(is_index).collect();
    assert!(!found.is_empty(), "the index has no table file");
    found
}

/// Flips a bit in each index file, at the offset that `at` computes from its length.
fn damage_index(data_dir: &Path, at: fn(usize) -> usize) {
    for file in index_files(data_dir) {
        let mut bytes = fs::read(&file).expect("it can be read");
        let at = at(bytes.len());
        bytes[at] ^= 4;
        fs::write(file, bytes).expect("it can be written");
    }
}

/// Waits for the rebuild, and checks the history and an idempotency key.
fn assert_rebuilt(node: &Node) {
    let mut http = Client::new(node.address);
    let rebuilt = wait::poll(SOON, || {
        // A read is one way to meet the damage.
        drop(http.try_send(&client::fresh("first")));
        node.log().contains(REBUILT).then_some(())
    });
    assert!(rebuilt.is_some(), "{}", node.log());
    client::store(&mut http, &client::deposit("first", 1).key("early-0"));
    let history = client::history(&mut http, "first").expect("a history");
    assert_eq!(client::balances(&history).last(), Some(&48));
}

#[test]
fn a_single_node_rebuilds_its_index_wherever_the_damage_is() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).set("CLUSTER__SHARDS", 1);
    let mut node = setup.start();
    store_old_events(&mut node.client());
    node.stop();
    let harms: [fn(&Path); 3] = [
        // First a data block, which fails a read; then the footer, which keeps the database from
        // opening.
        |dir| damage_index(dir, |_| 100),
        |dir| damage_index(dir, |length| length - 3),
        |dir| fs::remove_file(&index_files(dir)[0]).expect("it can be deleted"),
    ];
    for harm in harms {
        harm(&setup.data_dir);
        let mut node = setup.spawn();
        assert_rebuilt(&node);
        node.stop();
    }
    let node = setup.spawn_with(&["--rebuild-index"]);
    assert_rebuilt(&node);
    // A second process must not leave a rebuild marker for the running node.
    let second = setup
        .command()
        .arg("--rebuild-index")
        .output()
        .expect("it runs");
    let said = String::from_utf8_lossy(&second.stderr);
    assert!(
        !second.status.success() && said.contains("failed to prepare"),
        "{said}"
    );
}

#[test]
fn a_member_that_the_quorum_needs_rebuilds_its_index() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, 1);
    cluster.set_up(|setup| setup.set("JOURNAL__SCRUB_INTERVAL_S", 1));
    cluster.start_all();
    store_old_events(&mut cluster.anywhere());
    cluster.nodes[2].take().expect("it runs").stop();
    cluster.kill(2);
    damage_index(&cluster.setups[2].data_dir, |_| 100);
    cluster.start(ILL);
    cluster.wait_log(ILL, REBUILT);
    cluster.wait_ready(ILL);
    cluster.transfer(0, ILL);
    assert_rebuilt(cluster.node(ILL));
    assert!(!cluster.setups[2].data_dir.join("damaged").exists());
}
