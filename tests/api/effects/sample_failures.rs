//! Payments of the samples that cannot be made end as visible failures, and no money is lost.

use harness::client;
use harness::wait;
use serde_json::json;

use super::{SOON, balance, bank, command, get, state, wait_until_nothing_is_pending};

#[test]
fn a_transfer_into_another_currency_is_refunded() {
    let mut fixture = bank();
    let open = json!({"owner": "yoko", "currency": "JPY"});
    let body = json!({"from": "a", "to": "yen", "amount_cents": 100});
    for request in [
        command("account", "yen", "OpenAccount", &open),
        command("transfer", "t", "StartTransfer?wait=9s", &body),
    ] {
        client::expect_success(&mut fixture.node.client(), &request);
    }
    wait_until_nothing_is_pending(&fixture);
    fixture.kill_and_restart();
    wait_until_nothing_is_pending(&fixture);

    let transfer = state(&fixture, "transfer", "t");
    let ending = [&transfer["status"], &transfer["reason"]];
    assert_eq!(ending, ["refunded", "currency-mismatch"]);
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "yen")], [100, 0]);
    let events = get(&fixture, "/v1/aggregates/account/yen/events");
    assert_eq!(events.as_array().unwrap().len(), 1, "{events}");
}

#[test]
fn a_payment_whose_transfer_id_is_taken_is_recorded_as_failed() {
    let fixture = bank();
    let other = json!({"from": "a", "to": "a", "amount_cents": 7});
    let rent = json!({"from": "a", "to": "b", "amount_cents": 1, "every_s": 1});
    let send = |request| client::expect_success(&mut fixture.node.client(), &request);
    send(command("transfer", "rent.1", "StartTransfer", &other));
    send(command(
        "standing_order",
        "rent",
        "StartStandingOrder",
        &rent,
    ));
    wait::until("a later payment arrives", SOON, || {
        (balance(&fixture, "b") != 0).then_some(())
    });
    send(command(
        "standing_order",
        "rent",
        "StopStandingOrder",
        &json!({}),
    ));
    wait_until_nothing_is_pending(&fixture);

    let order = get(&fixture, "/v1/aggregates/standing_order/rent");
    let (state, position) = (&order["state"], order["position"].as_str().unwrap());
    assert_eq!(state["payments"], balance(&fixture, "b"));
    assert_eq!(state["failed_payments"], 1);
    assert_eq!(state["last_failure"], "transfer-already-started");
    let view = format!("/v1/views/standing_orders?after={position}&wait=9s");
    assert_eq!(
        get(&fixture, &view)["rows"][0]["payments"],
        state["payments"]
    );
}
