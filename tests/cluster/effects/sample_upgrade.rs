//! The samples in a cluster that is being upgraded from release 0.2.0.

use harness::client;
use harness::cluster::Cluster;
use harness::{build, temp_dir, wait};
use serde_json::json;

use super::{SETTLED_WITHIN, command, get, state};

/// `PHALANX_0_2_0` may name the released binary; without it, this one speaks that release's protocol.
#[test]
fn payments_go_on_and_a_failed_one_is_recorded_once_every_member_can_read_it() {
    if build::lacks_failpoints("the samples in an upgrade") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] = match build::named_by("PHALANX_0_2_0") {
        Some(binary) => upgraded.clone().built_as(&binary),
        None => (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(5-7)"),
    };
    cluster.start_all();
    // The older member must not lead, because it would not check currencies. It still reads every
    // event.
    cluster.drain(1, 3);
    let yen = json!({"owner": "yoko", "currency": "JPY"});
    let to = |to: &str| json!({"from": "a", "to": to, "amount_cents": 20});
    let rent = json!({"from": "a", "to": "b", "amount_cents": 1, "every_s": 1});
    let mut http = cluster.anywhere();
    for (number, request) in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 1_000),
        command("account", "yen", "OpenAccount", &yen),
        command("transfer", "rent.1", "StartTransfer", &to("yen")),
        command("standing_order", "rent", "StartStandingOrder", &rent),
    ]
    .into_iter()
    .enumerate()
    {
        let request = request.without("Idempotency-Key");
        cluster.store_at(1, &request.key(&number.to_string()));
    }
    wait::until("the third payment arrives", SETTLED_WITHIN, || {
        (state(&mut http, "transfer", "rent.3")["status"] == "completed").then_some(())
    });
    wait::until("the other currency is refunded", SETTLED_WITHIN, || {
        (state(&mut http, "transfer", "rent.1")["status"] == "refunded").then_some(())
    });
    let stop = command("standing_order", "rent", "StopStandingOrder", &json!({}));
    cluster.store_at(1, &stop.key("stop"));
    let history = get(&mut http, "/v1/aggregates/standing_order/rent/events").to_string();
    assert!(history.contains("StandingOrderStopped"), "{history}");
    assert!(!history.contains("PaymentFailed"), "{history}");

    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    wait::until("the failure is recorded", SETTLED_WITHIN, || {
        let order = state(&mut http, "standing_order", "rent");
        let received = state(&mut http, "account", "b")["balance_cents"].take();
        (order["failed_payments"] == 1 && order["payments"] == received).then_some(())
    });
    assert_eq!(state(&mut http, "account", "yen")["balance_cents"], 0);
}
