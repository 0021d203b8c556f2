//! The sample publications, the test kit, their descriptions, and a mapping that fails.

use harness::wait;
use phalanx::domain::publications::{PaymentEvent, Payments};
use phalanx::domain::{Account, AccountEvent, Order, OrderEvent};
use phalanx::prelude::*;
use serde_json::{Value, json};

use super::SOON;

/// Publishes the internal events of accounts as they are, except for one amount.
#[derive(Debug)]
struct Ledger;

impl Publication for Ledger {
    const NAME: &'static str = "ledger";
    const VERSION: u16 = 2;
    const DESCRIPTION: &'static str = "Every event of every account.";

    type Event = AccountEvent;

    fn mappings() -> Mappings<AccountEvent> {
        Mappings::default().on::<Account>(|event, _| {
            assert_ne!(*event, deposited(13), "unlucky");
            Some(event.clone())
        })
    }
}

fn deposited(amount_cents: i64) -> AccountEvent {
    AccountEvent::MoneyDeposited {
        amount_cents,
        reference: None,
    }
}

fn call(node: &TestNode, method: &str, path: &str, body: Value) -> Value {
    let path = format!("/v1/subscriptions/{path}");
    node.request(method, &path).json(body).send().json()
}

fn store(node: &TestNode, kind: &str, id: &str, command: &str, body: impl std::fmt::Display) {
    let reply = node.command(kind, id, command, body).send().json();
    assert!(reply["position"].is_string(), "{reply}");
}

/// Pulls and acknowledges `count` events.
fn pull(node: &TestNode, count: usize) -> Vec<Value> {
    let mut events = Vec::new();
    wait::until("the events", SOON, || {
        let batch = call(node, "POST", "s/pull?wait=1s", json!({}));
        events.extend_from_slice(batch["events"].as_array().unwrap());
        call(
            node,
            "POST",
            "s/ack",
            json!({"ack_token": batch["ack_token"]}),
        );
        (events.len() >= count).then_some(())
    });
    events
}

#[test]
fn the_test_kit_gives_a_mapping_the_state_of_each_aggregate() {
    testkit::publishing::<Payments>()
        .given::<Account>("a", [deposited(5)])
        .given::<Account>("b", [deposited(100)])
        .when::<Account>("a", AccountEvent::MoneyWithdrawn { amount_cents: 2 })
        .then([])
        .when::<Order>("o", OrderEvent::OrderShipped {})
        .then([])
        .when::<Account>("a", deposited(7))
        .then([PaymentEvent::Received {
            account: "a".to_owned(),
            amount_cents: 7,
            balance_cents: 10,
        }]);
}

#[test]
#[should_panic(expected = "unlucky")]
fn the_test_kit_reports_a_mapping_that_panics() {
    drop(testkit::publishing::<Ledger>().when::<Account>("a", deposited(13)));
}

#[test]
fn shipping_is_described_and_carries_the_order() {
    let node = TestNode::start(Node::builder().samples());
    let described = node.get("/v1/publications").send().json();
    assert_eq!(
        described["publications"][2]["events"][0]["type"],
        "order.shipped"
    );
    let document = node.get("/asyncapi.json").send().json();
    let message = &document["channels"]["shipping"]["messages"]["order.shipped"];
    let data = message["payload"]["properties"]["data"]["$ref"]
        .as_str()
        .unwrap();
    assert!(document.pointer(&data[1..]).unwrap()["properties"]["lines"].is_object());

    let line = json!({"product": "tea", "quantity": 2, "unit_price_cents": 300});
    for (command, body) in [
        ("CreateOrder", json!({"customer": "ada"})),
        ("AddItem", line.clone()),
        ("Pay", json!({})),
        ("Ship", json!({})),
        ("Deliver", json!({})),
    ] {
        store(&node, "order", "o-1", command, body);
    }
    call(
        &node,
        "PUT",
        "s",
        json!({"publication": "shipping", "start": "start"}),
    );
    let data = json!({"order": "o-1", "customer": "ada", "lines": [line], "total_cents": 600});
    assert_eq!(pull(&node, 1)[0]["data"], data);
}

#[test]
fn a_mapping_that_panics_parks_only_its_aggregate() {
    let node = TestNode::start(
        Node::builder()
            .aggregate::<Account>()
            .publication::<Ledger>(),
    );
    call(&node, "PUT", "s", json!({"publication": "ledger"}));
    let opening = json!({"owner": "ada", "currency": "EUR"});
    store(&node, "account", "a", "OpenAccount", &opening);
    for amount in [13, 1] {
        let body = json!({"amount_cents": amount});
        store(&node, "account", "a", "Deposit", body);
    }
    store(&node, "account", "b", "OpenAccount", &opening);
    assert!(
        pull(&node, 2)
            .iter()
            .all(|it| it["type"] == "AccountOpened")
    );
    let letter = wait::until("the dead letter", SOON, || {
        let letters = node.get("/v1/subscriptions/s/dead-letters").send().json();
        letters["dead_letters"].get(0).cloned()
    });
    assert!(letter["reason"].to_string().contains("unlucky"), "{letter}");
    let skip = format!("s/dead-letters/{}/skip", letter["id"].as_str().unwrap());
    call(&node, "POST", &skip, json!({}));
    assert_eq!(pull(&node, 1)[0]["data"], json!({"amount_cents": 1}));
}

#[test]
fn the_dataschema_of_an_earlier_version_fits_its_events() {
    let builder = Node::builder().aggregate::<Account>();
    let node = TestNode::start(builder.publication::<Ledger>());
    let get = |rest: &str| {
        let path = format!("/v1/publications/ledger/events/{rest}");
        node.get(&path).send()
    };
    let [earlier, current] = ["AccountOpened/1", "AccountOpened/2"].map(|it| get(it).json());
    assert_eq!(earlier["properties"], current["properties"], "{earlier}");
    // Version 1's schema requires neither field, because either may have been added in version 2.
    assert_eq!(current["required"].as_array().unwrap().len(), 2);
    assert_eq!(earlier.get("required"), None);
    for version in ["0", "3", "65537", "one"] {
        assert_eq!(get(&format!("AccountOpened/{version}")).status, 404);
    }
    assert_eq!(get("Unknown/1").status, 404);
}

/// Stores several events for one command.
#[derive(Debug)]
struct Till;

#[derive(Debug, Deserialize, JsonSchema)]
enum TillCommand {
    Ring { amounts: Vec<i64> },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum TillEvent {
    Rung { amount: i64 },
}

impl Aggregate for Till {
    const TYPE: &'static str = "till";
    const DESCRIPTION: &'static str = "Adds up amounts.";

    type State = i64;
    type Command = TillCommand;
    type Event = TillEvent;
    type Rejection = <Account as Aggregate>::Rejection;

    fn decide(
        _: &i64,
        command: TillCommand,
        _: &Context<'_>,
    ) -> Result<Vec<TillEvent>, Self::Rejection> {
        let TillCommand::Ring { amounts } = command;
        Ok(amounts
            .into_iter()
            .map(|amount| TillEvent::Rung { amount })
            .collect())
    }

    fn evolve(total: &mut i64, TillEvent::Rung { amount }: &TillEvent) {
        *total += amount;
    }
}

#[derive(Debug)]
struct Totals;

impl Publication for Totals {
    const NAME: &'static str = "totals";
    const VERSION: u16 = 1;
    const DESCRIPTION: &'static str = "The total after each amount, except after 13.";

    type Event = TillEvent;

    fn mappings() -> Mappings<TillEvent> {
        Mappings::default().on_with_state::<Till>(|TillEvent::Rung { amount }, total, _| {
            assert_ne!(*amount, 13, "unlucky");
            Some(TillEvent::Rung { amount: *total })
        })
    }
}

#[test]
fn a_mapping_that_panics_costs_only_that_event_of_a_command() {
    let node = TestNode::start(Node::builder().aggregate::<Till>().publication::<Totals>());
    call(&node, "PUT", "s", json!({"publication": "totals"}));
    store(&node, "till", "t", "Ring", json!({"amounts": [1, 13, 100]}));
    assert_eq!(pull(&node, 1)[0]["data"], json!({"amount": 1}));
    let letter = wait::until("the dead letter", SOON, || {
        let letters = node.get("/v1/subscriptions/s/dead-letters").send().json();
        letters["dead_letters"].get(0).cloned()
    });
    assert_eq!(letter["sequence_number"], 2);
    let skip = format!("s/dead-letters/{}/skip", letter["id"].as_str().unwrap());
    call(&node, "POST", &skip, json!({}));
    assert_eq!(pull(&node, 1)[0]["data"], json!({"amount": 114}));
}

#[test]
#[should_panic(expected = "maps `account`, which is not a registered aggregate type")]
fn a_publication_of_an_unknown_type_is_refused() {
    drop(TestNode::start(
        Node::builder().aggregate::<Order>().publication::<Ledger>(),
    ));
}
