//! `phalanx cluster plan` finds the boundaries that stored and pending transactions need.

use harness::backup::{Ran, file_url, point, restore};
use harness::erasure::{erase_and_start_purge, wait_for_only};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::temp_dir;
use serde_json::{Value, json};

use super::{Modules, assert_refused, fund, item, scripts, transaction};
use crate::cases::Fixture;

fn with_scripts(change: impl FnOnce(NodeSetup) -> NodeSetup) -> Fixture {
    let site = Fixture::with(change);
    site.deploy(
        "script",
        &site.importing(&scripts(), "rust", &["MoveMoney"]),
    );
    site
}

fn plan(site: &Fixture, shards: &str) -> Value {
    let arguments = ["cluster", "plan", "--json", "--shards", shards];
    serde_json::from_str(&Ran::asking(site.node.address, &arguments).ok()).unwrap()
}

fn note(id: &str) -> Value {
    item(&format!("script/{id}"), "Note", json!({"text": "x"}))
}

#[test]
fn the_printed_section_keeps_partitioned_and_purged_transactions_whole() {
    let (store, directory) = (temp_dir(), temp_dir());
    let url = file_url(store.path());
    let site = with_scripts(|it| {
        it.set("CLUSTER__SHARDS", 1)
            .set("BACKUP__URL", &url)
            .set("BACKUP__INTERVAL_S", 1)
    });
    fund(&site, "p!a", 10);
    let deposit = item("account/p!a", "Deposit", json!({"amount_cents": 1}));
    site.ok(&transaction(&[note("p!1"), deposit]));
    assert_eq!(plan(&site, "4")["boundaries"], json!({}));

    site.ok(&transaction(&[note("a"), note("b")]));
    let (mut http, erased) = (site.node.client(), ["script/a", "script/b"]);
    erase_and_start_purge(&mut http, &erased);
    wait_for_only(&mut http, &erased, &[]);
    assert_eq!(plan(&site, "1")["boundaries"], json!({}));
    let text = Ran::asking(site.node.address, &["cluster", "plan", "--shards", "4"]).ok();
    let line = r#"account = ["account", "script"]  # 100 % of recent events"#;
    assert!(
        text.contains(line) && text.contains("most of the load"),
        "{text}"
    );

    let deployed = text
        .split_once("# Check these deployed transactions: ")
        .unwrap()
        .1;
    assert!(deployed.contains("MoveMoney"), "{text}");

    point(&mut http, "end");
    let section = text.strip_prefix("[cluster]\nshards = 4\n").unwrap();
    let setup = NodeSetup::new(directory.path()).with_config(section);
    let restored = restore(&setup, &url, &["--shards", "4"]);
    assert!(!restored.err.contains("were split"), "{restored:?}");
    restored.ok();
}

#[test]
fn pending_effects_count_and_so_does_the_owner_of_a_timer() {
    let site = with_scripts(|it| it.set("CLUSTER__SHARDS", 1));
    site.ok(&Request::new("POST", "/v1/effects/pause"));
    let pay = |to: &str| json!({"transaction": "MoveMoney", "body": {"from": "p!a", "to": to, "amount_cents": 1}});
    let send = |effect: Value| site.run("script/s", "Run", json!({"effects": [effect]}));
    // More effects than a leader scans in one step.
    for _ in 0..20 {
        send(pay("p!b"));
    }
    send(pay("q!b"));
    let found = plan(&site, "4");
    assert_eq!(found["boundaries"], json!({"account": ["account"]}));
    assert_eq!(found["transactions"], 21);
    assert_eq!(found["warnings"], json!([]));

    let mut timer = pay("p!b");
    timer["timer"] = json!("later");
    timer["at"] = json!(3_600_000);
    send(timer);
    assert_eq!(
        plan(&site, "4")["boundaries"],
        json!({"account": ["account", "script"]})
    );
}

#[test]
fn every_shard_is_read_to_its_end_and_present_boundaries_keep_their_names() {
    let section = "\n[cluster.boundaries]\nbank = ['account']\nnotes = ['script']\n";
    let site = with_scripts(|it| it.set("CLUSTER__SHARDS", 2).with_config(section));
    let deposits = ["a", "b"].map(|id| {
        fund(&site, id, 10);
        item(
            &format!("account/{id}"),
            "Deposit",
            json!({"amount_cents": 1}),
        )
    });
    site.ok(&transaction(&deposits));
    // More data than a leader scans in one step.
    for _ in 0..40 {
        site.run("script/s", "Store", json!({"text": "x".repeat(30_000)}));
    }
    site.ok(&transaction(&[note("a"), note("b")]));

    let found = plan(&site, "4");
    assert_eq!(
        found["boundaries"],
        json!({"bank": ["account"], "notes": ["script"]})
    );
    assert_eq!(found["events"], 48);
    assert_eq!(found["shares"], json!({"bank": 0.125, "notes": 0.875}));
    assert!(!found.to_string().contains("restore --shards"), "{found}");
    assert!(plan(&site, "3").to_string().contains("restore --shards 3"));

    let refused = site.answer(&Request::get("/v1/cluster/survey?cursor=x"));
    assert_refused(&refused, 400, "invalid-query", "next_cursor");
}
