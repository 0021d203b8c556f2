//! A compaction meets damage before any read does.

use harness::backup::{balance, file_url, point, restore};
use harness::cluster::SOON;
use harness::erasure::{MARKER, PERSON, erase_and_start_purge, places, plant, wait_for_only};
use harness::http::Client;
use harness::node::{Node, NodeSetup};
use harness::tables::{damage, log_blocks};
use harness::{client, temp_dir, wait};

use super::{cluster_of, wait_voters};

const SHARDS: u32 = 2;

/// Disables the background readers of old events.
fn unread(setup: NodeSetup) -> NodeSetup {
    setup
        .set("CLUSTER__SHARDS", SHARDS)
        .set("JOURNAL__SCRUB_BYTES_PER_SECOND", 0)
        .set("PROJECTIONS__ENABLED", false)
}

fn account(number: u32) -> String {
    format!("{number:0>150}")
}

fn open_accounts(http: &mut Client, numbers: std::ops::Range<u32>) {
    for number in numbers {
        client::store(http, &client::open(&account(number)));
    }
}

/// Damages a block that a start does not read. Raft bisects the log for its terms, at a half, a quarter and so on.
fn damage_shard(setup: &NodeSetup, shard: u32) {
    let mut blocks = log_blocks(&setup.data_dir);
    blocks.retain(|block| block.shard == shard);
    blocks.sort_by_key(|block| block.index);
    damage(&blocks[blocks.len() * 3 / 8]);
}

/// Kills and restarts a node with new entries in both shards. The flushed file's key range spans shard 1's files,
/// so a compaction reads them.
fn fail_in_merge(node: &mut Node, setup: &NodeSetup) {
    node.kill();
    let mut node = setup.spawn();
    let ended = wait::until("a write follows the merge", SOON, || {
        drop(Client::new(setup.address).try_send(&client::deposit(&account(600), 1)));
        node.status()
    });
    assert_eq!(ended.code(), Some(70), "{}", node.log());
    assert!(node.log().contains("a table file is damaged"));
}

#[test]
fn a_member_stops_once_and_replaces_only_the_damaged_replica() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, SHARDS);
    cluster.set_up(unread);
    cluster.start_all();
    let mut http = cluster.anywhere();
    open_accounts(&mut http, 0..600);
    cluster.wait_same_logs();
    cluster.nodes[2].take().expect("it runs").stop();
    cluster.start(3);
    open_accounts(&mut http, 600..610);
    plant(&mut http);
    cluster.wait_same_logs();
    let setup = cluster.setups[2].clone();
    damage_shard(&setup, 1);
    fail_in_merge(&mut cluster.nodes[2].take().expect("it runs"), &setup);

    cluster.start(3);
    cluster.wait_log(3, "the replica is repaired");
    wait_voters(&cluster, 1, &[1, 2, 3]);
    let log = cluster.node(3).log();
    assert_eq!(
        log.matches("discarded the damaged replica").count(),
        1,
        "{log}"
    );
    // A purge needs compactions.
    assert!(!places(&setup.data_dir, MARKER).is_empty());
    erase_and_start_purge(&mut http, &PERSON);
    wait_for_only(&mut http, &PERSON, &[]);
    assert_eq!(places(&setup.data_dir, MARKER), [""; 0]);
    cluster.transfer(1, 3);
    (0..600).for_each(|n| assert_eq!(balance(&mut http, &account(n)), 0));
}

#[test]
fn a_single_node_stops_once_and_serves_until_its_backup_is_restored() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let setup = unread(NodeSetup::new(directory.path())).set("BACKUP__URL", &url);
    let (mut node, mut http) = (setup.start(), Client::new(setup.address));
    open_accounts(&mut http, 0..600);
    point(&mut http, "intact");
    node.stop();
    let mut node = setup.start();
    open_accounts(&mut http, 600..610);
    damage_shard(&setup, 1);
    fail_in_merge(&mut node, &setup);

    for round in ["first", "second"] {
        let mut node = setup.start();
        for number in 601..610 {
            client::store(&mut http, &client::deposit(&account(number), 1).key(round));
        }
        point(&mut http, round);
        node.stop();
    }
    let home = temp_dir();
    let restored = unread(NodeSetup::new(home.path()));
    restore(&restored, &url, &[]).ok();
    let node = restored.start();
    let mut http = node.client();
    (0..600).for_each(|n| assert_eq!(balance(&mut http, &account(n)), 0));
    (601..610).for_each(|n| assert_eq!(balance(&mut http, &account(n)), 2));
}
