//! A rejection without a reply is listed, by a node and by the test kit alike.

use harness::client::{self, get};
use phalanx::domain::{Account, AccountCommand, AccountEvent};
use phalanx::prelude::*;
use serde_json::json;

use super::deployment::rest;

/// Charges each new account twice, which it cannot pay. Only the first rejection is normal.
fn fees(
    _: &<Account as Aggregate>::State,
    event: &AccountEvent,
    effects: &mut Effects<'_, Account>,
) {
    if let AccountEvent::AccountOpened { .. } = event {
        let id = effects.aggregate_id();
        let fee = || AccountCommand::Withdraw { amount_cents: 300 };
        effects.send::<Account>(id, fee()).ignore_rejection();
        effects.send::<Account>(id, fee());
    }
}

#[test]
fn only_a_rejection_that_is_not_ignored_is_listed() {
    let builder = Node::builder().aggregate::<Account>();
    let node = TestNode::start(builder.reactor::<Account>("fees", fees));
    let mut http = super::deployment::client(&node);
    client::expect_success(&mut http, &client::open("a"));
    rest(&mut http, |parked| parked == 0);
    let page = get(&mut http, "/v1/effects?state=rejected");
    assert_eq!(page["totals"]["rejected"], 1);
    let entry = &page["effects"][0];
    assert_eq!(entry["id"], "account:a:1:1");

    let mut world = testkit::world().reactor::<Account>("fees", fees);
    let open = json!({"OpenAccount": {"owner": "Ada", "currency": "EUR"}});
    let open = serde_json::from_value(open).unwrap();
    world.send::<Account>("a", open).unwrap();
    let [listed] = world.rejected_effects() else {
        panic!("{:?}", world.rejected_effects())
    };
    assert_eq!(
        json!([listed.source, listed.command, listed.rejection]),
        json!([entry["source"], entry["command"], entry["rejection"]])
    );
}
