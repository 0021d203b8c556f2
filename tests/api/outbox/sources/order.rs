//! The order of an aggregate's messages around parked ones, and messages that conflict with earlier ones.

use harness::cases::assert_problem;
use harness::client;
use harness::contracts::with_account;
use harness::http::Request;
use harness::standby::Site;
use serde_json::{Value, json};

use super::bus::Bus;
use super::{MODULE, Sources as _, message, plain, post, reading};

/// Its mapping fails until the fix.
fn as_text(account: &str, amount: i64) -> Value {
    message(
        account,
        json!({"account": account, "cents": amount.to_string()}),
    )
}

#[test]
fn messages_with_the_key_of_an_unmapped_one_wait_for_it_across_a_crash() {
    let Some(mut bus) = Bus::nats("messages behind a parked one") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    bus.send([
        as_text("a", 13),
        plain("a", 20),
        as_text("a", 21),
        plain("a-1", 1),
    ]);
    site.wait_deposits("a-1", [1]);
    site.wait_deposits("a", []);
    site.store_progress();

    // The last of these has another key, but must follow the blocked messages of its account.
    let site = site.serving();
    let other_key = message("other", json!({"account": "a", "cents": 23}));
    bus.send([plain("a", 22), other_key]);
    site.wait_source(|it| it["blocked"] == 3);
    site.wait_parked(&["0-1", "0-3"]);
    site.wait_finding("source-parked");
    site.deploy_fix();
    site.cli(&["sources", "retry", "bank", "0-3"])
        .fails(1, "must follow message 0-1");
    site.cli(&["sources", "retry", "bank", "--all"]).ok();
    site.wait_deposits("a", [13, 20, 21, 22, 23]);
    site.wait_source(|it| it["parked"] == 0 && it["blocked"] == 0);
}

#[test]
fn messages_for_the_aggregate_of_a_failed_command_follow_once_it_is_skipped() {
    let Some(mut bus) = Bus::nats("messages behind a failed command") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    let keyed = |key: &str, account: &str, cents: Value| {
        message(key, json!({"account": account, "cents": cents}))
    };
    bus.send([
        keyed("x", "a", json!(1.5)),
        keyed("y", "a", json!(1)),
        keyed("y", "a", json!(2)),
        keyed("y", "a", json!(3)),
        keyed("x", "a-1", json!(1)),
    ]);
    site.wait_deposits("a-1", [1]);
    site.wait_deposits("a", []);
    site.wait_source(|it| it["blocked"] == 3);

    // A blocked message that the broker deletes is parked, and no longer holds others back.
    bus.request("remove", json!({"offset": 3}));
    site.cli(&["sources", "skip", "bank", "--all"]).ok();
    site.wait_deposits("a", [1, 3]);
    let reason = site.wait_parked(&["0-3"])[0]["reason"].to_string();
    assert!(reason.contains("not-found"), "{reason}");
}

#[test]
fn accepting_a_recreated_stream_names_the_parked_and_blocked_messages_that_it_drops() {
    let Some(mut bus) = Bus::nats("the parked messages of a recreated stream") else {
        return;
    };
    bus.create("recreated");
    let site = reading(&bus.source("plain"));
    bus.send([as_text("a", 1), plain("a", 2), as_text("a-1", 3)]);
    site.wait_source(|it| it["parked"] == 2 && it["blocked"] == 1);
    bus.request("delete", json!({}));
    bus.create("recreated");
    let stopped = site.wait_state("stopped", "");
    let resumed = site
        .cli(&["sources", "resume", "bank", "--accept-gap"])
        .ok();
    assert!(resumed.contains("3 in all: 0-1 0-2 0-3"), "{resumed}");
    assert!(
        stopped["reason"].to_string().contains("3 in all"),
        "{stopped}"
    );
    assert_eq!(site.act("resume")["dropped"], Value::Null);
}

#[test]
fn an_early_message_holds_nothing_back_and_is_retried_after_a_new_event() {
    let Some(mut bus) = Bus::nats("a parked message that came early") else {
        return;
    };
    let site = reading(&(bus.source("plain") + "retry_for_s = 1\n"));
    bus.send([
        plain("late", 1),
        plain("later", 1),
        plain("late", 2),
        plain("last", 1),
    ]);
    site.wait_parked(&["0-1", "0-2", "0-3", "0-4"]);
    site.ok(&client::open("later"));
    site.wait_deposits("later", [1]);
    // A start retries all early messages, and the opening must not fall between two of those attempts.
    site.act("pause");

    let site = site.serving();
    site.ok(&client::open("late"));
    site.act("resume");
    site.wait_deposits("late", [1, 2]);
    site.ok(&client::open("last"));
    site.wait_deposits("last", [1]);
    site.wait_source(|it| it["parked"] == 0);
}

#[test]
fn an_early_message_is_retried_between_a_new_event_and_the_next_message() {
    const OTHER_COMMANDS: &str = r#"
        if (body.command) return [{ send: "account", id: account, command: body.command, body: body.body, retryable: [] }];
        return [deposit("#;
    let Some(mut bus) = Bus::nats("the turn of a message that came early") else {
        return;
    };
    let mut site = reading(&(bus.source("plain") + "retry_for_s = 1\n"));
    let deploy = Request::new("PUT", "/v1/modules/bank?accept_loss=true");
    let code = with_account(&MODULE.replace("return [deposit(", OTHER_COMMANDS));
    site.ok(&deploy
        .header("Content-Type", "text/javascript")
        .body(&*code));
    let command = |account: &str, name: &str, body: Value| {
        message(
            account,
            json!({"account": account, "command": name, "body": body}),
        )
    };
    let rest = |account: &str| {
        [
            command(
                account,
                "OpenAccount",
                json!({"owner": "o", "currency": "EUR"}),
            ),
            command(account, "Withdraw", json!({"amount_cents": 30})),
            plain(account, 7),
        ]
    };
    // The amounts of the account's events, of which the second is the withdrawal.
    let assert_order = |site: &Site, account: &str| {
        site.wait_for(&format!("/v1/views/accounts/{account}"), "/currency", "EUR");
        site.wait_deposits(account, [50, 30, 7]);
    };
    bus.send(["parked", "restarted", "direct"].map(|it| plain(it, 50)));
    site.wait_source(|it| it["parked"] == 3);
    bus.send(rest("parked"));
    assert_order(&site, "parked");

    // These arrive before the deposit is parked.
    bus.send([plain("waiting", 50)]);
    bus.send(rest("waiting"));
    assert_order(&site, "waiting");

    site.ok(&client::open("direct"));
    bus.send(rest("direct").into_iter().skip(1));
    assert_order(&site, "direct");

    site.store_progress();
    site.kill();
    bus.send(rest("restarted"));
    let site = site.serving();
    assert_order(&site, "restarted");
    assert_eq!(site.wait_caught_up()["parked"], 0);
}

#[test]
fn a_reused_id_is_parked_but_no_message_that_is_read_again_under_another_mapping() {
    let Some(mut bus) = Bus::nats("a reused id in a source") else {
        return;
    };
    let site = reading(&bus.source("plain"));
    let paid = |id: u8, cents: i64| message("a", json!({"id": id, "account": "a", "cents": cents}));
    bus.send([paid(1, 5), paid(1, 5), paid(1, 6), paid(2, 7)]);
    let reason = site.wait_parked(&["0-3"])[0]["reason"].to_string();
    assert!(reason.contains("event-conflict"), "{reason}");
    assert_problem(
        &site.send(&post("parked/0-3/retry")),
        409,
        "source-conflict",
    );
    site.act("parked/0-3/skip");
    site.wait_deposits("a", [5, 7]);

    site.deploy(&MODULE.replace("body.reference", "\"changed\""));
    site.act("pause");
    site.ok(&Request::post(
        "/v1/sources/bank/seek",
        r#"{"to": "start"}"#,
    ));
    bus.send([paid(1, 5), paid(3, 8)]);
    site.act("resume");
    site.wait_deposits("a", [5, 7, 8]);
    assert_eq!(site.wait_caught_up()["parked"], 0);
}
