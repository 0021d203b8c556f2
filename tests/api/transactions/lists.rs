//! `POST /v1/transactions`: a client's list of commands and conditions.

use harness::client;
use harness::http::Request;
use serde_json::{Value, json};

use super::{balances, condition, item, list, open_accounts, with_accounts};
use crate::cases::{Fixture, assert_problem, case, run};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

fn transfer(cents: i64) -> [Value; 2] {
    [
        item("acme!a", "Withdraw", cents),
        item("acme!b", "Deposit", cents),
    ]
}

fn with(mut item: Value, name: &str, value: impl Into<Value>) -> Value {
    item[name] = value.into();
    item
}

#[test]
fn a_list_runs_in_order_and_has_a_result_for_each_item() {
    let fixture = with_accounts();
    let order = json!({
        "aggregate_type": "order", "aggregate_id": "acme!o", "command": "CreateOrder",
        "body": {"customer": "ada"}, "if_match": 0,
    });
    let items = [
        item("acme!a", "Deposit", 50),
        // This withdrawal needs the preceding deposit.
        with(item("acme!a", "Withdraw", 150), "if_match", 3),
        order,
        condition("acme!b", 2),
        condition("acme!nobody", 0),
    ];
    let request = list("", &items)
        .header("traceparent", &format!("00-{TRACE}-b7ad6b7169203331-01"))
        .header("Phalanx-Occurred-At", "2020-02-02T00:00:00Z")
        .header("Prefer", "return=representation");
    let answer = fixture.send(&request);
    assert_eq!(answer.status, 200, "{}", answer.text());
    let reply = answer.json();
    let position = reply["position"].as_str().unwrap();
    assert_eq!(answer.header("Phalanx-Position"), Some(position));
    assert_eq!(
        answer.header("Preference-Applied"),
        Some("return=representation")
    );
    let results = reply["results"].as_array().unwrap();
    let summary = |it: &Value| {
        let events = it["events"].as_array().unwrap().len();
        json!([it["aggregate_id"], it["sequence_number"], events])
    };
    assert_eq!(
        results.iter().map(summary).collect::<Value>(),
        json!([
            ["acme!a", 3, 1],
            ["acme!a", 4, 1],
            ["acme!o", 1, 1],
            ["acme!b", 2, 0],
            ["acme!nobody", 0, 0]
        ])
    );
    assert_eq!(results[1]["events"][0]["data"]["amount_cents"], 150);

    // The transaction's position works as `after` for every participant and view.
    let mut http = fixture.node.client();
    let mut get = |target: &str| client::expect_success(&mut http, &Request::get(target)).json();
    for (id, cents) in [("acme!a", 0), ("acme!b", 100)] {
        let state = get(&format!("/v1/aggregates/account/{id}?after={position}"));
        assert_eq!(state["state"]["balance_cents"], cents);
    }
    let row = get(&format!("/v1/views/orders/acme!o?after={position}&wait=5s"));
    assert_eq!(row["customer"], "ada");

    let account = get("/v1/aggregates/account/acme!a/events");
    let order = get("/v1/aggregates/order/acme!o/events");
    for event in [&account[2], &account[3], &order[0]] {
        assert_eq!(event["time"], order[0]["time"]);
        assert_eq!(event["correlationid"], TRACE);
        assert_eq!(event["occurredat"], "2020-02-02T00:00:00Z");
    }
}

#[test]
fn an_item_that_fails_has_its_own_problem_with_its_index_and_nothing_is_stored() {
    let fixture = with_accounts();
    let deposit = || item("acme!b", "Deposit", 1);
    let misspelt = with(deposit(), "body", json!({"amount_cents": "one"}));
    let bare = json!({"aggregate_type": "account", "aggregate_id": "acme!b"});
    for (failing, status, code, member) in [
        (
            item("acme!a", "Withdraw", 102),
            422,
            "command-rejected",
            ("balance_cents", json!(101)),
        ),
        (
            item("acme!c", "Deposit", 1),
            422,
            "command-rejected",
            ("rejection", json!("account-not-open")),
        ),
        (
            condition("acme!a", 2),
            412,
            "sequence-mismatch",
            ("current_sequence_number", json!(3)),
        ),
        (
            with(deposit(), "if_match", 0),
            412,
            "sequence-mismatch",
            ("current_sequence_number", json!(2)),
        ),
        (
            item("acme!b", "Rob", 1),
            404,
            "unknown-command",
            ("retryable", json!(false)),
        ),
        (
            with(deposit(), "aggregate_type", "nothing"),
            404,
            "unknown-aggregate-type",
            ("retryable", json!(false)),
        ),
        (
            item("acme!b!c", "Deposit", 1),
            400,
            "invalid-id",
            ("retryable", json!(false)),
        ),
        (
            misspelt,
            400,
            "malformed-body",
            ("pointer", json!("/commands/1/body/amount_cents")),
        ),
        (
            bare,
            400,
            "malformed-body",
            ("pointer", json!("/commands/1")),
        ),
        (
            with(deposit(), "idempotency_key", "k"),
            400,
            "malformed-body",
            ("retryable", json!(false)),
        ),
    ] {
        // A failed transaction does not use up its idempotency key.
        let request = list("", &[item("acme!a", "Deposit", 1), failing]).key("k");
        let answer = fixture.send(&request);
        assert_problem(&answer, status, code);
        let problem = answer.json();
        assert_eq!(problem["index"], 1, "{problem}");
        assert_eq!(problem["outcome"], "not_applied", "{problem}");
        assert_eq!(problem[member.0], member.1, "{problem}");
    }
    assert_eq!(balances(&fixture), [100, 100]);
}

#[test]
fn a_list_of_the_wrong_shape_is_refused_whole() {
    let fixture = with_accounts();
    let many = |count| list("", &vec![item("acme!a", "Deposit", 1); count]);
    let raw = |body: &str| Request::post("/v1/transactions", body);
    let marked = format!("\u{feff}{}\r\n", json!({"commands": transfer(1)}));
    let good = |query| list(query, &transfer(1));
    let as_text = good("")
        .without("Content-Type")
        .header("Content-Type", "text/plain");
    run(
        &fixture.node,
        &[
            case("no items", many(0), 400, "malformed-body"),
            case("101 items", many(101), 400, "malformed-body"),
            case("no list", raw("{}"), 400, "malformed-body"),
            case("no JSON", raw("commands"), 400, "malformed-body"),
            case(
                "not JSON's media type",
                as_text,
                415,
                "unsupported-media-type",
            ),
            case("a schedule", good("?delay=1s"), 400, "invalid-query"),
            case(
                "If-Match",
                good("").header("If-Match", "\"2\""),
                400,
                "invalid-header",
            ),
            case(
                "If-None-Match",
                good("").header("If-None-Match", "*"),
                400,
                "invalid-header",
            ),
            case("100 items", many(100), 200, ""),
            case("as an editor saves it", raw(&marked), 200, ""),
        ],
    );
    assert_eq!(balances(&fixture), [199, 101]);
}

#[test]
fn several_aggregates_need_one_partition_unless_there_is_one_shard() {
    // With two shards, at least two ids of each triple share a shard.
    let triples = [["acme!a", "globex!a", "initech!a"], ["x", "y", "acme"]];
    let ids = triples.concat();
    let both = |a: &str, b: &str| list("", &[item(a, "Withdraw", 1), item(b, "Deposit", 1)]);
    let two = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 2));
    let one = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    open_accounts(&two, &ids);
    open_accounts(&one, &ids);
    for [a, b, c] in triples {
        for request in [both(a, b), both(b, c), both(a, c)] {
            assert_problem(&two.send(&request), 400, "cross-partition");
            assert_eq!(one.send(&request).status, 200);
        }
    }
    assert_problem(&two.send(&both("acme!a", "acme")), 400, "cross-partition");
    assert_eq!(two.send(&both("x", "x")).status, 200);
}

#[test]
fn a_retry_gets_the_first_reply_also_after_a_crash() {
    let mut fixture = with_accounts();
    let request = list("", &transfer(10)).key("k");
    let first = fixture.send(&request);
    assert_eq!(
        (first.status, first.header("Idempotent-Replay")),
        (200, None)
    );
    client::store(
        &mut fixture.node.client(),
        &client::deposit("acme!b", 1).key("later"),
    );
    let spaced = serde_json::to_string_pretty(&json!({"commands": transfer(10)})).unwrap();
    let spaced = Request::post("/v1/transactions", spaced).key("\"k\"");
    for is_restarted in [false, true] {
        if is_restarted {
            fixture.kill_and_restart();
        }
        let mut http = fixture.node.client();
        for retry in [&request, &spaced] {
            let again = client::expect_success(&mut http, retry);
            assert_eq!(again.header("Idempotent-Replay"), Some("true"));
            assert_eq!(again.text(), first.text());
        }
        // The idempotency key is stored with the first aggregate, so other requests to it cannot reuse the key.
        for other in [list("", &transfer(11)), client::deposit("acme!a", 1)] {
            let reused = http.send(&other.key("k"));
            assert_problem(&reused, 422, "idempotency-key-reused");
        }
    }
    assert_eq!(
        fixture.send(&client::deposit("acme!b", 1).key("k")).status,
        200
    );
    assert_eq!(balances(&fixture), [90, 112]);
}

#[test]
fn the_same_items_in_another_order_are_refused_under_their_key() {
    let mut fixture = with_accounts();
    // Nine items of one aggregate have more permutations than the node compares.
    let lists = [1, 3, 9].map(|count| {
        let mut items = vec![item("acme!a", "Withdraw", 1)];
        items.extend((1..=count).map(|cents| item("acme!b", "Deposit", cents)));
        (format!("k{count}"), items)
    });
    for is_restarted in [false, true] {
        if is_restarted {
            fixture.kill_and_restart();
        }
        let mut http = fixture.node.client();
        for (key, mut items) in lists.clone() {
            client::expect_success(&mut http, &list("", &items).key(&key));
            items.reverse();
            let spaced = serde_json::to_string_pretty(&json!({"commands": items})).unwrap();
            let reversed = Request::post("/v1/transactions", spaced).key(&key);
            assert_problem(&http.send(&reversed), 422, "idempotency-key-reused");
        }
    }
    assert_eq!(balances(&fixture), [97, 152]);
    let back = [item("acme!b", "Withdraw", 1), item("acme!a", "Deposit", 1)];
    client::expect_success(&mut fixture.node.client(), &list("", &back).key("k1"));
    assert_eq!(balances(&fixture), [98, 151]);
}

#[test]
fn a_dry_run_decides_all_items_and_keeps_neither_events_nor_its_key() {
    let fixture = with_accounts();
    let twice = |query, cents| list(query, &[transfer(cents), transfer(cents)].concat()).key("k");
    let refused = fixture.send(&twice("?dry_run=true", 60));
    assert_problem(&refused, 422, "command-rejected");
    assert_eq!(refused.json()["index"], 2);
    let reply = fixture.send(&twice("?dry_run=true", 50)).json();
    assert_eq!(reply["results"][3]["sequence_number"], 4, "{reply}");
    assert_eq!(balances(&fixture), [100, 100]);
    assert_eq!(fixture.send(&twice("", 40)).status, 200);
    assert_eq!(balances(&fixture), [20, 180]);
}

#[test]
fn effects_follow_only_a_stored_transaction_and_can_be_waited_for() {
    let fixture = with_accounts();
    let saga = json!({
        "aggregate_type": "transfer", "aggregate_id": "acme!t", "command": "StartTransfer",
        "body": {"from": "acme!a", "to": "acme!b", "amount_cents": 30},
    });
    let refused = fixture.send(&list("?wait=5s", &[saga.clone(), condition("acme!b", 9)]));
    assert_problem(&refused, 412, "sequence-mismatch");
    let events = Request::get("/v1/aggregates/transfer/acme!t/events");
    assert_problem(&fixture.send(&events), 404, "aggregate-not-found");

    let request = list("?wait=5s", &[saga, item("acme!b", "Deposit", 1)]).key("k");
    let reply = harness::wait::until("the saga is settled", harness::cluster::SOON, || {
        let reply = client::expect_success(&mut fixture.node.client(), &request).json();
        (reply["settled"] == true).then_some(reply)
    });
    let outcome = &reply["results"][0]["outcome"];
    assert_eq!(outcome["events"][1]["type"], "TransferCompleted", "{reply}");
    assert_eq!(reply["results"][1]["settled"], true);
    assert_eq!(balances(&fixture), [70, 131]);
}
