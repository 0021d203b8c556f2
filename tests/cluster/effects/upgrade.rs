//! The version gates: a format is written only after every member can read it.

use std::process::Command;

use harness::client;
use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::{build, temp_dir, wait};
use serde_json::json;

use super::{SETTLED_WITHIN, command, get, state};

/// Release 0.1.0 if `PHALANX_RELEASE_0_1` names its binary, else this build speaking its protocol.
fn older(setup: &NodeSetup) -> NodeSetup {
    match build::named_by("PHALANX_RELEASE_0_1") {
        Some(binary) => setup.clone().built_as(&binary),
        None => setup
            .clone()
            .variable("FAILPOINTS", "cluster::protocol=return(5-5)"),
    }
}

#[test]
fn effects_wait_for_the_last_upgrade_and_an_older_node_is_refused_afterwards() {
    if build::lacks_failpoints("the version gate") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = older(&upgraded);
    cluster.start_all();
    for request in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 50).key("k"),
    ] {
        cluster.store_at(1, &request);
    }
    // Drain node 3, so that the refusal comes from the version gate, not from a node that lacks the
    // type.
    cluster.drain(1, 3);
    let body = json!({"from": "a", "to": "b", "amount_cents": 20});
    let transfer = command("transfer", "t", "StartTransfer?wait=9s", &body).key("k");
    let later = command(
        "account",
        "a",
        "Deposit?delay=1s",
        &json!({"amount_cents": 1}),
    );
    for request in [&transfer, &later] {
        let refused = cluster.send_once(1, request);
        assert_eq!(
            (refused.status, &*refused.code()),
            (503, "not-ready"),
            "{}",
            refused.text()
        );
        assert!(
            refused.text().contains("data format 2"),
            "{}",
            refused.text()
        );
    }
    let item = json!({
        "aggregate_type": "account", "aggregate_id": "a", "command": "Withdraw",
        "body": {"amount_cents": 999}, "idempotency_key": "too-much",
    });
    let batch = json!({"keys": "lasting", "commands": [item]}).to_string();
    assert_eq!(
        cluster
            .send(2, &Request::post("/v1/commands", batch))
            .json()["results"][0]["status"],
        503
    );

    cluster.kill(3);
    cluster.setups[2] = upgraded.clone();
    cluster.start(3);
    assert_eq!(cluster.store_at(1, &transfer).status, 201);
    let mut http = cluster.anywhere();
    wait::until("the transfer completes", SETTLED_WITHIN, || {
        (state(&mut http, "transfer", "t")["status"] == "completed").then_some(())
    });
    assert_eq!(state(&mut http, "account", "a")["balance_cents"], 30);

    cluster.wait_log(3, "at format 6");
    cluster.kill(3);
    cluster.setups[2] = older(&upgraded);
    if build::named_by("PHALANX_RELEASE_0_1").is_some() {
        let mut start: Command = cluster.setups[2].command();
        assert!(
            !start.output().expect("it runs").status.success(),
            "it opened format 2"
        );
    } else {
        cluster.start(3);
        cluster.wait_log(1, "versions 11 to 11");
    }
    // The version gate stays open without that member, even after a restart.
    cluster.kill(1);
    cluster.start(1);
    assert_eq!(http.send(&later.key("later")).status, 202);
}

#[test]
fn sagas_and_schedules_are_served_beside_release_0_2_0_and_go_on_afterwards() {
    if build::lacks_failpoints("the version gate") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    // This limit parks a transfer's deposit and a schedule's command.
    cluster.set_up(|setup| setup.balancing().set("EFFECTS__MAX_DEPTH", 1));
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = match build::named_by("PHALANX_RELEASE_0_2") {
        Some(binary) => upgraded.clone().built_as(&binary),
        None => (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(5-7)"),
    };
    cluster.start_all();
    let accounts = cluster.open_accounts(12);
    cluster.wait_spread(&accounts);
    let mut http = Client::new(cluster.address(1));
    let mut schedules = Vec::new();
    for (id, _) in &accounts {
        let body = json!({"from": id, "to": "x", "amount_cents": 1_000_000});
        let start = command("transfer", id, "StartTransfer?wait=9s", &body).key("k");
        let reply = http.send(&start).json();
        assert_eq!(reply["settled"], true, "{reply}");
        if let Some(outcome) = reply.get("outcome") {
            assert_eq!(outcome["events"], json!([{"type": "TransferFailed"}]));
            assert_eq!(outcome["rejections"], json!(["insufficient-funds"]));
        }
        let later = command(
            "account",
            id,
            "Deposit?delay=0",
            &json!({"amount_cents": 1}),
        )
        .key("later");
        let scheduled = http.send(&later);
        assert_eq!(scheduled.status, 202, "{}", scheduled.text());
        schedules.push((later, scheduled.header("Location").unwrap().to_owned()));
    }
    let parked = wait::until("the commands are parked", SETTLED_WITHIN, || {
        let page = get(&mut http, "/v1/effects?state=parked");
        page["effects"]
            .as_array()
            .filter(|all| all.len() == accounts.len())
            .cloned()
    });
    let action = |n: usize, action: &str| {
        Request::post(
            &format!("/v1/effects/{}/{action}", parked[n]["id"].as_str().unwrap()),
            "",
        )
    };
    let status = |http: &mut Client, n: usize| {
        let id = parked[n]["source"]
            .as_str()
            .unwrap()
            .trim_start_matches("_schedule/");
        get(http, &format!("/v1/scheduled/{id}"))["status"].take()
    };
    for request in [Request::get("/v1/scheduled"), action(0, "reject")] {
        let refused = cluster.send_once(1, &request);
        assert!(
            refused.status == 503 && refused.text().contains("data format 3"),
            "{}",
            refused.text()
        );
    }
    assert_eq!(http.send(&action(0, "discard")).status, 200);
    assert_eq!(status(&mut http, 0), "cancelled");

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    cluster.wait_ready(3);
    let listed = get(&mut http, "/v1/scheduled")["schedules"].take();
    assert_eq!(listed.as_array().unwrap().len(), accounts.len() - 1);
    for (request, path) in &schedules {
        assert_eq!(http.send(request).header("Location"), Some(&**path));
    }
    for (n, name, ended) in [(1, "reject", "rejected"), (2, "retry", "done")] {
        assert_eq!(http.send(&action(n, name)).status, 200);
        wait::until("the schedule ends", SETTLED_WITHIN, || {
            (status(&mut http, n) == ended).then_some(())
        });
    }
}
