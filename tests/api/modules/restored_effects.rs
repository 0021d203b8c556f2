//! Effects from and to aggregates that were erased after the restore point.

use std::fs;

use harness::backup::{Ran, balance, file_url, point, restore, resume_effects};
use harness::contracts::with_account;
use harness::erasure::{erase_and_start_purge, erase_request, wait_for_only};
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::{client, temp_dir};
use serde_json::{Value, json};

use super::backup::phalanx;
use super::effects::with_replies;
use super::{Modules as _, each, fixture};

/// A temporary directory for a backup and its nodes.
struct BackupHome(tempfile::TempDir);

impl BackupHome {
    /// Also starts a node that serves `script`, with effects paused.
    fn start() -> (Self, Node) {
        let site = Self(temp_dir());
        let node = site.backed_up("original").start();
        node.deploy("script", &with_account(&fixture("script")));
        node.ok(&Request::new("POST", "/v1/effects/pause"));
        (site, node)
    }

    fn url(&self) -> String {
        file_url(&self.0.path().join("store"))
    }

    fn plain(&self, name: &str) -> NodeSetup {
        let home = self.0.path().join(name);
        fs::create_dir_all(&home).unwrap();
        let setup = NodeSetup::new(&home).set("CLUSTER__SHARDS", 2);
        setup.set("PROJECTIONS__ENABLED", false)
    }

    fn backed_up(&self, name: &str) -> NodeSetup {
        let setup = self.plain(name).set("BACKUP__URL", self.url());
        setup.set("BACKUP__INTERVAL_S", 3600)
    }

    fn restore(&self, setup: &NodeSetup, arguments: &[&str]) -> Ran {
        restore(setup, &self.url(), &[arguments, &["--json"]].concat())
    }
}

fn report(ran: &Ran) -> Value {
    serde_json::from_str::<Value>(&ran.out).unwrap()["erasures"].take()
}

fn note(id: &str, text: &str) -> Value {
    json!({"send": "script", "id": id, "command": "Note", "body": {"text": text}})
}

/// Resumes effects, and waits until only parked ones are left.
fn settle(node: &Node) {
    resume_effects(&mut node.client());
    node.wait_for("/v1/effects?state=pending", "/effects", json!([]));
}

fn resolve(node: &Node, id: &str, action: &str) {
    node.ok(&Request::new("POST", &format!("/v1/effects/{id}/{action}")));
}

#[test]
fn pending_effects_from_and_to_a_later_erased_aggregate_wait_for_an_operator() {
    let (site, node) = BackupHome::start();
    node.ok(&client::open("payer"));
    node.ok(&client::deposit("payer", 100));
    let withdraw = json!({"send": "account", "id": "payer", "command": "Withdraw", "body": {"amount_cents": 30}});
    node.run(
        "script/payment",
        "Run",
        json!({"effects": [with_replies(withdraw)]}),
    );
    let effects = [
        with_replies(note("payment", "hello")),
        note("other", "hello"),
    ];
    node.run("script/shop", "Run", json!({"effects": effects}));
    point(&mut node.client(), "pending");
    settle(&node);
    point(&mut node.client(), "paid");
    node.ok(&erase_request("script/payment"));
    point(&mut node.client(), "erased");

    let setup = site.plain("b").set("CLUSTER__SHARDS", 3);
    let ran = site.restore(&setup, &["--point", "pending", "--shards", "3"]);
    let restored = setup.start();
    let mut http = restored.client();
    settle(&restored);
    assert_eq!(balance(&mut http, "payer"), 100);
    assert_eq!(restored.state("script/shop")["notes"], json!([]));
    assert_eq!(restored.state("script/other")["notes"], json!(["hello"]));
    ran.fails(3, "script:payment:1:0 (Withdraw to account/payer)");
    let held = ["script:payment:1:0", "script:shop:1:0"];
    assert_eq!(each(&report(&ran)["held_effects"], "id"), json!(held));
    for id in held {
        resolve(&restored, id, "reject");
    }
    assert_eq!(
        restored.state("script/shop")["notes"],
        json!(["rejected:aggregate-erased"])
    );
    erase_and_start_purge(&mut http, &[]);
    wait_for_only(&mut http, &["script/payment"], &[]);
    assert_eq!(balance(&mut http, "payer"), 100);

    let paid = site.restore(&site.plain("c"), &["--point", "paid"]);
    assert_eq!(report(&paid)["held_effects"], json!([]));
    site.restore(&site.plain("d"), &["--point", "pending", "--undo-erasures"])
        .ok();
    erase_and_start_purge(&mut node.client(), &[]);
    wait_for_only(&mut node.client(), &["script/payment"], &[]);
    let purged = site.restore(&site.plain("e"), &["--point", "pending"]);
    purged.fails(3, "bodies are purged: script:payment:1:0");
}

#[test]
fn the_pending_cascade_of_a_later_erasure_runs() {
    let (site, node) = BackupHome::start();
    let erase = |id: &str| json!({"erase": "script", "id": id});
    for (id, outcome) in [
        (
            "person",
            json!([erase("gone"), erase("bill"), note("shop", "forget")]),
        ),
        ("bill", json!([erase("line")])),
        ("line", json!([])),
        ("gone", json!([])),
    ] {
        node.run(
            &format!("script/{id}"),
            "PlanErasure",
            json!({"outcome": outcome}),
        );
    }
    node.ok(&erase_request("script/gone"));
    point(&mut node.client(), "before");
    node.ok(&erase_request("script/person"));
    point(&mut node.client(), "erased");
    drop(node);

    let setup = site.backed_up("b").set("CLUSTER__SHARDS", 3);
    let ran = site.restore(&setup, &["--point", "before", "--shards", "3"]);
    let mut node = setup.start();
    settle(&node);
    for id in ["person", "bill", "line"] {
        let events = format!("/v1/aggregates/script/{id}/events");
        node.wait_for(&events, "/code", json!("aggregate-erased"));
    }
    assert_eq!(report(&ran)["cascades"], json!(["script/bill"]));
    ran.fails(3, "script:person:2:1 (Note to script/shop)");
    resolve(&node, "script:person:2:1", "retry");
    node.wait_for(
        "/v1/aggregates/script/shop",
        "/state/notes",
        json!(["forget"]),
    );
    point(&mut node.client(), "cascaded");
    node.stop();
    phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();

    // `--undo-erasures` cannot undo a tombstone that an earlier restore added.
    let arguments = ["--point", "cascaded", "--undo-erasures", "--shards", "2"];
    assert_eq!(
        report(&site.restore(&site.plain("c"), &arguments))["erased"],
        1
    );

    let shard = client::shard_of("script", "person", 2);
    let folder = site
        .0
        .path()
        .join(format!("store/timeline-0/shard-{shard}"));
    let files = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let segments = files.filter(|it| it.extension().is_some_and(|it| it == "segment"));
    fs::write(segments.max().unwrap(), "damaged").unwrap();
    let damaged = site.restore(&site.plain("d"), &["--point", "before"]);
    damaged.fails(3, "remaining dependents of these aggregates: script/person");
}
