//! Retries of requests that were stored before an erasure.

use harness::client;
use harness::http::{Client, Request};
use serde_json::json;

use super::{close, erase, lasting, ok, open, purge};
use crate::cases::Fixture;
use crate::transactions::{condition, item, list, move_money};

const GONE: &str = "acme!gone";
const KEPT: &str = "acme!kept";

/// Erases [`GONE`], and checks at once and after the purge, each also after a restart. `check` is told whether the
/// aggregate is purged.
fn check_after_erasure(mut fixture: Fixture, check: impl Fn(&mut Client, bool)) {
    let (mut http, aggregate) = (fixture.node.client(), format!("account/{GONE}"));
    client::store(&mut http, &close(GONE));
    client::store(&mut http, &erase(&aggregate, ""));
    check(&mut http, false);
    fixture.kill_and_restart();
    let mut http = fixture.node.client();
    check(&mut http, false);
    purge(&mut http, &aggregate);
    check(&mut http, true);
    fixture.kill_and_restart();
    check(&mut fixture.node.client(), true);
}

#[test]
fn only_a_request_whose_key_is_known_to_be_unused_is_called_not_applied() {
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 2));
    let mut http = fixture.node.client();
    for id in [GONE, KEPT] {
        client::store(&mut http, &open(id));
    }
    let later = format!("/v1/aggregates/account/{GONE}/commands/CloseAccount?delay=1d");
    let requests = [
        list("", &[item(KEPT, "Deposit", 1), condition(GONE, 1)]),
        client::deposit(GONE, 1),
        move_money("", KEPT, GONE, 1),
        list("", &[item(GONE, "Withdraw", 2), item(KEPT, "Deposit", 2)]),
        Request::post(&later, "{}"),
    ];
    for (index, request) in requests.iter().enumerate() {
        let stored = http.send(&request.clone().key(&index.to_string()));
        assert!(stored.status < 300, "{}", stored.text());
    }
    check_after_erasure(fixture, |http, is_purged| {
        for (index, request) in requests.iter().enumerate() {
            // A schedule's key is a lasting one, which a purge keeps.
            let has_lost_keys = is_purged && index < requests.len() - 1;
            let of_unused_key = if has_lost_keys {
                "unknown"
            } else {
                "not_applied"
            };
            for (request, outcome) in [
                (request.clone().key(&index.to_string()), "unknown"),
                (request.clone().key("new"), of_unused_key),
                (request.clone(), "not_applied"),
            ] {
                let problem = http.send(&request).json();
                assert_eq!(
                    [&problem["code"], &problem["outcome"]],
                    ["aggregate-erased", outcome],
                    "{request:?}, purged: {is_purged}"
                );
            }
        }
    });
}

#[test]
fn what_a_lasting_key_has_accepted_stays_accepted() {
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 2));
    let mut http = fixture.node.client();
    client::store(&mut http, &open(GONE));
    let payment = json!({"specversion": "1.0", "source": "/bank", "id": "1", "type": "payment.received",
                         "data": {"account": GONE, "amount_cents": 5}});
    let payment = Request::new("POST", "/v1/inbox/payments")
        .header("Content-Type", "application/cloudevents-batch+json")
        .body(json!([payment]).to_string());
    ok(&http.send(&payment));
    let withdraw = |http: &mut Client, key: &str| {
        let mut item = item(GONE, "Withdraw", 5);
        item["idempotency_key"] = key.into();
        lasting(http, &item)
    };
    assert_eq!(withdraw(&mut http, "accepted")["status"], 200);
    assert_eq!(withdraw(&mut http, "rejected")["status"], 422);
    check_after_erasure(fixture, |http, _| {
        let again = withdraw(http, "accepted");
        let events = json!([{"type": "unknown", "sequence_number": 3}]);
        assert_eq!(again["body"]["events"], events, "{again}");
        assert_eq!(again["replayed"], true);
        for key in ["rejected", "new"] {
            let problem = withdraw(http, key)["body"].take();
            assert_eq!(
                [&problem["code"], &problem["outcome"]],
                ["aggregate-erased", "not_applied"]
            );
        }
        let paid = ok(&http.send(&payment));
        assert_eq!(paid["results"][0]["commands"][0]["outcome"], "accepted");
    });
}
