//! `POST .../erase`, and the requests for an erased aggregate.

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::{client, temp_dir};
use serde_json::json;

use super::{
    MARKER, close, closed_account, erase, erased_account, ok, open, purge, read, register,
};
use crate::cases::{self, Fixture, assert_problem, case};

/// Asserts that every route treats the account as erased. It must have had three events.
fn assert_gone(http: &mut Client, id: &str) {
    let get = |rest: &str| read(&format!("account/{id}{rest}"));
    let post =
        |rest: &str, body: &str| Request::post(&format!("/v1/aggregates/account/{id}{rest}"), body);
    let deposit = |query: &str| {
        post(
            &format!("/commands/Deposit{query}"),
            r#"{"amount_cents":1}"#,
        )
    };
    let condition = json!({"aggregate_type": "account", "aggregate_id": id, "if_match": 0});
    let list = json!({"commands": [condition]}).to_string();
    for request in [
        get(""),
        get("").header("If-None-Match", "\"2\""),
        get("?at_sequence=1"),
        get("?as_of=2100-01-01T00:00:00Z"),
        get("?as_of=2000-01-01T00:00:00Z"),
        get("/events"),
        get("/events?from_sequence=9"),
        get("/events?order=desc"),
        get("/diff?from=1&to=2"),
        get("/watch"),
        get("/watch?lastEventId=2"),
        get("/watch?lastEventId=9"),
        get("/saga"),
        post("/what-if", r#"{"insert":[]}"#),
        open(id),
        close(id),
        deposit(""),
        deposit("").header("If-None-Match", "*"),
        deposit("?dry_run=true"),
        deposit("?delay=1h"),
        deposit("?delay=1h").key("later"),
        Request::post("/v1/transactions", list),
    ] {
        let answer = http.send(&request);
        assert_eq!(answer.status, 410, "{request:?}: {}", answer.text());
        assert_problem(&answer, 410, "aggregate-erased");
        assert!(!answer.text().contains(MARKER), "{request:?}");
    }
}

#[test]
fn an_erased_aggregate_is_gone_before_and_after_a_restart_and_a_purge() {
    let mut fixture = Fixture::new();
    let mut http = fixture.node.client();
    closed_account(&mut http, "a");
    let first = http.send(&erase("account/a", ""));
    let position = first.header("Phalanx-Position").unwrap();
    let expected = json!({"aggregate_type": "account", "aggregate_id": "a", "position": position});
    assert_eq!(ok(&first), expected);
    assert_eq!(first.header("Idempotent-Replay"), None);
    let check = |http: &mut Client| {
        assert_gone(http, "a");
        for repeat in [erase("account/a", ""), erase("account/a", "").key("other")] {
            let again = http.send(&repeat);
            assert_eq!(ok(&again), expected);
            assert_eq!(again.header("Idempotent-Replay"), Some("true"));
        }
    };
    check(&mut http);
    fixture.kill_and_restart();
    let mut http = fixture.node.client();
    check(&mut http);
    purge(&mut http, "account/a");
    check(&mut http);
}

#[test]
fn every_member_erases_and_answers_410() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    for node in 1..=3 {
        erased_account(&mut cluster.client(node), &format!("a-{node}"));
    }
    for node in 1..=3 {
        assert_gone(&mut cluster.client(node), "a-1");
    }
}

#[test]
fn a_request_that_is_refused_or_a_dry_run_erases_nothing() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    closed_account(&mut http, "a");
    client::expect_success(&mut http, &open("open"));
    let start = json!({"from": "x", "to": "y", "amount_cents": 1}).to_string();
    client::expect_success(
        &mut http,
        &Request::command("transfer", "t", "StartTransfer", start),
    );
    let a = |query| erase("account/a", query);
    let with_body = |body: &str| Request::post("/v1/aggregates/account/a/erase", body);
    let as_command = Request::command("account", "a", "_erase", "{}");
    let item = json!({"aggregate_type": "account", "aggregate_id": "a", "command": "_erase"});
    let list = json!({"commands": [item]}).to_string();
    let later = Request::post("/v1/aggregates/account/a/commands/_erase?delay=1ms", "{}");
    let form = a("?dry_run=true").header("Content-Type", "application/x-www-form-urlencoded");
    cases::run(
        &fixture.node,
        &[
            case(
                "no events",
                erase("account/none", ""),
                404,
                "aggregate-not-found",
            ),
            case(
                "no type",
                erase("nothing/a", ""),
                404,
                "unknown-aggregate-type",
            ),
            case(
                "a hidden type",
                erase("_audit/0", ""),
                404,
                "unknown-aggregate-type",
            ),
            case("a bad id", erase("account/a%20b", ""), 400, "invalid-id"),
            case(
                "the hook refuses",
                erase("account/open", ""),
                409,
                "erasure-refused",
            ),
            case("no hook", erase("transfer/t", ""), 409, "erasure-refused"),
            case(
                "a refused dry run",
                erase("account/open", "?dry_run=true"),
                409,
                "erasure-refused",
            ),
            case(
                "a stale tag",
                a("").header("If-Match", "\"1\""),
                412,
                "sequence-mismatch",
            ),
            case("a misspelt option", a("?dryrun=true"), 400, "invalid-query"),
            case("the state", a("?state=true"), 400, "invalid-query"),
            case(
                "a late dry run",
                a("?dry_run=true&delay=1s"),
                400,
                "invalid-query",
            ),
            case(
                "an option in the body",
                with_body(r#"{"dry_run":true}"#),
                400,
                "malformed-body",
            ),
            case(
                "text in the body",
                with_body("dry_run=true"),
                400,
                "malformed-body",
            ),
            case("GET", read("account/a/erase"), 405, "method-not-allowed"),
            case("as a command", as_command, 404, "unknown-command"),
            case("as a scheduled command", later, 404, "unknown-command"),
            case(
                "in a transaction",
                Request::post("/v1/transactions", list.clone()),
                404,
                "unknown-command",
            ),
            case("a dry run", a("?dry_run=true"), 200, ""),
            case("a client's default media type", form, 200, ""),
            case("the status", read("account/a/erasure"), 404, "not-erased"),
            case(
                "the status of nothing",
                read("account/none/erasure"),
                404,
                "not-erased",
            ),
        ],
    );
    let batch = ok(&http.send(&Request::post("/v1/commands", list)));
    assert_eq!(batch["results"][0]["body"]["code"], "unknown-command");
    let refused = http.send(&erase("account/open", "")).json();
    assert_eq!(refused["detail"], "the account is open");
    assert_eq!(ok(&http.send(&read("account/a")))["state"]["owner"], MARKER);

    ok(&http.send(&with_body("{}").header("If-Match", "\"7\", \"2\"")));
    assert_problem(&http.send(&read("account/a")), 410, "aggregate-erased");
}

#[test]
fn waiting_for_an_erasure_waits_until_its_claim_is_free() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    assert_eq!(register(&mut http, "first"), "registered");
    assert_eq!(register(&mut http, "second"), "rejected");
    ok(&http.send(&Request::new("POST", "/v1/effects/pause")));
    let paused = ok(&http.send(&erase("customer/first", "?wait=200ms")));
    assert_eq!(paused["settled"], false);
    ok(&http.send(&Request::new("POST", "/v1/effects/resume")));
    let resumed = ok(&http.send(&erase("customer/first", "?wait=9s")));
    assert_eq!(resumed["settled"], true);
    assert_eq!(register(&mut http, "third"), "registered");
}

#[test]
fn sagas_batches_and_inboxes_go_on_without_an_erased_target() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    erased_account(&mut http, "gone");
    client::expect_success(&mut http, &client::open("payer"));
    client::expect_success(&mut http, &client::deposit("payer", 10));

    let start = json!({"from": "payer", "to": "gone", "amount_cents": 4}).to_string();
    let target = "/v1/aggregates/transfer/t/commands/StartTransfer?wait=9s";
    let reply = http.send(&Request::post(target, start)).json();
    assert_eq!(
        reply["outcome"]["rejections"],
        json!(["aggregate-erased"]),
        "{reply}"
    );
    assert_eq!(
        ok(&http.send(&read("transfer/t")))["state"]["status"],
        "refunded"
    );

    let item = |id: &str| {
        json!({"aggregate_type": "account", "aggregate_id": id, "command": "Deposit",
               "body": {"amount_cents": 1}, "idempotency_key": "k"})
    };
    let batch = json!({"commands": [item("gone"), item("payer")], "keys": "lasting"});
    let results =
        ok(&http.send(&Request::post("/v1/commands", batch.to_string())))["results"].take();
    assert_eq!([&results[0]["status"], &results[1]["status"]], [410, 200]);

    let payment = |account: &str| {
        json!({"specversion": "1.0", "source": "/bank", "id": account, "type": "payment.received",
               "data": {"account": account, "amount_cents": 100}})
    };
    let events = Request::new("POST", "/v1/inbox/payments")
        .header("Content-Type", "application/cloudevents-batch+json")
        .body(json!([payment("gone"), payment("payer")]).to_string());
    for _ in 0..2 {
        let results = ok(&http.send(&events))["results"].take();
        let command = &results[0]["commands"][0];
        assert_eq!(
            [&command["outcome"], &command["rejection"]],
            ["rejected", "aggregate-erased"]
        );
        assert_eq!(results[1]["commands"][0]["outcome"], "accepted");
    }
    assert_eq!(
        ok(&http.send(&read("account/payer")))["state"]["balance_cents"],
        111
    );
}
