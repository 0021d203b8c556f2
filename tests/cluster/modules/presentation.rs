//! `present` through every node.

use harness::http::Request;
use harness::sse::Stream;
use harness::temp_dir;
use serde_json::json;

use super::{deploy, tally, three};

#[test]
fn present_holds_at_every_node() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| setup.set("HTTP__PRINCIPAL_HEADER", "X-User"));
    cluster.start_all();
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
    let present = "m.aggregates.tally.present = (state, caller) => [state.total, caller.principal];
        m.aggregates.tally.presented = {};";
    deploy(&cluster, 1, "tally", &tally("tally", 5, present));
    for node in 1..=3 {
        assert_eq!(
            cluster.store_at(node, &read).json()["state"],
            json!([5, "ada"])
        );
        let mut watch = Stream::open(cluster.address(node), "/v1/aggregates/tally/a/watch", None);
        assert_eq!(watch.told().json()["state"], json!([5, null]));
    }
}
