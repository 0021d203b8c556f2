//! A redelivered event is never applied twice.

use std::fs;

use harness::backup::{file_url, point, restore};
use harness::http::Client;
use harness::node::NodeSetup;
use harness::{client, temp_dir, wait};
use serde_json::json;

use super::{SOON, amounts, counted, outcomes, payment, structured};
use crate::cases::{Fixture, assert_problem};

#[test]
fn outcomes_outlast_the_key_retention_a_crash_and_a_restore() {
    let directory = temp_dir();
    let setup = |name: &str| {
        let home = directory.path().join(name);
        fs::create_dir(&home).unwrap();
        NodeSetup::new(&home).set("JOURNAL__IDEMPOTENCY_RETENTION_S", 1)
    };
    let url = file_url(&directory.path().join("store"));
    let original = setup("original").set("BACKUP__URL", &url);
    let mut node = original.start();
    let mut http = node.client();
    client::store(&mut http, &client::open("a"));
    client::store(&mut http, &client::open("late"));
    let batch = structured(&json!([payment("1", "a", 5), payment("2", "late", 0)]));
    assert_eq!(
        outcomes(&http.send(&batch)),
        ["accepted", "amount-not-positive"]
    );
    assert_eq!(counted(&mut http, "commands", "rejected"), 1);
    let log = node.log();
    assert!(
        (log.lines()).any(|line| {
            let named = [
                "account/late",
                "amount-not-positive",
                r#""source":"/bank""#,
                r#""id":"2""#,
            ];
            named.iter().all(|words| line.contains(words))
        }),
        "{log}"
    );
    let assert_repeat = |http: &mut Client| {
        let reply = http.send(&batch);
        assert_eq!(
            outcomes(&reply),
            ["accepted again", "amount-not-positive again"]
        );
        assert_eq!(
            (amounts(http, "a"), amounts(http, "late")),
            (vec![5], vec![])
        );
    };

    let ordinary = client::open("clock");
    client::store(&mut http, &ordinary);
    node.kill();
    node = original.start();
    http = node.client();
    wait::until("an ordinary key expires", SOON, || {
        (http.send(&ordinary).status == 422).then_some(())
    });
    assert_repeat(&mut http);

    point(&mut http, "last");
    drop(node);
    let restored = setup("restored").set("CLUSTER__SHARDS", 3);
    restore(&restored, &url, &["--shards", "3"]).ok();
    assert_repeat(&mut restored.start().client());
}

#[test]
fn concurrent_repeats_and_a_reused_id_apply_nothing() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::store(&mut http, &client::open("a"));
    let request = structured(&payment("1", "a", 5));
    let mut all: Vec<String> = std::thread::scope(|scope| {
        let clients = [(); 8].map(|()| fixture.node.client());
        let request = &request;
        let senders =
            clients.map(|mut http| scope.spawn(move || outcomes(&http.send_once(request))));
        senders.map(|sender| sender.join().unwrap()).concat()
    });
    all.sort();
    assert_eq!(all, [&["accepted"][..], &["accepted again"; 7]].concat());

    let other_data = http.send(&structured(&payment("1", "a", 6)));
    assert_problem(&other_data, 409, "event-conflict");
    let findings = http.get("/v1/doctor").text();
    assert!(findings.contains("409 `event-conflict`"), "{findings}");
    assert_eq!(amounts(&mut http, "a"), [5]);
    assert_eq!(counted(&mut http, "commands", "repeated"), 7);
    assert_eq!(counted(&mut http, "commands", "conflict"), 1);
}
