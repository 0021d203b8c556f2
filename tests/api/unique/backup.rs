//! Unique values in restores and imports. Nodes back up only for restore points, so tests control the cutoff.

use std::fs;
use std::path::Path;

use harness::backup::{Ran, file_url, point, restore};
use harness::client::{command, id_in};
use harness::doctor::{assert_says, wait_findings};
use harness::erasure::erase_request;
use harness::node::NodeSetup;
use harness::temp_dir;
use harness::unique::{USERS, deployment};
use serde_json::json;

use super::{email_of, ok, serving, set_email, taken, without_unique};
use crate::cases::Fixture;

fn backed_up(url: &str) -> Fixture {
    let site = Fixture::with(|setup| {
        setup
            .set("BACKUP__URL", url)
            .set("BACKUP__INTERVAL_S", 3600)
    });
    ok(&site.node, &deployment(USERS));
    site
}

fn replace_folder(from: &Path, to: &Path) {
    fs::remove_dir_all(to).unwrap();
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn a_cut_that_lacks_the_loss_of_a_value_lacks_its_takeover_and_a_lost_claim_costs_nothing() {
    let (store, stalled) = (temp_dir(), temp_dir());
    let (url, folder) = (
        file_url(store.path()),
        store.path().join("timeline-0/shard-1"),
    );
    let site = backed_up(&url);
    // Enough to have claims both in the stalled shard and elsewhere.
    let cases = Vec::from_iter((0..8).map(|number| {
        let user = |shard: u64, name: &str| id_in(shard, "user", format!("{name}{number}"));
        [user(1, "former"), user(2, "heir"), user(2, "new")]
    }));
    for [former, ..] in &cases {
        ok(&site.node, &set_email(former, former));
    }
    point(&mut site.node.client(), "before");
    replace_folder(&folder, stalled.path());
    for [former, heir, new] in &cases {
        ok(&site.node, &set_email(former, &format!("{former}-changed")));
        ok(&site.node, &set_email(heir, former));
        ok(&site.node, &set_email(new, new));
    }
    point(&mut site.node.client(), "after");
    drop(site);
    replace_folder(stalled.path(), &folder);
    fs::remove_file(store.path().join("timeline-0/points/after")).unwrap();

    for shards in [None, Some("3")] {
        let home = temp_dir();
        let setup = NodeSetup::new(home.path()).set("CLUSTER__SHARDS", shards.unwrap_or("4"));
        let arguments = shards.map_or(Vec::new(), |count| vec!["--shards", count]);
        restore(&setup, &url, &arguments).fails(3, "8 events with a dependency on");
        let node = setup.start();
        for [former, heir, new] in &cases {
            assert!(email_of(&node, heir).is_null());
            taken(&node, &set_email(heir, former), "email");
            taken(&node, &set_email(heir, new), "email");
            ok(&node, &set_email(heir, &format!("{former}-changed")));
        }
    }
}

/// Ada has an address and is erased. Eve takes it, and goes on to tell Max something. The points are `before` the
/// erasure and `after` all this.
fn back_up_a_takeover(url: &str) {
    let site = backed_up(url);
    ok(&site.node, &set_email("ada", "a@x"));
    point(&mut site.node.client(), "before");
    ok(&site.node, &erase_request("user/ada"));
    ok(&site.node, &set_email("eve", "a@x"));
    let told = json!({"id": "max", "email": "m@x"});
    ok(&site.node, &command("user", "eve", "Tell?wait=30s", &told));
    point(&mut site.node.client(), "after");
}

#[test]
fn the_value_of_an_erased_aggregate_is_free_or_its_new_holders() {
    let store = temp_dir();
    let url = file_url(store.path());
    back_up_a_takeover(&url);

    for (target, code, is_taken) in [("after", 0, true), ("before", 3, false)] {
        let home = temp_dir();
        let setup = NodeSetup::new(home.path());
        let ran = restore(&setup, &url, &["--point", target]);
        assert_eq!(ran.code, Some(code), "{ran:?}");
        let node = setup.start();
        assert_eq!(email_of(&node, "eve") == "a@x", is_taken);
        if is_taken {
            taken(&node, &set_email("bob", "a@x"), "email");
            ok(&node, &set_email("eve", "b@x"));
        }
        ok(&node, &set_email("bob", "a@x"));
    }
}

#[test]
fn an_undone_erasure_keeps_the_takeover_of_its_value_and_both_have_it() {
    let store = temp_dir();
    let url = file_url(store.path());
    back_up_a_takeover(&url);

    // The value is free once both have given it up, in either order.
    let (erasure, change) = (erase_request("user/ada"), set_email("eve", "e@x"));
    for (shards, losses) in [("4", [&erasure, &change]), ("3", [&change, &erasure])] {
        let home = temp_dir();
        let setup = NodeSetup::new(home.path()).set("CLUSTER__SHARDS", shards);
        let arguments = ["--point=after", "--undo-erasures", "--shards", shards];
        let ran = restore(&setup, &url, &arguments);
        let node = setup.start();
        for (id, email) in [("ada", "a@x"), ("eve", "a@x"), ("max", "m@x")] {
            assert_eq!(email_of(&node, id), email, "{id}");
        }
        ran.fails(3, "user/ada (taken by user/eve)");
        let doctor = [
            "doctor",
            "--json",
            "--ignore=no-auth,no-backup,effects-paused",
        ];
        let found = wait_findings(
            || Ran::asking(node.address, &doctor),
            &["unique-duplicates"],
        );
        assert_says(&found[0], "ada");
        for loss in losses {
            taken(&node, &set_email("bob", "a@x"), "email");
            ok(&node, loss);
        }
        ok(&node, &set_email("bob", "a@x"));
    }
}

#[test]
fn imported_states_have_their_values() {
    let source = serving(&without_unique());
    for (id, email) in [
        ("ada", "old@x"),
        ("ada", "a@x"),
        ("bob", "b@x"),
        ("twin", "b@x"),
    ] {
        ok(&source.node, &set_email(id, email));
    }
    let home = temp_dir();
    let [events, module] =
        ["events.ndjson", "users.js"].map(|it| home.path().join(it).display().to_string());
    fs::write(&events, Ran::asking(source.node.address, &["export"]).ok()).unwrap();
    fs::write(&module, USERS).unwrap();
    drop(source);

    let setup = NodeSetup::new(home.path());
    Ran::of(setup.subcommand(&["import", &events, "--module", &module])).ok();
    let node = setup.start();
    taken(&node, &set_email("eve", "a@x"), "email");
    ok(&node, &set_email("bob", "old@x"));
    taken(&node, &set_email("eve", "b@x"), "email");
}
