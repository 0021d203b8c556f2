//! One member runs this test binary, which has a faulty `evolve`, and is then rolled back.

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{client, temp_dir, wait};
use phalanx::domain::{Account, Order, OrderCommand, OrderEvent, OrderRejection, OrderState};
use phalanx::prelude::*;
use serde_json::{Value, json};

use crate::program;

const MAIN: &str = "cluster::canary::program";
const CANARY: u64 = 3;

/// The sample order, but it treats a cancellation as a payment.
#[derive(Debug)]
struct FaultyOrder;

impl Aggregate for FaultyOrder {
    const TYPE: &'static str = Order::TYPE;
    const DESCRIPTION: &'static str = Order::DESCRIPTION;
    type State = OrderState;
    type Command = OrderCommand;
    type Event = OrderEvent;
    type Rejection = OrderRejection;

    fn decide(
        state: &OrderState,
        command: OrderCommand,
        context: &Context<'_>,
    ) -> Result<Vec<OrderEvent>, OrderRejection> {
        Order::decide(state, command, context)
    }

    fn evolve(state: &mut OrderState, event: &OrderEvent) {
        match event {
            OrderEvent::OrderCancelled { .. } => {
                Order::evolve(state, &OrderEvent::OrderPaid { total_cents: 0 });
            }
            event => Order::evolve(state, event),
        }
    }
}

#[test]
#[ignore = "not a test: the program that the test of this module starts"]
fn program() {
    let node = || {
        Node::builder()
            .aggregate::<Account>()
            .aggregate::<FaultyOrder>()
    };
    program::run("canary", node);
}

fn deploy(cluster: &mut Cluster, setup: &NodeSetup) {
    let running = cluster.nodes.last_mut().expect("there are nodes");
    running.take().expect("it runs").stop();
    *running = Some(setup.start());
}

fn command(id: &str, name: &str, body: &Value) -> Request {
    Request::command("order", id, name, body.to_string())
}

/// Stores a 40-line order whose 256th event cancels it. Returns that event's position.
fn cancelled_order(cluster: &Cluster, id: &str) -> String {
    let mut http = cluster.anywhere();
    let mut store = |number: u64, name, body| {
        client::store(
            &mut http,
            &command(id, name, &body).key(&number.to_string()),
        )
    };
    store(1, "CreateOrder", json!({"customer": "ada"}));
    for number in 2..256 {
        let product = format!("product-{}", number % 40);
        let line = json!({"product": product, "quantity": 1, "unit_price_cents": 100});
        store(number, "AddItem", line);
    }
    store(256, "Cancel", json!({"reason": "too late"}))
}

/// Reads an order's status on the canary node.
fn status(cluster: &Cluster, id: &str, position: &str) -> Value {
    let read = Request::get(&format!("/v1/aggregates/order/{id}?after={position}"));
    wait::until("the node of the canary answers", SOON, || {
        cluster.transfer(0, CANARY);
        let order = cluster.send(CANARY, &read).json();
        (order["served_by"]["node"] == CANARY).then(|| order["state"]["status"].clone())
    })
}

#[test]
fn a_cancelled_order_stays_cancelled_after_a_rollback() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        harness::load::patient(setup)
            .set("CLUSTER__SHARDS", 1)
            .set("PROJECTIONS__ENABLED", false)
    });
    let stock = cluster.setups.last().expect("there are nodes").clone();
    deploy(&mut cluster, &program::node(stock.clone(), MAIN));

    cluster.transfer(0, 1);
    let followed = cancelled_order(&cluster, "followed");
    cluster.wait_log(
        CANARY,
        "replayed state differs from the one that earlier code recorded",
    );
    cluster.transfer(0, CANARY);
    let led = cancelled_order(&cluster, "led");
    assert_eq!(status(&cluster, "led", &led), "paid");

    deploy(&mut cluster, &stock);
    for (id, position) in [("followed", followed), ("led", led)] {
        assert_eq!(status(&cluster, id, &position), "cancelled", "{id}");
        let shipped = cluster.send(CANARY, &command(id, "Ship", &json!({})));
        let answer = shipped.text();
        assert!(answer.contains("order-not-open"), "{id}: {answer}");
    }
}
