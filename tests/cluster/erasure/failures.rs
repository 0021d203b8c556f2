//! A purge while a member is away or has another backup, and across a failover.

use harness::backup::file_url;
use harness::erasure::{
    PERSON, PURGED_WITHIN, assert_erased, assert_purged, erase_and_start_purge, wait_for_only,
    wait_found,
};
use harness::http::Client;
use harness::node::was_killed;
use harness::{build, temp_dir, wait};

use super::{backed_up, start_and_plant};

#[test]
fn a_node_that_was_away_is_waited_for_and_purges_when_it_returns() {
    let directory = temp_dir();
    let mut cluster = backed_up(directory.path());
    start_and_plant(&mut cluster);
    let away = cluster.setups[2].data_dir.clone();
    wait_found(&away, "views.sqlite");
    cluster.kill(3);

    let mut http = cluster.anywhere();
    erase_and_start_purge(&mut http, &PERSON);
    wait_for_only(&mut http, &PERSON, &["node-3"]);
    for setup in &cluster.setups[..2] {
        assert_purged(&setup.data_dir);
    }
    wait_found(&away, ".log");

    cluster.start(3);
    wait_for_only(&mut http, &PERSON, &[]);
    assert_purged(&away);
    assert_purged(directory.path());
    // Make node 3 the leader, so that it answers from its own disk.
    for shard in 0..2 {
        cluster.transfer(shard, 3);
    }
    assert_erased(&mut Client::new(cluster.address(3)));
}

#[test]
fn the_next_leader_finishes_a_purge_without_a_second_request() {
    if build::lacks_failpoints("a failover in a purge") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = backed_up(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", 1));
    let plain = cluster.setups[0].clone();
    cluster.setups[0] = (plain.clone()).variable("FAILPOINTS", "erasure::before_record=return");
    start_and_plant(&mut cluster);
    cluster.transfer(0, 1);

    let mut http = cluster.anywhere();
    erase_and_start_purge(&mut http, &PERSON);
    let mut leader = cluster.nodes[0].take().expect("it runs");
    let ended = leader.wait_end(PURGED_WITHIN);
    assert!(ended.is_some_and(was_killed), "{ended:?}\n{}", leader.log());
    wait_for_only(&mut http, &PERSON, &["node-1"]);

    cluster.setups[0] = plain;
    cluster.start(1);
    wait_for_only(&mut http, &PERSON, &[]);
    assert_purged(directory.path());
    assert_erased(&mut http);
}

#[test]
fn a_leader_with_another_backup_does_not_confirm_the_purge() {
    let directory = temp_dir();
    let (backup, other) = (
        directory.path().join("backup"),
        directory.path().join("other"),
    );
    std::fs::create_dir(&other).unwrap();
    let mut cluster = backed_up(directory.path());
    cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", 1));
    let corrected = cluster.setups[0].clone();
    cluster.setups[0] = corrected.clone().set("BACKUP__URL", file_url(&other));
    start_and_plant(&mut cluster);
    cluster.transfer(0, 2);
    wait_found(&backup, ".segment");
    cluster.transfer(0, 1);

    let mut http = cluster.anywhere();
    erase_and_start_purge(&mut http, &PERSON);
    wait::until("its own store is purged", PURGED_WITHIN, || {
        let marker = std::fs::read_to_string(other.join("timeline-0/shard-0/purged")).ok()?;
        (!marker.contains(r#""through":0"#)).then_some(())
    });
    wait_for_only(&mut http, &PERSON, &["backup"]);

    cluster.kill(1);
    cluster.setups[0] = corrected;
    cluster.start(1);
    wait_for_only(&mut http, &PERSON, &[]);
    assert_purged(&backup);
}
