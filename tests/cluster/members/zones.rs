//! Zones in the status, and leaders in preferred zones.

use std::collections::BTreeMap;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

/// Waits until the leaders are exactly `expected`, as (node, number of shards).
fn wait_leading(cluster: &Cluster, expected: &[(u64, usize)]) {
    wait::until(&format!("the leaders are {expected:?}"), SOON, || {
        let mut led = BTreeMap::new();
        for shard in cluster.shards(1)? {
            *led.entry(shard["leader"].as_u64()?).or_insert(0) += 1;
        }
        (Vec::from_iter(led) == expected).then_some(())
    });
}

#[test]
fn leaders_go_to_the_best_healthy_zone_that_most_members_name() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let settings = [
        ("a", r#"["a"]"#),
        ("b", r#"["c", "b"]"#),
        ("c", r#"["c", "b"]"#),
    ];
    for (setup, (zone, preferred)) in cluster.setups.iter_mut().zip(settings) {
        *setup = setup
            .clone()
            .production_timers()
            .set("NODE__ZONE", zone)
            .set("CLUSTER__LEADER_ZONES", preferred)
            .set("CLUSTER__SHARDS", 4)
            .set("CLUSTER__BALANCE_INTERVAL_MS", 200);
    }
    cluster.start_all();
    wait_leading(&cluster, &[(3, 4)]);
    wait::until("the zones are shown", SOON, || {
        let status = cluster.send(1, &Request::get("/v1/cluster")).json();
        let zones: Value = status["members"]
            .as_array()?
            .iter()
            .map(|it| it["zone"].clone())
            .collect();
        (zones == json!(["a", "b", "c"])).then_some(())
    });

    cluster.drain(1, 3);
    wait_leading(&cluster, &[(2, 4)]);
    cluster.kill(3);
    cluster.start(3);
    wait_leading(&cluster, &[(3, 4)]);
    cluster.kill(3);
    wait_leading(&cluster, &[(2, 4)]);

    cluster.setups[2] = cluster.setups[2].clone().set("NODE__ZONE", "b");
    cluster.start(3);
    wait_leading(&cluster, &[(2, 2), (3, 2)]);
}
