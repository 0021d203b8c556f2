//! The entire database is damaged, or the data directory is replaced by an older copy.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use harness::cluster::{Cluster, SOON};
use harness::node::was_killed;
use harness::tools::copy_directory;
use harness::{build, client, seeded, temp_dir, wait};

use crate::repairs::{ILL, LoadedCluster, refuses, wait_lasting};

/// Kills the node and flips an early bit in the largest database file whose name contains `kind`. Returns
/// where the damaged database will be set aside.
fn flip(site: &mut LoadedCluster, kind: &str) -> PathBuf {
    site.cluster.kill(ILL);
    let data = &site.cluster.setups[2].data_dir;
    let files = fs::read_dir(data.join("db")).expect("a database").flatten();
    let files = files.filter(|file| file.file_name().to_string_lossy().contains(kind));
    let largest = files.max_by_key(|file| file.metadata().expect("a file").len());
    let path = largest.expect("such a file").path();
    let mut bytes = fs::read(&path).expect("it can be read");
    bytes[10] ^= 4;
    fs::write(path, bytes).expect("it can be written");
    data.join("damaged")
}

fn wait_deleted(kept: &Path) {
    wait::until("the damaged database is deleted", SOON, || {
        (!kept.exists()).then_some(())
    });
}

#[test]
fn a_database_that_does_not_open_is_kept_until_the_others_have_replaced_it() {
    let directory = temp_dir();
    let mut site = LoadedCluster::start(directory.path(), &mut seeded("a damaged database"));
    let kept = flip(&mut site, ".log");
    site.cluster.kill(2);
    site.cluster.start(ILL);
    site.cluster
        .wait_log(ILL, "the database is damaged; moving it");
    // If the empty replicas voted, node 1 would have a majority.
    wait_lasting("node 1 serves nothing", || {
        let shards = site.cluster.shards(1);
        let is_idle = shards.is_some_and(|all| all.iter().all(|shard| shard["serving"] == false));
        is_idle && refuses(&site.cluster, 0)
    });
    assert!(kept.join("db").exists());
    let since = Instant::now();
    site.cluster.start(2);
    site.wait_repaired(4, since);
    wait_deleted(&kept);
    // Its new replicas may lead without another restart.
    for shard in 0..4 {
        site.cluster.transfer(shard, ILL);
    }
    site.audit();
}

#[test]
fn killed_while_it_sets_a_database_aside_it_goes_on_at_the_next_start() {
    if build::lacks_failpoints("killed while a database is set aside") {
        return;
    }
    let directory = temp_dir();
    let mut site = LoadedCluster::start(directory.path(), &mut seeded("kills in a quarantine"));
    let kept = flip(&mut site, "MANIFEST");
    let mark = fs::read(kept.with_file_name("mark")).expect("a mark");
    for step in ["journal::quarantine_marked", "journal::quarantine_moved"] {
        let action = format!("{step}=return");
        let mut node = site.cluster.setups[2]
            .clone()
            .variable("FAILPOINTS", &action)
            .spawn();
        assert!(
            node.wait_end(SOON).is_some_and(was_killed),
            "{}",
            node.log()
        );
    }
    assert_eq!(fs::read(kept.join("mark")).expect("it is kept"), mark);
    let since = Instant::now();
    site.cluster.start(ILL);
    site.wait_repaired(4, since);
    wait_deleted(&kept);
    site.audit();
}

#[test]
fn a_follower_whose_directory_was_put_back_gets_again_what_it_had_confirmed() {
    let directory = temp_dir();
    // Leaders must not move: a new one would not know what the follower had acknowledged.
    let mut cluster = Cluster::started(directory.path());
    cluster.kill(ILL);
    let (data, backup) = (
        cluster.setups[2].data_dir.clone(),
        directory.path().join("backup"),
    );
    copy_directory(&data, &backup);
    let accounts = cluster.open_accounts(20);
    cluster.start(ILL);
    cluster.wait_same_logs();
    cluster.kill(ILL);
    fs::remove_dir_all(&data).expect("it can be deleted");
    fs::rename(backup, data).expect("it can be put back");
    cluster.start(ILL);
    cluster.wait_same_logs();
    assert!(
        cluster
            .logs()
            .contains("lacks entries that it had confirmed")
    );
    cluster.kill(2);
    for (id, _) in &accounts {
        let stored = cluster.store_at(ILL, &client::deposit(id, 1).key("afterwards"));
        assert_eq!(stored.json()["sequence_number"], 2);
    }
}

#[test]
fn a_member_whose_small_files_are_damaged_mends_them_and_counts_again() {
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    let accounts = cluster.open_accounts(8);
    cluster.kill(ILL);
    for name in ["format", "members", "peers"] {
        let file = cluster.setups[2].data_dir.join(name);
        let mut bytes = fs::read(&file).expect("it can be read");
        *bytes.last_mut().expect("it is not empty") ^= 4;
        fs::write(file, bytes).expect("it can be written");
    }
    cluster.start(ILL);
    cluster.wait_same_logs();
    cluster.wait_log(ILL, "damaged or stale; rewriting it");
    cluster.kill(2);
    for (id, _) in &accounts {
        cluster.store_at(ILL, &client::deposit(id, 1).key("afterwards"));
    }
}
