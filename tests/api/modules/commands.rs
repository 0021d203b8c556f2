//! The ways to send a command to a module's aggregate.

use harness::cluster::SOON;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{Modules as _, command, each, fund, item, post, serving, tally, text, transaction};
use crate::cases::{self, assert_problem, case};

fn add(id: &str, query: &str, amount: i64) -> Request {
    command(
        &format!("tally/{id}"),
        &format!("Add{query}"),
        json!({"amount": amount}),
    )
}

#[test]
fn commands_are_validated_decided_and_answered_like_rusts() {
    let site = serving(&["tally", "script"]);
    let raw = |name, body: &str| Request::command("script", "a", name, body);
    let invalid = |what, body: &str| {
        case(
            what,
            Request::command("tally", "a", "Add", body),
            400,
            "malformed-body",
        )
    };
    let deep = format!("{}1{}", r#"{"a":"#.repeat(110), "}".repeat(110));
    cases::run(
        &site.node,
        &[
            case("a dry run", add("a", "?dry_run=true", 100), 200, ""),
            case(
                "nothing stored",
                Request::get("/v1/aggregates/tally/a/events"),
                404,
                "aggregate-not-found",
            ),
            case(
                "the first",
                add("a", "", 1).header("If-None-Match", "*"),
                201,
                "",
            ),
            case(
                "the second",
                add("a", "", 2).header("If-Match", "\"1\""),
                200,
                "",
            ),
            case(
                "a stale one",
                add("a", "", 100).header("If-Match", "\"1\""),
                412,
                "sequence-mismatch",
            ),
            invalid("no JSON", "{"),
            invalid("no object", "[]"),
            invalid("a missing field", "{}"),
            invalid("another type", r#"{"amount": "1"}"#),
            invalid("an unknown field", r#"{"amount": 1, "by": 2}"#),
            invalid("2^53", r#"{"amount": 9007199254740992}"#),
            invalid("-2^53", r#"{"amount": -9007199254740992}"#),
            case("2^53 - 1", add("large", "", (1 << 53) - 1), 201, ""),
            case(
                "2^64, without a schema",
                raw("Store", r#"{"a": [18446744073709551616]}"#),
                400,
                "malformed-body",
            ),
            case(
                "a field for no schema",
                raw("Ignore", r#"{"a": 1}"#),
                400,
                "malformed-body",
            ),
            case("no events", raw("Ignore", "{}"), 200, ""),
            case(
                "an unknown command",
                raw("Unheard", "{}"),
                404,
                "unknown-command",
            ),
            case(
                "an inherited name",
                raw("constructor", "{}"),
                404,
                "unknown-command",
            ),
            case(
                "an internal command",
                raw("Reply", r#"{"text": ""}"#),
                404,
                "unknown-command",
            ),
            case(
                "its schedule",
                raw("Reply?delay=1s", r#"{"text": ""}"#),
                404,
                "unknown-command",
            ),
            case(
                "an invalid schedule",
                raw("Note?delay=1s", "{}"),
                400,
                "malformed-body",
            ),
            case(
                "no justification",
                Request::get("/v1/aggregates/tally/a"),
                428,
                "justification-required",
            ),
        ],
    );
    assert!(site.answer(&raw("Store", &deep)).status >= 400);
    let mistyped = site.answer(&command("tally/a", "Add", json!({"amount": "1"})));
    assert_eq!(mistyped.json()["pointer"], "/amount");

    let tried = site.ok(&add("a", "?dry_run=true", 100).header("Prefer", "return=representation"));
    assert_eq!(
        tried["events"],
        json!([{"type": "Added", "sequence_number": 3, "data": {"amount": 100}}])
    );
    let keyed = add("a", "?state=true", 4).key("k");
    let first = site.answer(&keyed);
    assert_eq!(first.json()["state"], json!({"total": 7}));
    site.ok(&add("a", "", 8));
    let again = site.answer(&keyed);
    assert_eq!(
        (again.text(), again.header("Idempotent-Replay")),
        (first.text(), Some("true"))
    );
    assert_problem(
        &site.answer(&add("a", "", 5).key("k")),
        422,
        "idempotency-key-reused",
    );
    assert_eq!(site.state("tally/a"), json!({"total": 15}));

    let rejected = site.answer(&command(
        "script/a",
        "Refuse",
        json!({"detail": "nö", "left": [1]}),
    ));
    assert_problem(&rejected, 422, "command-rejected");
    let body = rejected.json();
    assert_eq!(
        json!([body["rejection"], body["detail"], body["left"]]),
        json!(["refused", "nö", [1]])
    );
    // A rejection's fields cannot overwrite the error response's standard fields.
    let posing = site.answer(&command(
        "script/a",
        "Refuse",
        json!({"status": 200, "code": "ok", "outcome": "applied"}),
    ));
    assert_problem(&posing, posing.status, "*");
    assert_eq!(posing.json()["outcome"], "not_applied");

    let data = json!({
        "text": "\u{0}\"\\\n\u{2028}😀", "__proto__": {"a": 1}, "null": null, "empty": [{}, []],
        "numbers": [0.1, -1.5e-7, 0.300_000_000_000_000_04, 9_007_199_254_740_991_i64],
    });
    site.run("script/data", "Store", data.clone());
    assert_eq!(site.history("script/data")[0]["data"], data);

    let inspect = command("script/data", "Inspect", json!({}));
    site.ok(&inspect.header("Phalanx-Occurred-At", "2001-09-09T01:46:40Z"));
    let event = site.history("script/data")[1].take();
    let now = text(&event["time"])
        .parse::<jiff::Timestamp>()
        .unwrap()
        .as_millisecond();
    let context = json!({"id": "data", "sequence": 1, "now": now, "principal": null, "occurredAt": 1_000_000_000_000_i64});
    assert_eq!(event["data"], context);
}

#[test]
fn a_retry_gets_its_reply_after_the_schema_has_changed() {
    let mut site = serving(&["tally"]);
    let requests = [
        add("a", "", 5).key("single"),
        transaction(&[item("tally/t", "Add", json!({"amount": 5}))]).key("list"),
    ];
    let first = requests.each_ref().map(|request| site.ok(request));
    let retry = |site: &cases::Fixture| {
        for (request, first) in requests.iter().zip(&first) {
            let again = site.answer(request);
            assert_eq!(again.json(), *first);
            assert_eq!(again.header("Idempotent-Replay"), Some("true"));
        }
    };
    site.deploy(
        "tally",
        &tally("tally", "t.commands.Add.schema = object({cents: integer});"),
    );
    retry(&site);
    assert_problem(
        &site.answer(&add("a", "", 5).key("new")),
        400,
        "malformed-body",
    );
    site.kill_and_restart();
    retry(&site);
    assert_eq!(site.state("tally/a"), json!({"total": 5}));
}

#[test]
fn a_retry_gets_its_reply_after_its_command_is_gone() {
    let site = serving(&["tally"]);
    let batch = |key: &str| {
        let mut item = item("tally/a", "Add", json!({"amount": 5}));
        item["idempotency_key"] = json!(key);
        site.ok(&post("/v1/commands", json!({"commands": [item]})))["results"][0].take()
    };
    let first = site.ok(&add("a", "", 5).key("k"));
    site.deploy("tally", &tally("tally", "delete t.commands.Add;"));

    assert_eq!(site.ok(&add("a", "", 5).key("k")), first);
    assert_eq!(batch("k")["body"], first);
    assert_eq!(batch("new")["body"]["code"], "unknown-command");
    let internal = command("tally/a", "Ring", json!({"times": 1}));
    for new in [add("a", "", 5), add("a", "?delay=1s", 5), internal] {
        assert_problem(&site.answer(&new.key("new")), 404, "unknown-command");
    }
    assert_eq!(site.state("tally/a"), json!({"total": 5}));
}

#[test]
fn batches_schedules_and_transactions_mix_modules_with_rust() {
    let site = serving(&["tally", "script"]);
    fund(&site, "p!a", 10);
    let adding =
        |id: &str, amount: Value| item(&format!("tally/{id}"), "Add", json!({"amount": amount}));
    let withdrawal = |cents: i64| item("account/p!a", "Withdraw", json!({"amount_cents": cents}));
    let refusal = item("script/p!s", "Refuse", json!({}));
    let internal = item("script/p!s", "Reply", json!({"text": ""}));

    let commands = [
        adding("a", json!(1)),
        withdrawal(1),
        adding("a", json!(2)),
        adding("b", json!("two")),
        refusal.clone(),
        item("script/other", "Reply", json!({"text": ""})),
    ];
    let batch = site.ok(&post("/v1/commands", json!({"commands": commands})));
    assert_eq!(
        each(&batch["results"], "status"),
        json!([201, 200, 200, 400, 422, 404])
    );
    assert_eq!(site.state("tally/a"), json!({"total": 3}));

    let stored = site.ok(&transaction(&[
        adding("p!t", json!(1)),
        withdrawal(2),
        adding("p!t", json!(2)),
    ]));
    assert_eq!(
        each(&stored["results"], "sequence_number"),
        json!([1, 4, 2])
    );
    assert_eq!(site.row("tally_totals/p!t", &stored)["total"], 3);
    let failing = [
        (withdrawal(100), 422, "command-rejected"),
        (refusal, 422, "command-rejected"),
        (adding("p!u", json!("two")), 400, "malformed-body"),
        (internal, 404, "unknown-command"),
        (item("script/p!s", "Run", json!({})), 500, "module-failed"),
    ];
    for (last, status, code) in failing {
        let refused = site.answer(&transaction(&[
            adding("p!t", json!(100)),
            withdrawal(1),
            last,
        ]));
        assert_problem(&refused, status, code);
        assert!(
            status == 500 || refused.json()["index"] == 2,
            "{}",
            refused.text()
        );
    }
    let dry = json!({"commands": [adding("p!t", json!(100))]});
    site.ok(&post("/v1/transactions?dry_run=true", dry));
    assert_eq!(site.state("tally/p!t"), json!({"total": 3}));
    assert_eq!(site.state("account/p!a")["balance_cents"], 7);

    let schedules = [
        (add("a", "?delay=50ms", 4), "done"),
        (
            command("script/a", "Refuse?delay=50ms", json!({})),
            "rejected",
        ),
    ];
    for (request, status) in schedules {
        let id = site.ok(&request)["schedule_id"].take();
        site.wait_for(
            &format!("/v1/scheduled/{}", text(&id)),
            "/status",
            json!(status),
        );
    }
    assert_eq!(site.state("tally/a"), json!({"total": 7}));
}

#[test]
fn a_first_read_is_told_where_the_row_is_or_what_to_declare() {
    let site = serving(&[]);
    let module = |views: &str| {
        format!(
            "export default {{api: 3, {views} aggregates: {{lamp: {{
                initial: {{on: false}},
                commands: {{Light: {{decide: () => [{{type: 'Lit'}}]}}}},
                events: {{Lit: {{evolve: () => ({{on: true}})}}}},
            }}}}}};"
        )
    };
    let read = Request::get("/v1/aggregates/lamp/a%7Cb");
    site.deploy("lamps", &module(""));
    site.run("lamp/a%7Cb", "Light", json!({}));
    let refused = site.send(&read).json();
    assert!(
        text(&refused["detail"]).contains(r#"`from: "lamp"`"#),
        "{refused}"
    );

    let view = "views: {lamps: {from: 'lamp', key: 'id', columns: {id: 'text', on: 'boolean'}}},";
    site.deploy("lamps", &module(view));
    let refused = site.send(&read).json();
    assert_eq!(refused["status"], 428);
    assert!(text(&refused["detail"]).contains("if this aggregate exists"));
    let row = Request::get(text(&refused["row_url"]));
    wait::until("the row is there", SOON, || {
        (site.send(&row).json()["on"] == true).then_some(())
    });
}
