//! A data directory is reverted to an older copy, but keeps its newer view database.

use std::fs;

use harness::node::{Node, NodeSetup};
use harness::tools::copy_directory;
use harness::{client, temp_dir, views};

/// Opens an account, and gives the ids in the view.
fn open(node: &Node, id: &str) -> Vec<String> {
    let http = &mut node.client();
    let at = client::store(http, &client::open(id));
    let rows = views::rows(http, "accounts", &[at]);
    let id = |row: &serde_json::Value| row["id"].as_str().unwrap().to_owned();
    rows.iter().map(id).collect()
}

#[test]
fn views_that_are_ahead_of_the_log_are_built_again_and_those_of_a_whole_copy_stay() {
    const DISCARDED: &str = "are ahead of this node's log";
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).set("CLUSTER__SHARDS", 1);
    let [earlier, whole] = ["earlier", "whole"].map(|name| directory.path().join(name));
    for (id, to) in [("kept", &earlier), ("lost", &whole)] {
        let mut node = setup.start();
        open(&node, id);
        node.stop();
        copy_directory(&setup.data_dir, to);
    }
    for entry in fs::read_dir(&whole).unwrap().map(Result::unwrap) {
        if entry.file_name().to_str().unwrap().starts_with("views.") {
            fs::copy(entry.path(), earlier.join(entry.file_name())).unwrap();
        }
    }

    let node = setup.clone().data_in(&whole).start();
    assert_eq!(open(&node, "new"), ["kept", "lost", "new"]);
    assert!(!node.log().contains(DISCARDED));
    drop(node);
    let node = setup.data_in(&earlier).start();
    assert_eq!(open(&node, "new"), ["kept", "new"]);
    assert!(node.log().contains(DISCARDED));
}
