//! `present` through every node, and during an upgrade.

use harness::http::Request;
use harness::sse::Stream;
use harness::temp_dir;
use serde_json::json;

use super::{deploy, put, tally, three};

#[test]
fn present_waits_for_the_upgrade_and_then_holds_at_every_node() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| setup.set("HTTP__PRINCIPAL_HEADER", "X-User"));
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(5-9)");
    cluster.start_all();
    (1..=3).for_each(|node| cluster.wait_log(node, "is at format 4"));
    deploy(&cluster, 1, "tally", &tally("tally", 5, ""));
    cluster.store_at(
        1,
        &Request::command("tally", "a", "Add", r#"{"amount": 0}"#).key("k"),
    );
    let read = Request::get("/v1/aggregates/tally/a")
        .header("Phalanx-Justification", "operator")
        .header("X-User", "ada");
    for node in 1..=3 {
        assert_eq!(
            cluster.store_at(node, &read).json()["state"],
            json!({"total": 5})
        );
    }
    let present =
        "m.aggregates.tally.present = (state, caller) => [state.total, caller.principal];";
    let presenting = tally("tally", 5, present);
    let refused = cluster.send_once(1, &put("tally", &presenting));
    assert_eq!(refused.status, 503, "{}", refused.text());

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    cluster.wait_settled();
    deploy(&cluster, 1, "tally", &presenting);
    for node in 1..=3 {
        assert_eq!(
            cluster.store_at(node, &read).json()["state"],
            json!([5, "ada"])
        );
        let mut watch = Stream::open(cluster.address(node), "/v1/aggregates/tally/a/watch", None);
        assert_eq!(watch.told().json()["state"], json!([5, null]));
    }
}
