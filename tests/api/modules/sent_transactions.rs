//! Transactions that effects, timers and inboxes send.

use harness::backup::{file_url, point, restore, resume_effects};
use harness::cluster::SOON;
use harness::erasure::{erase_and_start_purge, wait_for_only};
use harness::http::Request;
use harness::inbox::outcomes;
use harness::node::NodeSetup;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::effects::{set_off, with_replies};
use super::{
    Modules, assert_refused, command, each, fund, patched, post, put, reasons, scripts, serving,
};
use crate::cases::Fixture;

fn with_scripts() -> Fixture {
    let site = serving(&[]);
    site.deploy("script", &scripts());
    site
}

fn to_each(ids: &[&str], name: &str, body: Value) -> Value {
    json!({"transaction": "Each", "body": {"ids": ids, "command": name, "body": body}})
}

fn note(ids: &[&str], text: &str) -> Value {
    to_each(ids, "Note", json!({"text": text}))
}

fn with(mut effect: Value, key: &str, value: Value) -> Value {
    effect[key] = value;
    effect
}

fn timer(name: &str, effect: Value) -> Value {
    with(with(effect, "timer", json!(name)), "at", json!(0))
}

fn run(id: &str, effects: Value) -> Request {
    command(&format!("script/{id}"), "Run", json!({"effects": effects}))
}

fn relay(id: &str, sends: Value) -> Request {
    post("/v1/inbox/relay", json!({"id": id, "sends": sends}))
}

fn notes(node: &impl Modules, id: &str) -> Value {
    node.state(&format!("script/{id}"))["notes"].take()
}

fn wait_for_notes(node: &impl Modules, id: &str, wanted: Value) {
    node.wait_for(
        &format!("/v1/aggregates/script/{id}"),
        "/state/notes",
        wanted,
    );
}

fn pause(node: &impl Modules) {
    node.ok(&Request::new("POST", "/v1/effects/pause"));
}

/// [`scripts`], patched so that its transaction only sends the note `moved` to `script/{id}`.
fn moved_to(id: &str) -> String {
    let statements = format!(
        "m.transactions.Each.participants = () => [{{type: 'script', id: '{id}'}}];
        m.transactions.Each.decide = () => [{{send: 'script', id: '{id}', command: 'Note', body: {{text: 'moved'}}}}];"
    );
    patched(&scripts(), &statements)
}

fn removed() -> String {
    patched(&scripts(), "delete m.transactions;")
}

#[test]
fn every_outcome_gets_its_reply_and_a_saga_goes_on_through_the_participants() {
    let site = serving(&[]);
    site.deploy(
        "script",
        &site.importing(&scripts(), "rust", &["MoveMoney"]),
    );
    fund(&site, "p!a", 10);
    fund(&site, "p!b", 10);
    let pay = |cents: i64| json!({"transaction": "MoveMoney", "body": {"from": "p!a", "to": "p!b", "amount_cents": cents}});
    let cases = [
        (pay(7), "done"),
        (pay(7), "rejected:insufficient-funds"),
        (to_each(&["p!1"], "Ignore", json!({})), "done"),
        (to_each(&["p!1"], "Refuse", json!({})), "rejected:refused"),
    ];
    for (number, (effect, reply)) in cases.into_iter().enumerate() {
        let id = format!("case-{number}");
        set_off(&site, &id, json!([with_replies(effect)]));
        assert_eq!(notes(&site, &id), json!([reply]));
    }

    let back = json!({"send": "script", "id": "s", "command": "Note", "body": {"text": "back"}});
    let effect = to_each(&["p!1", "p!2"], "Run", json!({"effects": [back]}));
    set_off(&site, "s", json!([effect]));
    assert_eq!(notes(&site, "s"), json!(["back", "back"]));
    let saga = site.get("/v1/aggregates/script/s/saga");
    assert_eq!(saga["status"], "done");
    assert_eq!(
        each(&saga["steps"], "command"),
        json!(["transaction:Each", "Note", "Note"])
    );
    let [cause, event] = ["script/s", "script/p!2"].map(|it| site.history(it)[0].take());
    assert_eq!(event["causationid"], "script/s/1");
    assert_eq!(event["correlationid"], cause["correlationid"]);
}

#[test]
fn an_invalid_transaction_fails_its_sender_and_no_command_reaches_one() {
    let site = with_scripts();
    let body = note(&["p!1"], "x")["body"].take();
    let disguised =
        json!({"send": "script", "id": "p!1", "command": "transaction:Each", "body": body});
    for (effect, words) in [
        (note(&["p!1", "q!1"], "x"), "share no partition"),
        (timer("t", note(&["p!1"], "x")), "share no partition"),
        (json!({"transaction": "None"}), "there is no transaction"),
        (json!({"transaction": "Each"}), "ids"),
        (disguised, "not with `command`"),
    ] {
        assert_refused(
            &site.answer(&run("s", json!([effect]))),
            500,
            "module-failed",
            words,
        );
    }
    let apart = relay("1", json!([note(&["p!1", "q!1"], "x")]));
    assert_refused(&site.answer(&apart), 400, "cross-partition", "`Each`");
    for name in ["transaction:Each", "transaction:Each?delay=1ms"] {
        let direct = command("script/p!1", name, body.clone()).key("k");
        assert_eq!(site.answer(&direct).code(), "unknown-command");
    }
}

#[test]
fn timers_fire_and_repeat_unless_they_are_cancelled_or_replaced() {
    let site = with_scripts();
    let noting = |name: &str, text: &str| timer(name, note(&["p!1", "p!2"], text));
    // The first timer changes the others when they are already due.
    let changes = json!({"effects": [{"cancel": "b"}, noting("c", "new")]});
    let first = with(
        timer("a", to_each(&["p!s"], "Run", changes)),
        "at",
        json!(-1000),
    );
    site.ok(&run(
        "p!s",
        json!([first, noting("b", "cancelled"), noting("c", "old")]),
    ));
    wait_for_notes(&site, "p!2", json!(["new"]));

    let tick = with(note(&["p!3"], "tick"), "timer", json!("tick"));
    site.ok(&run(
        "p!s",
        json!([with(tick, "cron", json!("* * * * * *"))]),
    ));
    site.wait_for("/v1/aggregates/script/p!3", "/state/notes/1", json!("tick"));
    assert_eq!(notes(&site, "p!1"), json!(["new"]));
}

#[test]
fn a_rejected_timer_is_logged_without_its_body() {
    let site = with_scripts();
    let body = json!({"text": "Lovelace"});
    for (name, effect) in [
        ("of-command", json!({"command": "Refuse", "body": body})),
        ("of-transaction", to_each(&["p!1"], "Refuse", body)),
    ] {
        site.ok(&run("p!s", json!([timer(name, effect)])));
        let line = wait::until("the rejection is logged", SOON, || {
            let log = site.node.log();
            let is_wanted = |line: &&str| line.contains(name) && line.contains("refused");
            log.lines().find(is_wanted).map(str::to_owned)
        });
        assert!(line.contains("script/p!s"), "{line}");
    }
    assert!(!site.node.log().contains("Lovelace"));
}

#[test]
fn a_pending_transaction_is_listed_checked_and_decided_by_the_newest_code() {
    let site = with_scripts();
    pause(&site);
    for (source, id) in [("stays", "p!1"), ("leaves", "q!1")] {
        site.ok(&run(source, json!([with_replies(note(&[id], "x"))])));
    }
    site.wait_for(
        "/v1/effects?state=pending",
        "/effects/0/command",
        json!("transaction:Each"),
    );
    let stricter = patched(
        &scripts(),
        "m.transactions.Each.schema.required.push('more');",
    );
    for source in [removed(), stricter] {
        assert_eq!(
            reasons(&site.answer(&put("script", source)))[0],
            "pending-command"
        );
    }
    site.deploy("script", &moved_to("p!2"));
    resume_effects(&mut site.node.client());
    wait_for_notes(&site, "stays", json!(["done"]));
    wait_for_notes(&site, "leaves", json!(["rejected:cross-partition"]));
    assert_eq!(notes(&site, "p!2"), json!(["moved"]));
}

#[test]
fn a_failing_transaction_is_parked_until_a_deployment_or_its_rejection() {
    let site = with_scripts();
    for source in ["p!a", "p!b"] {
        let effect = to_each(&["p!1"], "Missing", json!({}));
        site.ok(&run(source, json!([with_replies(effect)])));
    }
    site.wait_for(
        "/v1/effects?state=parked",
        "/effects/1/target",
        json!("script/p!1"),
    );
    site.ok(&Request::new("POST", "/v1/effects/script:p!a:1:0/reject"));
    site.deploy("script", &moved_to("p!1"));
    wait_for_notes(&site, "p!b", json!(["done"]));
    assert_eq!(notes(&site, "p!a"), json!(["rejected:given-up"]));
    assert_eq!(notes(&site, "p!1"), json!(["moved"]));
}

#[test]
fn an_inbox_keeps_each_outcome_when_the_transaction_changes_or_goes() {
    let site = with_scripts();
    let refuse = to_each(&["p!1"], "Refuse", json!({}));
    let last = json!({"send": "script", "id": "p!2", "command": "Note", "body": {"text": "last"}});
    let ignore = to_each(&["p!1"], "Ignore", json!({}));
    let event = relay(
        "1",
        json!([note(&["p!1", "p!2"], "x"), refuse, ignore, last]),
    );
    let first = ["accepted", "refused", "accepted", "accepted"];
    assert_eq!(outcomes(&site.answer(&event)), first);
    let early = relay("2", json!([with(refuse, "retryable", json!(["refused"]))]));
    assert_eq!(site.send_once(&early).code(), "retryable-rejection");

    site.deploy("script", &removed());
    let unknown = "there is no transaction `Each`";
    assert_refused(&site.answer(&event), 500, "module-failed", unknown);
    for source in [moved_to("q!1"), moved_to("p!2")] {
        site.deploy("script", &source);
        assert_eq!(
            outcomes(&site.answer(&event)),
            first.map(|it| format!("{it} again"))
        );
    }
    assert_eq!(outcomes(&site.answer(&early)), ["accepted"]);
    assert_eq!(notes(&site, "p!2"), json!(["x", "last", "moved"]));
}

#[test]
fn an_erased_participant_rejects_new_transactions_and_leaves_earlier_ones_accepted() {
    let site = with_scripts();
    let (effect, mut http) = (note(&["p!1", "p!2"], "x"), site.node.client());
    let event = relay("1", json!([effect]));
    site.ok(&event);
    for (source, erased) in [("a", "script/p!2"), ("b", "script/p!1")] {
        erase_and_start_purge(&mut http, &[erased]);
        wait_for_only(&mut http, &[erased], &[]);
        assert_eq!(outcomes(&site.answer(&event)), ["accepted again"]);
        set_off(&site, source, json!([with_replies(effect.clone())]));
        assert_eq!(notes(&site, source), json!(["rejected:aggregate-erased"]));
    }
}

#[test]
fn a_restore_to_more_shards_keeps_the_keys_of_the_transactions_that_it_splits() {
    let [store, old, new] = [temp_dir(), temp_dir(), temp_dir()];
    let url = file_url(&store.path().join("store"));
    let setup = NodeSetup::new(old.path()).set("CLUSTER__SHARDS", 1);
    let node = setup.set("BACKUP__URL", &url).start();
    node.deploy("script", &scripts());
    let event = relay("1", json!([note(&["1", "2", "3"], "x")]));
    node.ok(&event);
    pause(&node);
    for (source, ids) in [("apart", ["1", "2"]), ("together", ["p!1", "p!2"])] {
        node.ok(&run(source, json!([with_replies(note(&ids, "y"))])));
    }
    point(&mut node.client(), "end");
    drop(node);

    let setup = NodeSetup::new(new.path()).set("CLUSTER__SHARDS", 4);
    restore(&setup, &url, &["--shards", "4"]).ok();
    let node = setup.start();
    assert_eq!(outcomes(&node.answer(&event)), ["accepted again"]);
    resume_effects(&mut node.client());
    wait_for_notes(&node, "apart", json!(["rejected:cross-partition"]));
    wait_for_notes(&node, "together", json!(["done"]));
    assert_eq!(notes(&node, "2"), json!(["x"]));
}
