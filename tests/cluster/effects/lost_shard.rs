//! Effects for a shard that has lost its only replica.

use harness::client;
use harness::client::id_in;
use harness::cluster::Cluster;
use harness::http::Client;
use harness::{temp_dir, wait};
use serde_json::json;

use super::{SETTLED_WITHIN, command, state};

/// Many times `effects.max_in_flight`.
const STUCK: usize = 60;

#[test]
fn a_lost_shard_stops_neither_the_sagas_nor_the_schedules_of_healthy_ones() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        let setup = setup.set("CLUSTER__REPLICATION_FACTOR", 1);
        setup.set("EFFECTS__MAX_IN_FLIGHT", 8)
    });
    let accounts = cluster.open_accounts(20);
    cluster.wait_spread(&accounts);
    let leaders = cluster.leaders(&accounts);
    let led_by = |node| *leaders.iter().find(|(_, it)| **it == node).unwrap().0;
    let (healthy, lost) = (led_by(1), led_by(3));
    let (payer, payee) = (id_in(healthy, "account", 0), id_in(led_by(2), "account", 0));
    for request in [
        client::open(&payer),
        client::open(&payee),
        client::deposit(&payer, 9).key("k"),
    ] {
        cluster.store_at(1, &request);
    }
    cluster.kill(3);

    let mut http = Client::new(cluster.address(1));
    let transfer = |n: usize, from: &str, query: &str| {
        let body = json!({"from": from, "to": payee, "amount_cents": 1});
        let name = format!("StartTransfer{query}");
        command("transfer", &id_in(healthy, "transfer", n), &name, &body).key("k")
    };
    for n in 0..STUCK {
        cluster.store_at(1, &transfer(n, &id_in(lost, "account", n), ""));
    }
    let reply = http.send(&transfer(STUCK, &payer, "?wait=9s")).json();
    assert_eq!(reply["settled"], true, "{reply}");
    for _ in 0..8 {
        let later = command(
            "account",
            &payer,
            "Withdraw?delay=0",
            &json!({"amount_cents": 1}),
        );
        assert_eq!(http.send_once(&later).status, 202);
    }
    wait::until("the schedules have run", SETTLED_WITHIN, || {
        (state(&mut http, "account", &payer)["balance_cents"] == 0).then_some(())
    });

    cluster.start(3);
    for id in (0..STUCK).map(|n| id_in(healthy, "transfer", n)) {
        wait::until("a stuck transfer ends", SETTLED_WITHIN, || {
            (state(&mut http, "transfer", &id)["status"] == "failed").then_some(())
        });
    }
}
