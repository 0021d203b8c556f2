//! Phalanx's internal state survives a planned switch.

use std::collections::BTreeSet;

use harness::backup::{ended, resume_effects, state, transfer};
use harness::client::command;
use harness::cluster::SOON;
use harness::contracts::merged;
use harness::http::Request;
use harness::inbox::outcomes;
use harness::node::NodeSetup;
use harness::receiver::Receiver;
use harness::standby::Site;
use harness::unique::{USERS, holder, lookup, set};
use harness::wait;
use serde_json::{Value, json};

use super::{assert_replays, balance, fund, move_money, post};

const SCRIPT: &str = include_str!("../modules/js/script.js");
const EACH: &str = include_str!("../modules/js/each.js");
const BILLS: &str = include_str!("../modules/js/bills.js");
/// Enough ids to span several shards.
const IDS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[track_caller]
fn deploy(site: &Site, name: &str, source: &str) {
    let request = Request::new("PUT", &format!("/v1/modules/{name}"));
    site.ok(&request
        .header("Content-Type", "text/javascript")
        .body(source));
}

#[track_caller]
fn set_off(site: &Site, id: &str, effect: Value) {
    site.ok(&command("script", id, "Run", &json!({"effects": [effect]})));
}

#[track_caller]
fn wait_notes(site: &Site, id: &str, notes: &[&str]) {
    let target = format!("/v1/aggregates/script/{id}?as_of=2200-01-01T00:00:00Z");
    site.wait_for(&target, "/state/notes", json!(notes));
}

fn claim(value: &str) -> Value {
    let reply = |text: &str| json!({"command": "Reply", "body": {"text": text}});
    json!({"claim": "names", "value": value, "done": reply("won"), "rejected": reply("lost")})
}

/// Schedules a deposit of 1000, and returns the schedule's path.
fn schedule(site: &Site, id: &str, delay: &str) -> String {
    let name = format!("Deposit?delay={delay}");
    let reply = site.send(&command(
        "account",
        id,
        &name,
        &json!({"amount_cents": 1000}),
    ));
    assert_eq!(reply.status, 202, "{}", reply.text());
    reply.header("Location").unwrap().to_owned()
}

/// `pair` holds two ids that can share a transaction in both clusters.
fn check_effects(source: &Site, standby: Site, pair: [&str; 2]) {
    deploy(source, "script", &merged(SCRIPT, EACH));
    let note_both = |text: &str| json!({"transaction": "Each", "body": {"ids": pair, "command": "Note", "body": {"text": text}}});
    let webhook = json!({"id": "1", "sends": [note_both("relayed")]});
    let webhook = Request::post("/v1/inbox/relay", webhook.to_string());
    source.ok(&webhook);
    let [payer, payee] = pair;
    for id in IDS.into_iter().chain(pair) {
        fund(source, id, 100);
    }
    source.ok(&move_money(payer, payee, 20));
    for id in IDS {
        set_off(source, id, claim(id));
        wait_notes(source, id, &["won"]);
        source.ok(&transfer(&format!("early-{id}"), payer, id, 1));
    }
    let mut standby = standby.standby_of(source).following();
    source.ok(&post("/v1/effects/pause"));
    set_off(source, "sender", note_both("sent"));
    let distant = IDS.map(|id| schedule(source, id, "30d"));
    for id in IDS {
        source.ok(&transfer(&format!("late-{id}"), payer, id, 2));
        schedule(source, id, "1ms");
        let timer = json!({"timer": "t", "at": 0, "command": "Reply", "body": {"text": "fired"}});
        set_off(source, id, timer);
    }

    standby.take_over_from(source);
    assert_replays(&standby, &move_money(payer, payee, 20));
    standby.ok(&move_money(payer, payee, 30));
    standby.ok(&webhook);
    assert_eq!(standby.get("/v1/effects")["paused"], true);
    for (id, path) in IDS.into_iter().zip(&distant) {
        assert_eq!(standby.get(path)["status"], "pending");
        standby.ok(&Request::new("DELETE", path));
        let script = state(&mut standby.http(), "script", id).unwrap();
        assert_eq!(script["notes"], json!(["won"]));
    }
    resume_effects(&mut standby.http());
    for id in IDS {
        let rival = format!("rival-{id}");
        set_off(&standby, &rival, claim(id));
        wait_notes(&standby, &rival, &["lost"]);
        for age in ["early", "late"] {
            assert_eq!(
                ended(&mut standby.http(), &format!("{age}-{id}")).unwrap(),
                "completed"
            );
        }
        standby.wait_for(&format!("/v1/views/accounts/{id}"), "/balance_cents", 1103);
    }
    standby.wait_for("/v1/effects", "/effects", json!([]));
    for id in IDS {
        wait_notes(&standby, id, &["won", "fired"]);
        assert_eq!(balance(&standby, id), 1103);
    }
    for id in pair {
        wait_notes(&standby, id, &["relayed", "sent"]);
    }
    assert_eq!(pair.map(|id| balance(&standby, id)), [32, 150]);
    standby.stop_and_verify();
}

#[test]
fn paused_effects_schedules_claims_and_transactions_go_on_in_twice_the_shards() {
    check_effects(&Site::source(2), Site::new(1, 4), ["p!x", "p!y"]);
}

#[test]
fn paused_effects_schedules_claims_and_transactions_go_on_in_new_boundaries() {
    let boundaries = "[cluster.boundaries]\nbank = ['account']\nscripts = ['script']\n";
    let standby = Site::new(1, 4).with(|setup| setup.with_config(boundaries));
    check_effects(&Site::source(1), standby, ["x", "y"]);
}

#[test]
fn only_the_successor_repeats_an_open_call_and_it_keeps_the_key() {
    let (old, new) = (Receiver::start(), Receiver::start());
    old.answer(|body| if body["id"] == "done" { "200 OK" } else { "" });
    let calling = |setup: NodeSetup, provider: &Receiver| {
        setup.with_config(&format!(
            "[endpoints.mail]\nurl = 'http://{}'\n",
            provider.address
        ))
    };
    let source = Site::new(1, 1).with(|setup| calling(setup, &old)).serving();
    let calls = "api: 3, calls: {mail: {endpoint: 'mail', schema: {}, request: (json) => ({json}), response: () => ({output: 'sent'})}},";
    deploy(&source, "script", &SCRIPT.replace("api: 3,", calls));
    let call = |id: &str| json!({"call": "mail", "body": {"id": id}, "done": {"command": "Reply", "field": "text"}});
    set_off(&source, "done", call("done"));
    wait_notes(&source, "done", &["sent"]);
    set_off(&source, "open", call("open"));
    let keys = |provider: &Receiver, id: &str| -> BTreeSet<String> {
        let requests = provider
            .received()
            .into_iter()
            .filter(|it| it.event["id"] == id);
        requests
            .map(|it| it.message["headers"]["idempotency-key"].to_string())
            .collect()
    };
    wait::until("the call is attempted", SOON, || {
        keys(&old, "open").pop_first()
    });

    let boundary = "[cluster.boundaries]\nscripts = ['script']\n";
    let standby = Site::new(1, 4).standby_of(&source);
    let standby = standby
        .with(|setup| calling(setup, &new).with_config(boundary))
        .following();
    standby.catch_up_with(&source);
    assert!(new.received().is_empty());
    standby.take_over_from(&source);
    for id in ["open", "done"] {
        wait_notes(&standby, id, &["sent"]);
    }
    assert_eq!(keys(&new, "open"), keys(&old, "open"));
    assert!(keys(&new, "done").is_empty());
}

#[test]
fn unique_values_stay_taken_without_a_new_pass() {
    let source = Site::source(2);
    deploy(&source, "users", USERS);
    let wait_for_pass = |site: &Site| {
        site.wait_for(
            "/v1/modules/users",
            "/unique/0/unfinished_shards",
            json!([]),
        )
    };
    wait_for_pass(&source);
    let signup = |id: &str| {
        let message = json!({"message": id, "id": id, "email": id});
        Request::post("/v1/inbox/signups", message.to_string())
    };
    for id in IDS {
        assert_eq!(outcomes(&source.send(&signup(id))), ["accepted"]);
    }
    let standby = source.standby(4);
    standby.assert_unavailable(&lookup("email", "a"), "standby");
    standby.take_over_from(&source);
    source.assert_unavailable(&lookup("email", "a"), "sealed");
    for id in IDS {
        assert_eq!(holder(&mut standby.http(), id).as_deref(), Some(id));
        assert_eq!(outcomes(&standby.send(&signup(id))), ["accepted again"]);
        let take = set("rival", &json!({"email": id}));
        assert_eq!(standby.send(&take).json()["rejection"], "value-taken");
        standby.ok(&set(id, &json!({"email": null})));
        standby.ok(&take);
    }
    wait_for_pass(&standby);
    // The source finished its backfill pass before any user existed.
    assert_eq!(standby.get("/v1/modules/users")["unique"][0]["checked"], 0);
}

#[test]
fn a_standby_refuses_a_skip_as_a_standby() {
    const LETTERS: &str = "/v1/projections/bill_totals/dead-letters";
    let source = Site::source(1);
    let standby = source.standby(4);
    deploy(&source, "bills", BILLS);
    let charge = json!({"person": "ada", "amount": 13});
    source.ok(&command("bill", "a", "Charge", &charge));
    standby.catch_up_with(&source);
    standby.wait_for(LETTERS, "/dead_letters/0/aggregate_id", "a");
    let letter = standby.get(LETTERS)["dead_letters"][0]["id"].take();
    for target in [
        format!("{LETTERS}/{letter}/skip"),
        format!("{LETTERS}/skip"),
    ] {
        standby.assert_unavailable(&post(&target), "standby");
    }
}

#[test]
fn deployments_and_skips_reach_the_standby_and_can_be_continued_there() {
    const LETTERS: &str = "/v1/projections/bill_totals/dead-letters";
    let charge_and_skip = |site: &Site| {
        for id in &IDS[..3] {
            for amount in [13, 1] {
                site.ok(&command(
                    "bill",
                    id,
                    "Charge",
                    &json!({"person": "ada", "amount": amount}),
                ));
            }
            site.wait_for(LETTERS, "/dead_letters/0/aggregate_id", *id);
            let letter = site.get(LETTERS)["dead_letters"][0]["id"].take();
            site.ok(&post(&format!("{LETTERS}/{letter}/skip")));
        }
    };
    let wait_totals = |site: &Site, total: i64| {
        for id in &IDS[..3] {
            site.wait_for(&format!("/v1/views/bill_totals/{id}"), "/total", total);
        }
    };
    let source = Site::source(1);
    let mut standby = source.standby(4);
    deploy(&source, "bills", BILLS);
    charge_and_skip(&source);
    wait_totals(&standby, 1);
    standby.restart();
    charge_and_skip(&source);
    deploy(
        &source,
        "bills",
        &BILLS.replace("checked(data.amount)", "checked(data.amount) * 10"),
    );
    wait_totals(&standby, 20);

    standby.take_over_from(&source);
    charge_and_skip(&standby);
    wait_totals(&standby, 30);
    standby.ok(&Request::post(
        "/v1/modules/bills/activate",
        r#"{"version": 1}"#,
    ));
    wait_totals(&standby, 3);
    standby.stop_and_verify();
}
