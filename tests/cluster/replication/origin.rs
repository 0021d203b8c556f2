//! A command's sender, time of occurrence and metadata survive forwarding to the leader, and show on every
//! node.

use harness::client;
use harness::cluster::Cluster;
use harness::http::Request;
use harness::temp_dir;
use serde_json::Value;

const HEADER: &str = "X-Forwarded-User";
const WHEN: &str = "Phalanx-Occurred-At";

fn told(id: &str, key: &str) -> Request {
    client::deposit(id, 5)
        .key(key)
        .header(HEADER, "ada")
        .header(WHEN, "2026-02-03T10:00:00Z")
}

/// The last event of an account, as a node shows it.
fn last_event(cluster: &Cluster, node: u64, id: &str) -> Value {
    let history = Request::get(&format!("/v1/aggregates/account/{id}/events"));
    let events = client::expect_success(&mut cluster.client(node), &history).json();
    let last = events.as_array().and_then(|events| events.last());
    last.expect("an event").clone()
}

#[test]
fn a_command_takes_them_to_whichever_node_leads() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| {
        setup.set("HTTP__PRINCIPAL_HEADER", HEADER)
    });
    let accounts = cluster.open_accounts(8);
    for (id, _) in &accounts {
        for node in 1..=3 {
            let paid = told(id, &format!("at-{node}"));
            let answer = cluster.store_at(node, &paid);
            for other in 1..=3 {
                let event = last_event(&cluster, other, id);
                assert_eq!(event["position"], answer.json()["position"]);
                assert_eq!(event["authid"], "ada", "{event}");
                assert_eq!(event["occurredat"], "2026-02-03T10:00:00Z", "{event}");
            }
        }
        // A retry at another node, with a different sender.
        let again = client::deposit(id, 5).key("at-1").header(HEADER, "bob");
        let again = cluster.store_at(3, &again);
        assert_eq!(
            again.header("Idempotent-Replay"),
            Some("true"),
            "{}",
            again.text()
        );
        assert_eq!(last_event(&cluster, 2, id)["authid"], "ada");
    }
    // Each node got commands for every account, so some must have been forwarded.
    let forwards = |node| cluster.node(node).metric("phalanx_forwards_total");
    assert!((1..=3).filter_map(forwards).sum::<f64>() > 0.0);
}

#[test]
fn metadata_waits_for_the_last_member_and_then_reaches_every_leader() {
    if harness::build::lacks_failpoints("metadata behind the format gate") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] =
        (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(11-11)");
    cluster.start_all();
    cluster.wait_settled();
    let accounts = cluster.open_accounts(2);
    let deposit = |id: &str| client::deposit(id, 5).header("Phalanx-Metadata", "reason=refund");
    let refused = cluster.send_once(1, &deposit(&accounts[0].0));
    assert_eq!(refused.status, 503, "{}", refused.text());
    let words = "a command with metadata needs data format 7";
    assert!(refused.text().contains(words), "{}", refused.text());

    cluster.stop(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    cluster.wait_settled();
    let read = Request::get(&format!("/v1/aggregates/account/{}", accounts[0].0));
    cluster.wait_newest_format(&read.header("Phalanx-Justification", "operator"));
    for (id, _) in &accounts {
        for node in 1..=3 {
            let answer = cluster.store_at(node, &deposit(id).key(&format!("at-{node}")));
            let event = last_event(&cluster, node % 3 + 1, id);
            assert_eq!(event["position"], answer.json()["position"]);
            assert_eq!(event["metareason"], "refund", "{event}");
        }
    }
}
