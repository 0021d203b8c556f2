//! The release of erased aggregates' claims, whose shards have different leaders.

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::erasure::erase_request;
use harness::http::Request;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

const SCRIPT: &str = include_str!("../../api/modules/js/script.js");

#[test]
fn any_node_releases_the_claims_of_all_shards() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    let deploy =
        Request::new("PUT", "/v1/modules/script").header("Content-Type", "text/javascript");
    cluster.store_at(1, &deploy.body(SCRIPT));
    let dry_run = Request::new("POST", "/v1/erasures/release-claims?dry_run=true");
    let arguments = ["claims", "release", "--erased"];

    // Each holder can claim the values only because the previous holder's claims were released.
    for node in 1..=3 {
        let (id, holder) = (format!("h{node}"), format!("script/h{node}"));
        let claim = |n: u32| json!({"claim": "names", "value": n.to_string()});
        let body = json!({"effects": (0..12).map(claim).collect::<Value>()});
        let run = Request::command("script", &id, "Run", body.to_string());
        cluster.store_at(node, &run.key("run"));
        cluster.store_at(node, &erase_request(&holder));
        wait::until("the claims have settled", SOON, || {
            let found = cluster.store_at(node, &dry_run).json();
            (found["released"][&holder] == 12).then_some(())
        });
        let printed = Ran::asking(cluster.address(node), &arguments).ok();
        assert!(printed.starts_with("released 12 claims"), "{printed}");
    }
}
