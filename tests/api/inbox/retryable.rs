//! A payment that arrives before its account is opened is applied on redelivery.

use harness::cluster::Cluster;
use harness::http::{Request, Response};
use harness::{client, load, temp_dir, wait};
use serde_json::json;

use super::{SOON, amounts, counted, outcomes, payment, structured};
use crate::cases::assert_problem;

/// Repeats a request until the account has decided it.
fn decided(cluster: &Cluster, node: u64, request: &Request) -> Response {
    wait::until("the account decides", SOON, || {
        let reply = cluster.client(node).try_send(request).ok()?;
        let is_busy = matches!(reply.status, 503 | 504);
        (!is_busy || reply.text().contains("account-not-open")).then_some(reply)
    })
}

/// Sends to nodes 1 and 2, of which at least one forwards.
fn assert_early_payments_wait(cluster: &Cluster, account: &str) {
    let [first, second, zero] = [5, 7, 0].map(|it| payment(&it.to_string(), account, it));
    let early = structured(&json!([first, second, zero]));
    for node in [1, 2] {
        let reply = decided(cluster, node, &early);
        assert_problem(&reply, 503, "retryable-rejection");
        assert_eq!(reply.json()["rejection"], "account-not-open");
        assert!(counted(&mut cluster.node(node).client(), "commands", "retryable") > 0);
    }
    cluster.store_at(1, &client::open(account));
    assert_eq!(decided(cluster, 1, &early).status, 200);
    assert_eq!(amounts(&mut cluster.anywhere(), account), [5, 7]);

    // Redeliveries get the stored outcomes, although the closed account would now reject them as retryable.
    for (command, body) in [
        ("Withdraw", r#"{"amount_cents": 12}"#),
        ("CloseAccount", "{}"),
    ] {
        cluster.store_at(
            1,
            &Request::command("account", account, command, body).key(command),
        );
    }
    assert_eq!(
        outcomes(&decided(cluster, 2, &early)),
        [
            "accepted again",
            "accepted again",
            "amount-not-positive again"
        ]
    );
}

#[test]
fn an_early_payment_is_applied_by_its_repeat() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| load::patient(setup).set("CLUSTER__SHARDS", 1));
    cluster.start_all();
    cluster.transfer(0, 3);
    assert_early_payments_wait(&cluster, "forwarded");
    cluster.transfer(0, 1);
    assert_early_payments_wait(&cluster, "local");

    // Expect 504: a 503 would claim that nothing was applied, but one deposit is.
    cluster.store_at(1, &client::open("open"));
    let mixed = structured(&json!([payment("1", "late", 1), payment("2", "open", 2)]));
    wait::until("the open account is paid", SOON, || {
        let reply = decided(&cluster, 1, &mixed);
        let is_paid = reply.text().contains("1 of 2 commands");
        is_paid.then(|| assert_problem(&reply, 504, "outcome-unknown"))
    });
}
