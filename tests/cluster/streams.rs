//! Streams of events at nodes that hear of commits later than clients do.

use super::fixture::{Cluster, SOON};
use super::support::http::Request;
use super::support::sse::Stream;
use super::support::{client, ports, temp_dir, wait};

#[test]
fn a_stream_from_now_on_shows_nothing_that_was_acknowledged_before_at_any_node() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.start_ready();
    let (id, _) = &cluster.open_accounts(1)[0];
    for round in 0..18 {
        let (writer, reader) = (round % 3 + 1, round / 3 % 3 + 1);
        let deposit = |when| client::deposit(id, 1).key(&format!("{when}-{round}"));
        cluster.store_at(writer, &deposit("before"));
        let mut stream = Stream::open(cluster.address(reader), "/v1/events?after=now", None);
        let after = cluster.store_at(writer, &deposit("after"));
        assert_eq!(stream.event()["position"], after.json()["position"]);
    }
}

/// As behind a firewall: it reaches the others, and no leader reaches it.
#[test]
fn a_node_that_nobody_finds_fetches_the_events_itself() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.start_ready();
    let (id, _) = &cluster.open_accounts(1)[0];
    cluster.kill(3);
    cluster.store_at(1, &client::deposit(id, 1).key("before"));
    cluster.setups[2].cluster_address = ports::free_address();
    cluster.start(3);
    cluster.store_at(3, &client::deposit(id, 1).key("first"));
    let mut stream = Stream::open(cluster.address(3), "/v1/events?after=now", None);
    for round in 0..3 {
        let stored = cluster.store_at(3, &client::deposit(id, 1).key(&round.to_string()));
        let position = stored.json()["position"].clone();
        assert_eq!(stream.event()["position"], position);
        let position = position.as_str().expect("a position");
        let row = Request::get(&format!("/v1/views/accounts/{id}?after={position}&wait=2s"));
        wait::until("the view has it", SOON, || {
            (cluster.ask(3, &row).status == 200).then_some(())
        });
    }
    wait::until("the operator is told what to change", SOON, || {
        let view = cluster.ask(1, &Request::get("/v1/cluster")).json();
        let reason = view["members"][2]["reason"].as_str()?.to_owned();
        reason.contains("[[cluster.peers]] here").then_some(())
    });
}
