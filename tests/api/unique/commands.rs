//! Single commands from every source, and the ways in which a value becomes free.

use std::thread;

use harness::backup::state;
use harness::client::{command, get};
use harness::cluster::SOON;
use harness::erasure::{MARKER, erase_and_start_purge, erase_request, places, wait_for_only};
use harness::http::Request;
use harness::inbox::outcomes;
use harness::unique::{USERS, set, set_each};
use harness::wait;
use serde_json::json;

use super::{email_of, ok, serving, set_email, taken, try_email};

#[test]
fn a_taken_value_is_422_stores_nothing_and_names_no_holder() {
    let mut site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("lovelace", "first@x"));
    let problem = taken(node, &set_email("bob", "first@x"), "email").to_string();
    assert!(
        !problem.contains("lovelace") && !problem.contains("first@x"),
        "{problem}"
    );
    assert_eq!(
        get(&mut node.client(), "/v1/aggregates/user/bob")["status"],
        404
    );

    assert_eq!(ok(node, &set_email("bob", "second@x")).status, 201);
    taken(
        node,
        &set("bob", &json!({"email": "first@x", "age": 7})),
        "email",
    );
    let bob = get(&mut node.client(), "/v1/aggregates/user/bob");
    assert_eq!(bob["state"], json!({"email": "second@x", "handles": []}));
    assert_eq!(
        ok(node, &set_email("bob", "second@x")).json()["sequence_number"],
        2
    );

    site.kill_and_restart();
    taken(&site.node, &set_email("eve", "first@x"), "email");
    taken(&site.node, &set_email("eve", "second@x"), "email");
}

#[test]
fn a_change_or_an_erasure_frees_a_value_at_once() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("ada", "a@x"));
    ok(node, &set_email("ada", "b@x"));
    ok(node, &set_email("bob", "a@x"));
    taken(node, &set_email("ada", "a@x"), "email");
    ok(node, &set("bob", &json!({"email": null})));
    ok(node, &set_email("ada", "a@x"));
    ok(node, &erase_request("user/ada"));
    ok(node, &set_email("eve", "a@x"));
    taken(node, &set_email("bob", "a@x"), "email");
}

#[test]
fn one_of_many_concurrent_contenders_wins_a_new_or_a_freed_value() {
    let site = serving(USERS);
    let node = &site.node;
    for round in 0..4 {
        let ids = [0, 1, 2, 3, 4, 5, 6, 7].map(|number| format!("u{round}-{number}"));
        let statuses = thread::scope(|scope| {
            let clients = ids
                .each_ref()
                .map(|id| scope.spawn(move || node.send(&set_email(id, "a@x")).status));
            clients.map(|it| it.join().unwrap())
        });
        assert_eq!(
            statuses.iter().filter(|it| **it == 422).count(),
            7,
            "{statuses:?}"
        );
        let winner = statuses.iter().position(|it| *it == 201).unwrap();
        ok(node, &set(&ids[winner], &json!({"email": null})));
    }
}

#[test]
fn a_list_is_taken_whole_or_not_at_all_and_has_a_limit() {
    let site = serving(USERS);
    let node = &site.node;
    let handles = |id: &str, letters: &str| {
        let list: Vec<char> = letters.chars().collect();
        set(id, &json!({"handles": list}))
    };
    ok(node, &handles("ada", "aab"));
    // Each `unique` function has its own namespace.
    ok(node, &set_email("bob", "a"));
    taken(node, &handles("bob", "bcdefghi"), "handle");
    ok(node, &handles("eve", "cdefghi"));
    ok(node, &handles("ada", "a"));
    ok(node, &handles("bob", "b"));
    taken(node, &handles("bob", "ab"), "handle");

    let too_many = node.send(&handles("bob", "ABCDEFGHIJKLMNOPQ"));
    assert_eq!(too_many.status, 500, "{}", too_many.text());
    assert_eq!(
        ok(node, &handles("bob", "ABCDEFGHIJKLMNOP")).json()["sequence_number"],
        3
    );
}

#[test]
fn a_dry_run_is_judged_and_neither_takes_nor_frees() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("ada", "a@x"));
    ok(node, &try_email("ada", "b@x"));
    taken(node, &try_email("bob", "a@x"), "email");
    ok(node, &set_email("bob", "b@x"));
    assert_eq!(
        get(&mut node.client(), "/v1/aggregates/user/ada")["state"]["email"],
        "a@x"
    );
}

#[test]
fn only_a_lasting_key_remembers_the_rejection_and_no_retry_takes_a_value_back() {
    let site = serving(USERS);
    let node = &site.node;
    let mut batch = set_each(&[("bob", json!({"email": "a@x"}))]);
    batch["keys"] = json!("lasting");
    batch["commands"][0]["idempotency_key"] = json!("queued");
    let lasting = Request::post("/v1/commands", batch.to_string());
    let [first, ordinary] = ["ada", "eve"].map(|id| set_email(id, "a@x").key("k"));
    ok(node, &first);
    taken(node, &ordinary, "email");
    for is_replay in [false, true] {
        let result = wait::until("the command is decided", SOON, || {
            Some(ok(node, &lasting).json()["results"][0].take()).filter(|it| it["status"] != 503)
        });
        assert_eq!(result["body"]["rejection"], "value-taken", "{result}");
        assert_eq!(result["body"]["unique"], "email");
        assert_eq!(result["replayed"], is_replay);
        ok(node, &set_email("ada", "b@x"));
    }
    ok(node, &ordinary);
    ok(node, &first);
    assert_eq!(email_of(node, "ada"), "b@x");
    assert_eq!(ok(node, &set_email("bob", "c@x")).status, 201);
}

#[test]
fn effects_schedules_and_inboxes_get_the_same_verdicts() {
    let site = serving(USERS);
    let (node, mut http) = (&site.node, site.node.client());
    // Give the addresses a former owner, so that the records below have a restore dependency as well as a cause.
    for email in ["effect@x", "schedule@x", "inbox@x", "last@x"] {
        ok(node, &set_email("former", email));
    }
    for (id, heard) in [("a", "done"), ("b", "value-taken")] {
        let sender = format!("sender-{id}");
        ok(
            node,
            &command(
                "user",
                &sender,
                "Tell",
                &json!({"id": id, "email": "effect@x"}),
            ),
        );
        let reply = wait::until("the effect has its reply", SOON, || {
            state(&mut http, "user", &sender)?.get("heard").cloned()
        });
        assert_eq!(reply, heard);
    }
    for (id, status) in [("c", "done"), ("d", "rejected")] {
        let later = command("user", id, "Set?delay=1ms", &json!({"email": "schedule@x"}));
        let reply = node.send(&later).json();
        let target = format!("/v1/scheduled/{}", reply["schedule_id"].as_str().unwrap());
        let ended = wait::until("the schedule ends", SOON, || {
            Some(get(&mut http, &target)).filter(|it| it["status"] != "pending")
        });
        assert_eq!(ended["status"], status, "{ended}");
    }
    for (id, outcome) in [
        ("e", "accepted"),
        ("f", "value-taken"),
        ("f", "value-taken again"),
    ] {
        let message = json!({"message": id, "id": id, "email": "inbox@x"});
        let reply = node.send(&Request::post("/v1/inbox/signups", message.to_string()));
        assert_eq!(outcomes(&reply), [outcome]);
    }
    let emails = ["a", "b", "c", "d", "e", "f"].map(|id| email_of(node, id));
    assert_eq!(
        json!(emails),
        json!(["effect@x", null, "schedule@x", null, "inbox@x", null])
    );
}

#[test]
fn the_random_value_that_is_stored_is_the_one_that_is_taken() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &command("user", "ada", "Draw", &json!({})));
    let drawn = email_of(node, "ada");
    taken(node, &set_email("bob", drawn.as_str().unwrap()), "email");
}

#[test]
fn a_purge_leaves_no_value_in_any_file_and_the_value_stays_free() {
    let site = serving(USERS);
    let (node, mut http) = (&site.node, site.node.client());
    ok(node, &set_email("ada", MARKER));
    taken(node, &set_email("rival", MARKER), "email");
    ok(node, &set_email("ada", "a@x"));
    ok(node, &set_email("bob", MARKER));
    assert!(!places(&site.setup.data_dir, MARKER).is_empty());

    erase_and_start_purge(&mut http, &["user/ada", "user/bob"]);
    wait_for_only(&mut http, &["user/ada", "user/bob"], &[]);
    let left = places(&site.setup.data_dir, MARKER);
    assert!(left.is_empty(), "{left:?}");
    ok(node, &set_email("eve", MARKER));
    taken(node, &set_email("rival", MARKER), "email");
}
