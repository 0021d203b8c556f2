//! A named transaction needs one permission; a list needs one per item.

use harness::client::{self, deposit};
use harness::http::Request;
use serde_json::{Value, json};

use super::super::{Secured, block, by};
use super::{example, start, with_root};
use crate::cases::assert_problem;
use crate::transactions::{batch, batched_move, column, condition, item, list, move_money};

/// Opens accounts with 100 cents each.
fn open_accounts(secured: &Secured, ids: &[&str]) {
    for id in ids {
        secured.open(id, "ada");
        let first = by("root", deposit(id, 100).key("first"));
        client::store(&mut secured.node.client(), &first);
    }
}

fn count_events(secured: &Secured, id: &str) -> usize {
    let events = secured.get("root", &format!("/v1/aggregates/account/{id}/events"));
    events.json().as_array().unwrap().len()
}

fn member(principal: &str, role: &str, tenant: &str) -> String {
    let token = block(principal, role);
    format!("{token}claims = {{ tenant = \"{tenant}\" }}\n")
}

#[test]
fn a_named_transaction_needs_its_permission_and_no_other() {
    let tokens = [block("bank!ada", "customer"), block("till", "teller")];
    let secured = start(&format!("{}{}", example("Roles"), tokens.concat()));
    open_accounts(&secured, &["bank!ada", "bank!bob"]);
    let pay = move_money("", "bank!ada", "bank!bob", 1).key("k");
    assert_eq!(secured.send("bank!ada", pay.clone()).status, 200);
    let events = secured.get("root", "/v1/aggregates/account/bank!bob/events");
    assert_eq!(events.json()[2]["authid"], "bank!ada");
    assert_problem(
        &secured.send("root", pay.clone()),
        422,
        "idempotency-key-reused",
    );
    let refused = secured.send("till", pay);
    assert_problem(&refused, 403, "forbidden");
    assert_eq!(refused.json()["permission"], "transaction:MoveMoney");

    for query in ["", "?dry_run=true"] {
        let refused = secured.send("bank!ada", move_money(query, "bank!bob", "bank!ada", 1));
        assert_problem(&refused, 403, "forbidden");
        assert!(refused.text().contains("`from`"), "{}", refused.text());
    }
    for (from, status) in [
        (r#""\u0066rom":"bank!b\u006fb""#, 403),
        (r#""from":"bank!ada","from":"bank!bob""#, 400),
    ] {
        let body = format!(r#"{{{from},"to":"bank!ada","amount_cents":1}}"#);
        let answer = secured.send(
            "bank!ada",
            Request::post("/v1/transactions/%4DoveMoney", body),
        );
        assert_eq!(answer.status, status, "{}", answer.text());
    }
    // Permission for the transaction does not cover its individual commands.
    let half = list("", &[item("bank!bob", "Deposit", 1)]);
    assert_problem(&secured.send("bank!ada", half), 403, "forbidden");
    assert_eq!(count_events(&secured, "bank!bob"), 3);
}

#[test]
fn each_transaction_of_a_batch_needs_its_permission_and_counts_against_the_limit() {
    let roles = "[roles.payer]\nallow = [\"transaction:MoveMoney?from={subject}\"]\n\
        [roles.slow]\nallow = [\"transaction:MoveMoney\"]\nrate_limit_per_second = 1\n";
    let tokens = [
        block("bank!ada", "payer"),
        block("slow-1", "slow"),
        block("slow-2", "slow"),
    ];
    let secured = start(&format!("{roles}{}", tokens.concat()));
    open_accounts(&secured, &["bank!ada", "bank!bob", "bank!cy", "bank!di"]);
    let items = [
        batched_move("bank!cy", "bank!di", 1),
        json!({"name": "Other"}),
        batched_move("bank!ada", "bank!bob", 1),
        batched_move("bank!ada", "bank!di", 1),
    ];
    let answer = secured.send("bank!ada", batch(&items));
    assert_eq!(column(&answer, "/status"), json!([403, 403, 200, 424]));
    assert_eq!(column(&answer, "/body/permission")[1], "transaction:Other");
    assert_eq!(count_events(&secured, "bank!di"), 2);
    let events = secured.get("root", "/v1/aggregates/account/bank!bob/events");
    assert_eq!(events.json()[2]["authid"], "bank!ada");
    let commands = json!({"commands": [item("bank!ada", "Deposit", 1)]});
    let commands = Request::post("/v1/commands", commands.to_string());
    assert_problem(&secured.send("bank!ada", commands), 403, "forbidden");

    // Items that would be skipped count too, because their participants are looked up.
    for (caller, partitions) in [("slow-1", 200), ("slow-2", 1)] {
        let many: Vec<Value> = (0..200)
            .map(|n| n % partitions)
            .map(|n| batched_move(&format!("p{n}!a"), &format!("p{n}!b"), 1))
            .collect();
        let statuses = column(&secured.send_once(caller, batch(&many)), "/status");
        let limited = statuses.as_array().unwrap().iter().filter(|it| **it == 429);
        assert!(limited.count() > 150, "{statuses}");
    }
}

#[test]
fn conditions_confine_a_named_transaction_to_a_partition_on_one_shard() {
    confines_to_a_partition("CLUSTER__SHARDS", "1");
}

#[test]
fn conditions_confine_a_named_transaction_to_a_partition_in_a_boundary() {
    confines_to_a_partition("CLUSTER__BOUNDARIES__BANK", "account");
}

fn confines_to_a_partition(setting: &str, value: &str) {
    let role = "[roles.payer]\nallow = [\"transaction:MoveMoney?from={subject}\"]\n";
    let tokens = [block("bank!ada", "payer"), block("cy", "payer")];
    let policy = with_root(&format!("{role}{}", tokens.concat()));
    let secured = Secured::with_policy(&policy, |setup| setup.set(setting, value));
    open_accounts(&secured, &["bank!ada", "bank!bob", "acme!a", "cy", "di"]);
    for (from, to) in [("bank!ada", "acme!a"), ("bank!ada", "di"), ("cy", "acme!a")] {
        let before = count_events(&secured, to);
        for query in ["", "?dry_run=true"] {
            let refused = secured.send(from, move_money(query, from, to, 1));
            assert_problem(&refused, 403, "forbidden");
            assert!(refused.text().contains("partition"), "{}", refused.text());
        }
        assert_eq!(count_events(&secured, to), before);
        assert_eq!(
            secured.send("root", move_money("", from, to, 1)).status,
            200
        );
    }
    for (from, to) in [("bank!ada", "bank!bob"), ("cy", "di")] {
        assert_eq!(secured.send(from, move_money("", from, to, 1)).status, 200);
    }
}

#[test]
fn a_named_transaction_shows_event_data_only_to_readers() {
    let token = block("bank!ada", "customer");
    let secured = start(&format!("{}{token}", example("Roles")));
    open_accounts(&secured, &["bank!ada", "bank!bob"]);
    let pay = |query: &str| {
        move_money(query, "bank!ada", "bank!bob", 1).header("Prefer", "return=representation")
    };
    for (request, replay) in [
        (pay("?dry_run=true"), None),
        (pay("").key("k"), None),
        (pay("").key("k"), Some("true")),
    ] {
        let reply = secured.send("bank!ada", request);
        assert_eq!(reply.status, 200, "{}", reply.text());
        assert_eq!(reply.header("Idempotent-Replay"), replay);
        assert_eq!(reply.header("Preference-Applied"), None);
        let body = reply.json();
        assert_eq!(body["results"][0]["events"][0]["data"]["amount_cents"], 1);
        let bare = json!([{"type": "MoneyDeposited", "sequence_number": 3}]);
        assert_eq!(body["results"][1]["events"], bare);
    }
    let whole = secured.send("root", pay(""));
    assert_eq!(
        whole.header("Preference-Applied"),
        Some("return=representation")
    );
    assert_eq!(
        whole.json()["results"][1]["events"][0]["data"]["amount_cents"],
        1
    );

    let rejected = secured.send("bank!ada", move_money("", "bank!ada", "bank!bob", 999));
    assert_problem(&rejected, 422, "command-rejected");
    assert_eq!(rejected.json()["aggregate_type"], "account");
    assert_eq!(rejected.json()["aggregate_id"], "bank!ada");
}

#[test]
fn each_item_of_a_list_needs_its_permission() {
    let roles = r#"
[roles.clerk]
allow = ["command:account/acme!*/Deposit", "command:account/acme!*/Withdraw?amount_cents=1", "read:account/acme!a"]
[roles.reader]
allow = ["read:account/*"]
"#;
    let tokens = [block("clerk", "clerk"), block("reader", "reader")];
    let secured = start(&format!("{roles}{}", tokens.concat()));
    open_accounts(&secured, &["acme!a", "acme!b"]);
    let after_deposit = |second: Value| list("", &[item("acme!a", "Deposit", 1), second]);
    for (second, permission) in [
        (
            item("acme!b", "ReceivePremium", 1),
            "command:account/acme!b/ReceivePremium",
        ),
        (
            item("acme!b", "Withdraw", 2),
            "command:account/acme!b/Withdraw",
        ),
        (
            item("globex!b", "Deposit", 1),
            "command:account/globex!b/Deposit",
        ),
        (condition("acme!b", 2), "read:account/acme!b"),
    ] {
        let refused = secured.send("clerk", after_deposit(second));
        assert_problem(&refused, 403, "forbidden");
        assert_eq!(refused.json()["permission"], permission);
        assert_eq!(refused.json()["index"], 1);
    }
    let twice = json!({"commands": [item("acme!a", "Deposit", 1), item("acme!b", "Withdraw", 7)]});
    let twice = twice.to_string().replace(":7", r#":1,"amount_cents":7"#);
    let refused = secured.send("clerk", Request::post("/v1/transactions", twice));
    assert_problem(&refused, 400, "malformed-body");
    let pointer = refused.json()["pointer"].to_string();
    assert!(pointer.starts_with("\"/commands/1/body"), "{pointer}");
    assert_eq!(count_events(&secured, "acme!a"), 2);

    // A command's `if_match` needs no `read:` permission, just as outside a transaction.
    let mut guarded = item("acme!b", "Withdraw", 1);
    guarded["if_match"] = json!(2);
    let allowed = list("", &[condition("acme!a", 2), guarded]);
    assert_eq!(secured.send("clerk", allowed).status, 200);
    let check = list("", &[condition("acme!a", 2), condition("acme!b", 3)]);
    assert_eq!(secured.send("reader", check).status, 200);
}

#[test]
fn a_claim_with_the_separator_reaches_no_other_tenant() {
    let overlap = "allow_overlaps = [['{claim:tenant}!*', '{claim:tenant}:*']]\n";
    let former = "[roles.former]\nallow = [\"history:account/{claim:tenant}:*\"]\n";
    let tokens = [
        member("ada", "tenant", "acme"),
        member("eve", "tenant", "acme!eu"),
        member("mallory", "former", "acme!eu"),
    ];
    let secured = start(&format!(
        "{overlap}{}{former}{}",
        example("One role for all tenants"),
        tokens.concat()
    ));
    let (from, to) = ("acme!eu:1", "acme!eu:2");
    open_accounts(&secured, &[from, to]);
    let history = Request::get(&format!("/v1/aggregates/account/{from}/events"));
    let pay = move_money("", from, to, 1);
    for request in [history.clone(), pay, list("", &[item(from, "Withdraw", 1)])] {
        assert_problem(&secured.send("eve", request.clone()), 403, "forbidden");
        assert_eq!(secured.send("ada", request).status, 200);
    }
    let refused = secured.send("mallory", history);
    assert_problem(&refused, 403, "forbidden");
    assert!(
        refused.text().contains("contains `!`"),
        "{}",
        refused.text()
    );
}

#[test]
fn every_item_counts_against_the_rate_limit() {
    let role = "[roles.slow]\nallow = [\"command:account/*/*\"]\nrate_limit_per_second = 1\n";
    let secured = start(&format!("{role}{}", block("slow", "slow")));
    open_accounts(&secured, &["acme!a"]);
    let hundred = list("", &vec![item("acme!a", "Deposit", 1); 100]);
    assert_eq!(secured.send_once("slow", hundred).status, 200);
    let refused = secured.send_once("slow", deposit("acme!a", 1));
    assert_problem(&refused, 429, "rate-limited");
    let seconds: u64 = refused.header("Retry-After").unwrap().parse().unwrap();
    assert!((2..=100).contains(&seconds), "{seconds}");
}
