//! A live query follows its caller's claims on one stream.

use harness::live::{self, Live};
use serde_json::json;

use super::{DOCUMENTS, change, deployment, example, found, operate, single, write};

#[test]
fn a_join_a_removal_and_a_paused_membership_reach_an_open_query() {
    let (_fixture, [root, ada, bob]) = single(example("toml"));
    root.ok(&deployment(""));
    ada.ok(&found("red"));
    ada.ok(&write("red!plan"));
    let queries = json!({"documents": DOCUMENTS, "red": "/v1/views/teams/red"});
    let mut live = Live::send(bob.1, &bob.sign(&live::request(&queries, &json!({}))));
    live.expect("documents", "/problem/code", "forbidden");
    bob.ok(&found("blue"));
    live.expect("documents", "/result/rows", json!([]));

    ada.ok(&change("red", "Add", "bob"));
    live.expect("documents", "/result/rows/0/id", "red!plan");
    live.expect("red", "/result/id", "red");

    root.ok(&operate("pause"));
    root.ok(&change("red", "Remove", "bob"));
    live.expect("documents", "/problem/code", "not-ready");
    root.ok(&operate("resume"));
    live.expect("documents", "/result/rows", json!([]));
    live.expect("red", "/problem/code", "row-not-found");
}
