//! Two clusters, joined by a webhook and an inbox as the manual says, while nodes of both are killed.

use std::fs;

use harness::cluster::Cluster;
use harness::http::Request;
use harness::load::{self, Load};
use harness::{client, number_from_env, temp_dir, wait};
use serde_json::json;

use super::{SOON, amounts, counted, outcomes, payment, section, structured};

#[test]
fn two_clusters_apply_each_payment_once_under_kills() {
    let directory = temp_dir();
    let [mut sender, mut receiver] = ["sender", "receiver"].map(|name| {
        let home = directory.path().join(name);
        fs::create_dir(&home).unwrap();
        Cluster::new(&home)
    });
    let (inbox, sink) = (section(0, directory.path()), section(1, directory.path()));
    receiver.set_up(|setup| load::patient(setup.production_timers().with_config(&inbox)));
    // Each node sends to a different receiver node, simulating a load balancer.
    for (setup, address) in sender.setups.iter_mut().zip(receiver.addresses()) {
        let sink = sink.replace("https://ledger.example.com", &format!("http://{address}"));
        *setup = load::patient(setup.clone().production_timers().with_config(&sink));
    }
    receiver.start_all();
    sender.start_all();
    receiver.open_accounts(12);
    let accounts: Vec<String> = sender
        .open_accounts(12)
        .into_iter()
        .map(|(id, _)| id)
        .collect();
    let (mut here, mut there) = (sender.anywhere(), receiver.anywhere());
    let subscription = json!({"publication": "payments", "sink": "ledger", "start": "start"});
    let subscribe = Request::new("PUT", "/v1/subscriptions/ledger").body(subscription.to_string());
    client::expect_success(&mut here, &subscribe);

    let load = Load::start(2, &sender.addresses(), &accounts);
    for round in 0..number_from_env("PHALANX_INBOX_KILLS", 6) {
        let cluster = if round % 2 == 0 {
            &mut receiver
        } else {
            &mut sender
        };
        let node = round % 3 + 1;
        load.progress(40);
        cluster.kill(node);
        load.progress(40);
        cluster.start(node);
        cluster.wait_ready(node);
    }
    load.stop();

    let sent: Vec<Vec<i64>> = accounts.iter().map(|id| amounts(&mut here, id)).collect();
    let mut assert_applied_once = |here: &mut harness::http::Client| {
        let status = wait::until("the subscription catches up", SOON, || {
            let status = here.send(&Request::get("/v1/subscriptions/ledger")).json();
            let is_done = status["lag"]["events"] == 0 && status["unavailable_shards"] == json!([]);
            is_done.then_some(status)
        });
        assert_eq!(status["parked"], 0, "{status}");
        let received: Vec<Vec<i64>> = accounts.iter().map(|id| amounts(&mut there, id)).collect();
        assert_eq!(received, sent);
    };
    assert_applied_once(&mut here);

    // The kills may have caused few redeliveries, so force them all with a seek.
    let repeats = || -> usize {
        let of = |node| counted(&mut receiver.node(node).client(), "commands", "repeated");
        (1..=3).map(of).sum()
    };
    let goal = repeats() + sent.concat().len();
    let seek = Request::post("/v1/subscriptions/ledger/seek", r#"{"to":"start"}"#);
    client::expect_success(&mut here, &seek);
    wait::until("every payment arrives again", SOON, || {
        (repeats() >= goal).then_some(())
    });
    assert_applied_once(&mut here);
}

#[test]
fn without_a_quorum_an_event_is_not_acknowledged_and_its_repeat_applies_it_once() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup.set("HTTP__REQUEST_TIMEOUT_MS", 3000)
    });
    let accounts = cluster.open_accounts(4);
    let payments = accounts.iter().map(|(id, _)| payment(id, id, 5));
    let batch = structured(&payments.collect());
    // Inboxes need the storage format upgrade, which requires all three nodes.
    cluster.kill(2);
    cluster.kill(3);

    let reply = cluster.send_once(1, &batch);
    let outcome = reply.json()["outcome"].clone();
    let is_honest = matches!(
        (reply.status, outcome.as_str()),
        (503, Some("not_applied")) | (504, Some("unknown"))
    );
    assert!(is_honest, "{}", reply.text());

    cluster.start(2);
    assert_eq!(outcomes(&cluster.send(1, &batch)).len(), 4);
    for (id, _) in &accounts {
        assert_eq!(amounts(&mut cluster.anywhere(), id), [5]);
    }
}
