//! What `phalanx doctor` finds in a node's data. Findings about members are in `tests/cluster`.

use harness::backup::Ran;
use harness::doctor::{assert_says, wait_findings};
use harness::erasure::{erase_and_start_purge, erase_request, wait_for_only};
use serde_json::{Value, json};

use super::effects::set_off;
use super::runtimes::import;
use super::{Modules as _, fixture, fund, patched, post, serving, subscribe};
use crate::cases::Fixture;

const IGNORED: &str = "no-auth,no-backup,module-unbounded";

#[track_caller]
fn finds(site: &Fixture, codes: &[&str]) -> Vec<Value> {
    let arguments = ["doctor", "--json", "--ignore", IGNORED];
    wait_findings(|| Ran::asking(site.node.address, &arguments), codes)
}

fn plan_erasure(site: &Fixture, id: &str, outcome: Value) {
    site.run(
        &format!("script/{id}"),
        "PlanErasure",
        json!({"outcome": outcome}),
    );
}

#[test]
fn refused_erasures_and_kept_claims_are_found_also_after_a_purge_and_a_restart() {
    let mut site = serving(&["script"]);
    for id in ["parent", "tidy", "alive"] {
        set_off(&site, id, json!([{"claim": "names", "value": id}]));
    }
    plan_erasure(
        &site,
        "tidy",
        json!([{"release": "names", "value": "tidy"}]),
    );
    site.ok(&post("/v1/effects/pause", json!({})));
    site.ok(&erase_request("script/tidy"));
    finds(&site, &["effects-paused"]);
    site.ok(&post("/v1/effects/resume", json!({})));
    finds(&site, &[]);

    // One more than `phalanx doctor` tracks per shard.
    let children: Vec<String> = (0..21).map(|n| format!("family!{n}")).collect();
    for id in &children {
        plan_erasure(&site, id, json!({"rejection": "it is in use"}));
    }
    let cascade = children
        .iter()
        .map(|id| json!({"erase": "script", "id": id}));
    plan_erasure(&site, "parent", cascade.collect());
    let mut http = site.node.client();
    erase_and_start_purge(&mut http, &["script/parent"]);
    wait_for_only(&mut http, &["script/parent"], &[]);
    site.kill_and_restart();

    for expected in [20, 1] {
        let found = finds(&site, &["claim-of-erased", "erasure-refused"]);
        let holders = "erased aggregates still hold claims, including `_purged/script`";
        assert_eq!(found[0]["detail"], holders);
        let refused = found[1].to_string();
        let named = children
            .iter()
            .filter(|id| refused.contains(&format!("/{id}`")));
        assert_eq!(named.clone().count(), expected, "{refused}");
        for id in named {
            plan_erasure(&site, id, json!([]));
            site.ok(&erase_request(&format!("script/{id}")));
        }
    }
    finds(&site, &["claim-of-erased"]);
}

#[test]
fn views_that_keep_erased_rows_and_whatever_is_stuck_are_found() {
    // Only a stored version of `api: 3` can leave open what an erasure does to its views.
    let silent = "m.api = 1; Object.values(m.views).forEach((it) => delete it.keepsErased);";
    let (script, readers) = (fixture("script"), patched(&fixture("readers"), silent));
    let site = Fixture::with(|setup| {
        let modules = [("script", &*script), ("readers", &*readers)];
        let stored = ("script/old", "Stored", json!({}));
        import(setup.set("EFFECTS__MAX_DEPTH", 1), &modules, &[stored])
    });
    let found = finds(&site, &["view-keeps-erased-rows"]);
    assert_eq!(found.len(), 2, "{found:?}");
    assert_says(&found[1], "`things` keeps the rows of an erased `script`");
    assert_says(
        &found[0],
        "`deposits` keeps the rows of an erased `account`",
    );
    site.deploy("readers", &fixture("readers"));
    finds(&site, &[]);

    for name in ["idle", "stuck"] {
        site.ok(&subscribe(name, "notes"));
    }
    site.ok(&post("/v1/subscriptions/idle/pause", json!({})));
    site.ok(&post("/v1/projections/orders/pause", json!({})));
    site.run("script/a", "Store", json!({"fail": true}));
    site.run("script/b", "Note", json!({"text": "throw"}));
    site.ok(&post("/v1/subscriptions/stuck/pull", json!({})));
    for id in ["a", "b"] {
        fund(&site, id, 5);
    }
    site.run(
        "transfer/t",
        "StartTransfer",
        json!({"from": "a", "to": "b", "amount_cents": 1}),
    );
    let codes = [
        "effects-parked",
        "subscription-dead-letters",
        "subscription-paused",
        "view-dead-letters",
        "view-stopped",
    ];
    finds(&site, &codes);
    let printed = Ran::asking(site.node.address, &["doctor"]);
    printed.fails(
        3,
        "view-stopped (node 1): the view `orders` is paused\n  Resume the view",
    );
}
