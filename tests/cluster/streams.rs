//! Streams of events at nodes that hear of commits later than clients do.

use super::fixture::Cluster;
use super::support::sse::Stream;
use super::support::{client, temp_dir};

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
