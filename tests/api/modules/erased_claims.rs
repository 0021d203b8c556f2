//! `phalanx claims release --erased`.

use harness::backup::{Ran, file_url, point, restore};
use harness::doctor::{assert_says, wait_findings};
use harness::erasure::{
    MARKER, claim_hash, erase_and_start_purge, erase_request, places, places_with_both,
    wait_for_only,
};
use harness::node::{Node, NodeSetup};
use harness::temp_dir;
use serde_json::{Value, json};

use super::effects::set_off;
use super::{Modules as _, fixture, post, serving, two_shards};
use crate::cases::{Fixture, assert_problem};

const ROUTE: &str = "/v1/erasures/release-claims";

fn release(site: &Fixture, more: &[&str]) -> Ran {
    // Retry a dry run until the node's storage format supports the route.
    site.ok(&post(&format!("{ROUTE}?dry_run=true"), json!({})));
    let arguments = [&["claims", "release", "--erased"], more].concat();
    Ran::asking(site.node.address, &arguments)
}

/// Whether a new aggregate can claim `value`.
fn takes(node: &Node, id: &str, value: &str) -> bool {
    let aggregate = format!("script/{id}");
    let [done, rejected] =
        ["got", "lost"].map(|text| json!({"command": "Reply", "body": {"text": text}}));
    let claim = json!({"claim": "names", "value": value, "done": done, "rejected": rejected});
    node.run(&aggregate, "Run", json!({"effects": [claim]}));
    node.wait_for(
        &format!("/v1/aggregates/{aggregate}"),
        "/sequence_number",
        json!(2),
    );
    node.state(&aggregate)["notes"] == json!(["got"])
}

#[track_caller]
fn finds(site: &Fixture, codes: &[&str]) -> Vec<Value> {
    let arguments = ["doctor", "--json", "--ignore=no-auth,no-backup"];
    wait_findings(|| Ran::asking(site.node.address, &arguments), codes)
}

#[test]
fn all_claims_of_erased_holders_are_released_and_no_others() {
    let site = serving(&["script"]);
    // More holders than `phalanx doctor` lists, and more than a page of claims per shard.
    for holder in 0..24 {
        let claims = (0..25).map(|n| json!({"claim": "names", "value": format!("{holder}-{n}")}));
        set_off(&site, &format!("h{holder}"), claims.collect());
        site.ok(&erase_request(&format!("script/h{holder}")));
    }
    assert!(takes(&site.node, "alive", "kept"));
    finds(&site, &["claim-of-erased"]);

    Ran::asking(site.node.address, &["claims", "release"]).fails(2, "--erased");
    let in_body = post(ROUTE, json!({"dry_run": true}));
    assert_problem(&site.answer(&in_body), 400, "malformed-body");
    for query in ["dryrun=true", "cursor=2", "cursor=0."] {
        let request = post(&format!("{ROUTE}?{query}"), json!({}));
        assert_problem(&site.answer(&request), 400, "invalid-query");
    }
    let listed = release(&site, &["--dry-run"]).ok();
    assert!(
        listed.starts_with("would release 600 claims\n  script/h0: 25 claims\n"),
        "{listed}"
    );
    assert!(!takes(&site.node, "early", "0-0"));

    assert_eq!(
        release(&site, &[]).ok(),
        listed.replace("would release", "released")
    );
    finds(&site, &[]);
    assert!(takes(&site.node, "heir", "0-0"));
    assert_eq!(release(&site, &[]).ok(), "released 0 claims\n");
    assert!(!takes(&site.node, "late", "0-0"));
    assert!(!takes(&site.node, "rival", "kept"));

    site.ok(&erase_request("script/heir"));
    finds(&site, &["claim-of-erased"]);
    release(&site, &[]).ok();
    assert!(takes(&site.node, "next", "0-0"));
}

#[test]
fn a_holder_with_pending_effects_keeps_its_claims_and_the_exit_code_says_so() {
    let site = serving(&["script"]);
    for id in ["busy", "idle"] {
        set_off(&site, id, json!([{"claim": "names", "value": id}]));
    }
    let farewell =
        json!({"send": "script", "id": "other", "command": "Note", "body": {"text": "bye"}});
    site.run("script/busy", "PlanErasure", json!({"outcome": [farewell]}));
    site.ok(&erase_request("script/idle"));
    finds(&site, &["claim-of-erased"]);
    site.ok(&post("/v1/effects/pause", json!({})));
    site.ok(&erase_request("script/busy"));

    let ran = release(&site, &["--json"]);
    assert_eq!(ran.code, Some(3), "{ran:?}");
    let expected = json!({"released": {"script/idle": 1}, "blocked": {"script/busy": 1}});
    assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap(), expected);
    release(&site, &[]).fails(3, "script/busy: 1 claim");

    site.ok(&post("/v1/effects/resume", json!({})));
    finds(&site, &["claim-of-erased"]);
    release(&site, &[]).ok();
    assert!(takes(&site.node, "heir", "busy"));
}

#[test]
fn a_release_before_or_after_the_purge_leaves_no_value_in_any_file() {
    let site = serving(&["script"]);
    let [first, second] = ["a", "b"].map(|id| format!("{MARKER} {id}"));
    assert!(takes(&site.node, "a", &first) && takes(&site.node, "b", &second));
    assert!(!places(&site.setup.data_dir, MARKER).is_empty());
    site.ok(&erase_request("script/a"));
    finds(&site, &["claim-of-erased"]);
    assert!(release(&site, &[]).ok().contains("script/a"));

    let mut http = site.node.client();
    erase_and_start_purge(&mut http, &["script/b"]);
    wait_for_only(&mut http, &["script/a", "script/b"], &[]);
    assert!(release(&site, &[]).ok().contains("_purged/script"));
    let left = places(&site.setup.data_dir, MARKER);
    assert!(left.is_empty(), "{left:?}");
    assert!(takes(&site.node, "c", &first) && takes(&site.node, "d", &second));
}

#[test]
fn an_unreleased_claim_loses_its_holders_id_and_goes_with_the_purge_after_its_release() {
    let mut site = serving(&["script"]);
    let (data, hash) = (site.setup.data_dir.clone(), claim_hash("names", "name"));
    let purge = |site: &Fixture, aggregate: &str| {
        let mut http = site.node.client();
        erase_and_start_purge(&mut http, &[aggregate]);
        wait_for_only(&mut http, &[aggregate], &[]);
    };
    assert!(takes(&site.node, "lovelace", "name"));
    assert!(!places_with_both(&data, &hash, "lovelace").is_empty());
    purge(&site, "script/lovelace");
    assert_eq!(places_with_both(&data, &hash, "lovelace"), [""; 0]);
    assert!(!takes(&site.node, "early", "name"));
    site.kill_and_restart();
    assert!(!takes(&site.node, "late", "name"));
    assert_says(&finds(&site, &["claim-of-erased"])[0], "`_purged/script`");

    let released = release(&site, &["--json"]).ok();
    let expected = json!({"released": {"_purged/script": 1}, "blocked": {}});
    assert_eq!(serde_json::from_str::<Value>(&released).unwrap(), expected);
    finds(&site, &[]);
    // The hash stays for as long as an aggregate that tried to take the value.
    purge(&site, "script/early");
    assert!(!places(&data, &hash).is_empty());
    purge(&site, "script/late");
    assert_eq!(places(&data, &hash), [""; 0]);

    site.kill_and_restart();
    assert!(takes(&site.node, "heir", "name"));
    site.kill_and_restart();
    assert!(!takes(&site.node, "rival", "name"));
}

#[test]
fn an_export_counts_the_claims_that_are_held_after_a_purge() {
    let site = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    site.deploy("script", &fixture("script"));
    let release = json!({"outcome": [{"release": "names", "value": "freed"}]});
    assert!(takes(&site.node, "keeper", "kept") && takes(&site.node, "tidy", "freed"));
    site.run("script/tidy", "PlanErasure", release);
    let (mut http, erased) = (site.node.client(), ["script/keeper", "script/tidy"]);
    erase_and_start_purge(&mut http, &erased);
    wait_for_only(&mut http, &erased, &[]);
    // The sequence numbers of these claims begin wherever the purge has left them.
    for (held, id) in [(2, "freed"), (3, "new")] {
        assert!(takes(&site.node, id, id));
        let export = http.get("/v1/export");
        let omitted = export.header("Phalanx-Omitted").unwrap();
        assert!(omitted.starts_with(&format!("claims={held},")), "{omitted}");
    }
}

#[test]
fn a_restore_that_undoes_the_erasure_undoes_the_release() {
    let store = temp_dir();
    let url = file_url(store.path());
    let site = Fixture::with(|setup| two_shards(setup).set("BACKUP__URL", &url));
    site.deploy("script", &fixture("script"));
    assert!(takes(&site.node, "ada", "name"));
    site.ok(&erase_request("script/ada"));
    finds(&site, &["claim-of-erased"]);
    assert!(release(&site, &[]).ok().contains("script/ada"));
    point(&mut site.node.client(), "released");
    drop(site);

    for undoes in [false, true] {
        let home = temp_dir();
        let setup = two_shards(NodeSetup::new(home.path()));
        let mut arguments = vec!["--point", "released"];
        arguments.extend(undoes.then_some("--undo-erasures"));
        restore(&setup, &url, &arguments).ok();
        let node = setup.start();
        node.ok(&post("/v1/effects/resume", json!({})));
        assert_eq!(takes(&node, "eve", "name"), !undoes);
    }
}
