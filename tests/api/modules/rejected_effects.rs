//! Effects that are rejected, and have no `rejected` reply.

use harness::backup::{Ran, file_url, point, restore, resume_effects};
use harness::contracts::with_account;
use harness::erasure::{erase_and_start_purge, erase_request, places, wait_for_only};
use harness::http::Request;
use harness::node::{Node, NodeSetup, binary};
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::effects::{set_off, with_replies};
use super::{Modules as _, SOON, assert_refused, each, fixture, fund, serving};

const LIST: &str = "/v1/effects?state=rejected";

fn withdrawal(cents: i64) -> Value {
    json!({"send": "account", "id": "a", "command": "Withdraw", "body": {"amount_cents": cents}})
}

fn refused(text: &str) -> Value {
    json!({"send": "script", "id": "other", "command": "Refuse", "body": {"text": text}})
}

fn action(path: &str) -> Request {
    Request::new("POST", &format!("/v1/effects/{path}"))
}

fn cli(node: &Node, arguments: &[&str]) -> Ran {
    let mut command = std::process::Command::new(binary());
    let url = format!("http://{}", node.address);
    command.arg("effects").args(arguments).args(["--url", &url]);
    Ran::of(command)
}

fn is_reported(node: &Node) -> bool {
    let report = node.get("/v1/doctor?health_only=true");
    let mut reasons = report["reasons"].as_array().unwrap().iter();
    let is_named = reasons.any(|it| it["code"] == "effects-rejected");
    is_named && report["verdict"] != "healthy"
}

#[test]
fn a_rejection_without_a_reply_is_listed_until_a_resend_succeeds() {
    let mut site = serving(&[]);
    site.deploy("script", &with_account(&fixture("script")));
    fund(&site, "a", 10);
    let mut too_much = withdrawal(50);
    too_much["done"] = json!({"command": "Reply", "body": {"text": "paid"}});
    let reply = set_off(&site, "s", json!([too_much, withdrawal(1)]));
    assert_eq!(
        reply["outcome"]["rejections"],
        json!(["insufficient-funds"])
    );
    assert_eq!(site.state("account/a")["balance_cents"], 9);
    assert!(is_reported(&site.node));

    site.kill_and_restart();
    let page = site.get(LIST);
    let totals = json!({"commands": 0, "timers": 0, "parked": 0, "rejected": 1});
    assert_eq!(page["totals"], totals);
    let entry = &page["effects"][0];
    assert_eq!(
        ["id", "state", "target", "command", "rejection"].map(|it| entry[it].clone()),
        [
            "script:s:1:0",
            "rejected",
            "account/a",
            "Withdraw",
            "insufficient-funds"
        ]
    );
    assert_eq!(entry["body"], json!({"amount_cents": 50}));
    wait::until("the gauge shows it", SOON, || {
        let metrics = site.send(&Request::get("/metrics"));
        let is_one = |it: &str| it.starts_with("phalanx_effects_rejected{") && it.ends_with(" 1");
        metrics.text().lines().any(is_one).then_some(())
    });
    assert!(
        cli(&site.node, &["rejected"])
            .ok()
            .contains("insufficient-funds")
    );

    let resend = ["resend", "script:s:1:0"];
    cli(&site.node, &resend).fails(1, "rejected again, as insufficient-funds");
    site.run("account/a", "Deposit", json!({"amount_cents": 100}));
    site.ok(&action("pause"));
    cli(&site.node, &resend).fails(1, "paused");
    site.ok(&action("resume"));
    assert_eq!(cli(&site.node, &resend).ok(), "the effect was accepted\n");
    cli(&site.node, &resend).fails(1, "no such effect");
    assert_eq!(site.state("account/a")["balance_cents"], 59);
    assert_eq!(site.state("script/s")["notes"], json!(["paid"]));
    assert_eq!(site.get(LIST)["totals"]["rejected"], 0);
    assert!(!is_reported(&site.node));
}

#[test]
fn a_rejection_that_is_normal_or_answered_is_not_listed() {
    let site = serving(&["script"]);
    site.run("script/gone", "Note", json!({"text": "x"}));
    site.ok(&erase_request("script/gone"));
    let mut ignored = refused("x");
    ignored["rejected"] = json!("ignore");
    let effects = json!([
        ignored,
        with_replies(refused("x")),
        {"send": "script", "id": "gone", "command": "Note", "body": {"text": "x"}, "rejected": "ignore"},
        {"erase": "script", "id": "gone"},
        {"erase": "script", "id": "nobody"},
        {"timer": "t", "at": 0, "command": "Refuse"},
        refused("listed"),
    ]);
    set_off(&site, "s", effects);
    site.wait_for("/v1/effects", "/totals/timers", json!(0));
    assert_eq!(
        each(&site.get(LIST)["effects"], "id"),
        json!(["script:s:1:6"])
    );
    assert_eq!(site.state("script/s")["notes"], json!(["rejected:refused"]));
    assert_eq!(
        site.get("/v1/aggregates/script/s/saga")["status"],
        "rejected"
    );
}

#[test]
fn an_effect_for_an_erased_aggregate_is_listed_and_delays_no_purge() {
    let site = serving(&["script"]);
    site.run("script/gone", "Note", json!({"text": "x"}));
    site.ok(&erase_request("script/gone"));
    let note = json!({"send": "script", "id": "gone", "command": "Note", "body": {"text": "x"}});
    let mut awaited = note.clone();
    awaited["done"] = json!({"command": "Reply", "body": {"text": "paid"}});
    set_off(&site, "s", json!([awaited, note]));
    // The same effect is normal as part of an erasure.
    site.run("script/parent", "PlanErasure", json!({"outcome": [note]}));
    site.ok(&erase_request("script/parent"));
    site.wait_for("/v1/effects", "/totals/commands", json!(0));
    let mut http = site.node.client();
    erase_and_start_purge(&mut http, &[]);
    wait_for_only(&mut http, &["script/gone", "script/parent"], &[]);
    assert_eq!(
        each(&site.get(LIST)["effects"], "rejection"),
        json!(["aggregate-erased", "aggregate-erased"])
    );
    assert!(is_reported(&site.node));
}

#[test]
fn an_export_counts_the_list_among_the_omitted_commands() {
    let site = serving(&["script"]);
    set_off(&site, "s", json!([refused("x")]));
    let mut command = std::process::Command::new(binary());
    command.args(["export", "--url", &format!("http://{}", site.node.address)]);
    let ran = Ran::of(command);
    assert!(ran.err.contains("1 pending or rejected"), "{ran:?}");
}

#[test]
fn the_list_is_paged_and_acknowledged_across_shards() {
    let site = serving(&["script"]);
    for id in ["a", "b", "c", "d"] {
        set_off(&site, id, json!(vec![refused("x"); 3]));
    }
    let (mut ids, mut target) = (Vec::new(), format!("{LIST}&limit=5"));
    loop {
        let page = site.get(&target);
        ids.extend(
            page["effects"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["id"].to_string()),
        );
        match page["next_cursor"].as_str() {
            Some(cursor) => target = format!("{LIST}&limit=5&cursor={cursor}"),
            None => break,
        }
    }
    ids.sort();
    assert!(ids.len() == 12 && ids.is_sorted_by(|a, b| a < b), "{ids:?}");
    cli(&site.node, &["acknowledge", "script:b:1:1"]).ok();
    let again = site.answer(&action("script:b:1:1/acknowledge"));
    assert_refused(&again, 404, "effect-not-found", "rejected");
    let all = cli(&site.node, &["acknowledge", "--all"]).ok();
    assert_eq!(all, "11 rejected effects are acknowledged\n");
    assert_eq!(site.get(LIST)["effects"], json!([]));
    assert!(!is_reported(&site.node));
}

#[test]
fn an_entry_outlasts_a_purge_and_a_restore_without_its_data() {
    const SECRET: &str = "Ada-Lovelace-1815";
    let (home, other) = (temp_dir(), temp_dir());
    let url = file_url(&home.path().join("store"));
    let node = NodeSetup::new(home.path()).set("BACKUP__URL", &url).start();
    node.deploy("script", &fixture("script"));
    for (id, text) in [("gone", SECRET), ("kept", "x")] {
        let effects = json!({"effects": [refused(text)]});
        node.run(&format!("script/{id}"), "Run?wait=9s", effects);
    }
    // The target's receipt quotes the body too.
    for id in ["script/gone", "script/other"] {
        node.ok(&erase_request(id));
    }
    let erased = node.get(LIST);
    assert!(erased["totals"]["rejected"] == 2 && !erased.to_string().contains(SECRET));
    assert!(!places(home.path(), SECRET).is_empty());
    let mut http = node.client();
    erase_and_start_purge(&mut http, &[]);
    wait_for_only(&mut http, &["script/gone", "script/other"], &[]);
    assert_eq!(places(home.path(), SECRET), [""; 0]);
    point(&mut http, "purged");

    let setup = NodeSetup::new(other.path()).set("CLUSTER__SHARDS", 3);
    restore(&setup, &url, &["--point", "purged", "--shards", "3"]).ok();
    let restored = setup.start();
    resume_effects(&mut restored.client());
    for node in [&node, &restored] {
        let mut listed = node.get(LIST)["effects"].as_array().unwrap().clone();
        listed.sort_by_key(|it| it["id"].to_string());
        let listed = Value::from(listed);
        assert_eq!(each(&listed, "rejection"), json!(["refused", "refused"]));
        assert_eq!(each(&listed, "command"), json!(["", "Refuse"]));
        let resent = node.answer(&action("script:gone:1:0/resend"));
        assert_refused(&resent, 409, "effect-not-resendable", "purged");
        node.ok(&action("script:gone:1:0/acknowledge"));
        assert_eq!(node.get(LIST)["totals"]["rejected"], 1);
    }
}
