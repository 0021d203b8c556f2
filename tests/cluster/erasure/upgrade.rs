//! Erasure during a rolling upgrade from release 0.2.0.

use harness::cluster::SOON;
use harness::erasure::{
    PERSON, assert_erased, assert_purged, erase_and_start_purge, erase_request, plant,
    purge_request, status_request, wait_for_only, wait_found,
};
use harness::http::{Client, Request};
use harness::{build, temp_dir, wait};

use super::backed_up;

#[test]
fn erasing_waits_for_the_last_upgrade_and_then_purges_what_the_older_member_stored() {
    if build::lacks_failpoints("the version gate") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = backed_up(directory.path());
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = match build::named_by("PHALANX_RELEASE_0_2") {
        Some(binary) => upgraded.clone().built_as(&binary),
        None => (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(5-7)"),
    };
    cluster.start_all();
    plant(&mut Client::new(cluster.address(3)));
    wait_found(&upgraded.data_dir.join("db"), ".log");

    let erase =
        |query: &str| Request::new("POST", &format!("/v1/aggregates/account/ada/erase{query}"));
    let requests = [
        erase_request("customer/ada"),
        erase(""),
        erase("?dry_run=true"),
        erase("?delay=0"),
        status_request("account/ada"),
        purge_request(),
        Request::get("/v1/erasures"),
    ];
    let assert_refused = |node: u64, request: &Request| {
        wait::until("the gate refuses, and no election", SOON, || {
            let refused = cluster.send_once(node, request);
            let text = refused.text();
            assert!(matches!(refused.status, 503 | 504), "{request:?}: {text}");
            (refused.status == 503 && refused.code() == "not-ready").then_some(text)
        })
    };
    // Under a leader of each release.
    for leader in [3, 1] {
        for shard in 0..2 {
            cluster.transfer(shard, leader);
        }
        // Concurrently, because each request may wait two seconds for the version gate.
        std::thread::scope(|scope| {
            for (node, request) in requests.iter().flat_map(|it| [(1, it), (2, it)]) {
                scope.spawn(move || assert_refused(node, request));
            }
        });
    }
    for (query, words) in [("", "node 3"), ("?delay=0", "format 3")] {
        let refused = assert_refused(1, &erase(query));
        assert!(refused.contains(words), "{refused}");
    }
    for aggregate in PERSON {
        let history = Request::get(&format!("/v1/aggregates/{aggregate}/events"));
        cluster.store_at(3, &history);
    }

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    cluster.wait_ready(3);
    let mut http = cluster.anywhere();
    let status = http.send(&status_request("account/ada"));
    assert_eq!(status.code(), "not-erased", "{}", status.text());
    erase_and_start_purge(&mut http, &PERSON);
    wait_for_only(&mut http, &PERSON, &[]);
    assert_purged(directory.path());
    assert_erased(&mut Client::new(cluster.address(3)));
}
