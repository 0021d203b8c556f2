//! The fixture `format-6-contexts`: two modules that use each other, from before modules had exports and imports.

use std::fs;

use harness::cases::assert_problem;
use harness::client::{command, expect_success};
use harness::cluster::SOON;
use harness::contracts::{importing, parts};
use harness::http::{Request, Response};
use harness::node::Node;
use harness::wait;
use serde_json::{Value, json};

use crate::modules::access::{by, policy_of};
use crate::released::recording::{Recording, released};
use crate::released::requests::{post, send};
use crate::released::{at, setup, unpack};

const WAREHOUSE: &str = include_str!("warehouse.js");
const ORDERING: &str = include_str!("ordering.js");
const ACCEPTS: &str = "accepts: { product: { Restocked: 1 } },";
const STOCK: i64 = 100;

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs faketime"]
fn record_a_fixture() {
    let recording = Recording::new("-contexts");
    let setup = released(setup(recording.path()));
    let mut node = at(&setup, "2010-01-01 00:00:00").start();
    let http = &mut node.client();
    let both = json!({"modules": {"ordering": ORDERING, "warehouse": WAREHOUSE}});
    post(http, "/v1/modules", &both);
    send(http, "product/tea", "Restock", &json!({"count": STOCK}));
    send(http, "purchase/1", "Place?wait=9s", &json!({"count": 1}));
    node.stop();
    recording.save_archives(&["data"]);
    recording.save_answers(&json!({}));
}

fn get(node: &Node, target: &str) -> Value {
    node.send(&by("root", Request::get(target))).json()
}

/// Places this purchase of one item, which needs everything that the modules use of each other.
#[track_caller]
fn assert_working(node: &Node, number: i64) {
    let place = command(
        "purchase",
        &number.to_string(),
        "Place",
        &json!({"count": 1}),
    );
    expect_success(&mut node.client(), &by("root", place));
    wait::until("both views have the purchase", SOON, || {
        let has_demand = get(node, &format!("/v1/views/demand/{number}"))["count"] == 1;
        (has_demand && get(node, "/v1/views/supply/tea")["stock"] == STOCK - number).then_some(())
    });
}

#[track_caller]
fn wait_unbounded(node: &Node, count: usize) {
    wait::until("the doctor names the modules", SOON, || {
        let report = get(node, "/v1/doctor");
        let findings = report["findings"].as_array()?.iter();
        let found = findings.filter(|it| it["code"] == "module-unbounded");
        (found.count() == count).then_some(())
    });
}

#[track_caller]
fn assert_answers(answer: &Response, status: u16, words: &str) {
    let text = answer.text();
    assert!(answer.status == status && text.contains(words), "{text}");
}

#[test]
fn two_modules_keep_their_reach_and_become_explicit_one_at_a_time() {
    let (directory, _) = unpack("6-contexts", &["data"]);
    let file = directory.path().join("policy.toml");
    let callers = [
        ("root", "'*'"),
        ("ordering", "'deploy:ordering'"),
        ("warehouse", "'deploy:warehouse'"),
    ];
    fs::write(&file, policy_of(&callers)).unwrap();
    let setup = setup(directory.path()).set("AUTH__POLICY_FILE", file.display());
    let node = setup.start();
    // Each team deploys its own module, with these keys and these parts of the other's contract.
    let deploy = |name: &str, keys: &str, imported: &[&str]| {
        let (source, owner) = match name {
            "ordering" => (ORDERING.replace(ACCEPTS, ""), "warehouse"),
            _ => (WAREHOUSE.to_owned(), "ordering"),
        };
        let contract = get(&node, &format!("/v1/modules/{owner}/contract"));
        let source = source.replace("api: 3,", &format!("api: 3, {keys}"));
        let request = Request::new("PUT", &format!("/v1/modules/{name}"))
            .header("Content-Type", "text/javascript")
            .body(importing(&source, &parts(&contract, imported)));
        node.client().send(&by(name, request))
    };
    assert_working(&node, 2);
    wait_unbounded(&node, 2);

    let product = ["product"];
    assert_answers(
        &deploy("ordering", ACCEPTS, &product),
        422,
        "`accepts` is replaced",
    );
    assert_answers(
        &deploy("ordering", "", &["Reserve"]),
        422,
        "`warehouse.aggregates.product.state`",
    );
    assert_answers(
        &deploy("ordering", "", &["state"]),
        409,
        "product.commands.Reserve`",
    );
    assert_answers(
        &deploy("ordering", "claims: ['codes'],", &product),
        403,
        "`deploy:*`",
    );
    assert_answers(
        &deploy("ordering", "", &product),
        201,
        "is from an earlier release",
    );
    assert_working(&node, 3);
    wait_unbounded(&node, 1);

    let all = "exports: 'all',";
    assert_answers(
        &deploy("warehouse", all, &["Placed"]),
        422,
        "purchase.events.Placed`",
    );
    assert_answers(&deploy("ordering", all, &product), 201, "");
    assert_answers(
        &deploy("warehouse", "", &["Placed"]),
        409,
        "does not export",
    );
    assert_answers(&deploy("warehouse", all, &["Placed"]), 201, "");
    assert_working(&node, 4);
    wait_unbounded(&node, 0);

    let back = || Request::post("/v1/modules/ordering/activate", r#"{"version": 1}"#);
    assert_problem(
        &node.client().send(&by("ordering", back())),
        403,
        "forbidden",
    );
    expect_success(&mut node.client(), &by("root", back()));
    assert_working(&node, 5);
}
