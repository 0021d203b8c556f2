//! The scrub finds damage that nobody reads.

use std::time::Instant;

use harness::backup::{Ran, file_url, point};
use harness::cluster::SOON;
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{client, temp_dir, wait};

use super::{
    ILL, QUIET, cluster_of, damage_old_event, start_ready, store_old_events, wait_voters,
    without_views,
};

#[test]
fn damage_on_a_follower_is_repaired_as_soon_as_the_others_can_stand_in() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, 1);
    cluster.set_up(|setup| setup.set("JOURNAL__SCRUB_INTERVAL_S", 1));
    cluster.set_up(without_views);
    cluster.start_all();
    store_old_events(&mut cluster.anywhere());
    cluster.nodes[2].take().expect("it runs").stop();
    start_ready(&mut cluster, &[ILL]);
    cluster.transfer(0, 1);
    damage_old_event(&cluster.setups[2].data_dir);

    cluster.wait_log(ILL, "the scrub found damage");
    cluster.wait_log(ILL, "the replica is repaired");
    wait_voters(&cluster, 1, &[1, 2, ILL]);
    assert!(cluster.node(ILL).metric("phalanx_scrub_damage_total") >= Some(1.0));
}

#[test]
fn a_single_node_reports_damage_at_the_configured_rate_and_goes_on_serving() {
    const RATE: f64 = 65536.0;
    let directory = temp_dir();
    let setup = without_views(NodeSetup::new(directory.path())).set("CLUSTER__SHARDS", 1);
    let mut node = setup.start();
    store_old_events(&mut node.client());
    node.stop();
    let began = Instant::now();
    let node = setup
        .clone()
        .set("JOURNAL__SCRUB_INTERVAL_S", 1)
        .set("JOURNAL__SCRUB_BYTES_PER_SECOND", RATE)
        .start();
    let at_least_one =
        |name: &str| wait::until(name, SOON, || node.metric(name).filter(|n| *n >= 1.0));
    at_least_one("phalanx_scrub_passes_total");
    let bytes = at_least_one("phalanx_scrub_bytes_total");
    // Halved, because the next scrub may have read a chunk before its rate-limit pause.
    assert!(
        bytes / 2.0 <= RATE * began.elapsed().as_secs_f64(),
        "{bytes} bytes"
    );
    assert_eq!(node.metric("phalanx_scrub_damage_total"), Some(0.0));

    damage_old_event(&setup.data_dir);
    at_least_one("phalanx_scrub_damage_total");
    client::expect_success(&mut node.client(), &client::deposit("first", 1));
}

#[test]
fn looking_at_a_single_nodes_damage_reports_it_and_takes_nothing_out_of_service() {
    let directory = temp_dir();
    let setup = without_views(NodeSetup::new(directory.path()))
        .set("CLUSTER__SHARDS", 1)
        .set("BACKUP__URL", file_url(&directory.path().join("store")));
    let mut node = setup.start();
    store_old_events(&mut node.client());
    node.stop();
    damage_old_event(&setup.data_dir);

    for (round, scrub_rate) in [("scrubbed", 1 << 20), ("unscrubbed", 0)] {
        let mut node = (setup.clone().set("JOURNAL__SCRUB_INTERVAL_S", 1))
            .set("JOURNAL__SCRUB_BYTES_PER_SECOND", scrub_rate)
            .start();
        wait::until("the scrub finds it", SOON, || {
            (scrub_rate == 0 || node.log().contains("the scrub found damage")).then_some(())
        });
        let doctor = Ran::asking(node.address, &["doctor"]);
        let dry_run = client::account_target(QUIET) + "/commands/CloseAccount?dry_run=true";
        assert_eq!(node.send_once(&Request::post(&dry_run, "{}")).status, 503);

        wait::until("the alert's gauge is set", SOON, || {
            assert!(
                !node.log().contains("replica of the shard out of service"),
                "{}",
                node.log()
            );
            node.metric("phalanx_damaged_replicas")
                .filter(|it| *it > 0.0)
        });
        assert!(node.metric("phalanx_scrub_damage_total") >= Some(1.0));
        assert!(
            doctor.out.contains("damaged (node 1): shard 0"),
            "{doctor:?}"
        );
        client::store(&mut node.client(), &client::deposit("first", 1).key(round));
        point(&mut node.client(), round);
        node.stop();
    }
}
