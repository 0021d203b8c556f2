//! Validation on every entry point for commands.

use std::path::Path;
use std::time::Duration;

use harness::{temp_dir, wait};
use phalanx::node::NodeBuilder;
use phalanx::prelude::*;
use phalanx::testkit::TestResponse;
use serde_json::{Value, json};

use crate::members::Members;

const SOON: Duration = Duration::from_secs(60);
const TOO_MANY: &str = r#"{"quantity": 5000}"#;

#[derive(Debug)]
struct Cart;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Add {
        #[schemars(range(max = 99))]
        quantity: u32,
    },
    /// Has an effect add more to a cart than a client may.
    Restock { cart: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Added { quantity: u32 },
    Restocked { cart: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("the quantity is zero")]
    Nothing,
}

impl Aggregate for Cart {
    const TYPE: &'static str = "cart";
    const DESCRIPTION: &'static str = "A cart.";
    type State = ();
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &(), command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        Ok(vec![match command {
            Command::Add { quantity: 0 } => return Err(Rejection::Nothing),
            Command::Add { quantity } => Event::Added { quantity },
            Command::Restock { cart } => Event::Restocked { cart },
        }])
    }

    fn evolve(_: &mut (), _: &Event) {}

    fn effects(_: &(), event: &Event, effects: &mut Effects<'_, Self>) {
        if let Event::Restocked { cart } = event {
            effects.send::<Self>(cart, Command::Add { quantity: 5000 });
        }
    }
}

/// An earlier release of the cart, without the range.
#[derive(Debug)]
struct LaxCart;

#[derive(Debug, Deserialize, JsonSchema)]
enum LaxCommand {
    Add { quantity: u32 },
}

impl Aggregate for LaxCart {
    const TYPE: &'static str = Cart::TYPE;
    const DESCRIPTION: &'static str = Cart::DESCRIPTION;
    type State = ();
    type Command = LaxCommand;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &(), command: LaxCommand, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        let LaxCommand::Add { quantity } = command;
        Ok(vec![Event::Added { quantity }])
    }

    fn evolve(_: &mut (), _: &Event) {}
}

fn validating() -> NodeBuilder {
    Node::builder().aggregate::<Cart>()
}

fn add(node: &TestNode, id: &str, query: &str, key: Option<&str>, body: &str) -> TestResponse {
    let path = format!("/v1/aggregates/cart/{id}/commands/Add{query}");
    let request = node.request("POST", &path).json(body);
    match key {
        Some(key) => request.header("Idempotency-Key", key).send(),
        None => request.send(),
    }
}

fn batch(node: &TestNode, keys: Option<&str>, id: &str, quantity: u32) -> Value {
    let item = json!({"aggregate_type": "cart", "aggregate_id": id, "command": "Add",
        "body": {"quantity": quantity}, "idempotency_key": "k"});
    let mut batch = json!({"commands": [item]});
    if let Some(keys) = keys {
        batch["keys"] = keys.into();
    }
    node.request("POST", "/v1/commands")
        .json(batch)
        .send()
        .json()["results"][0]
        .take()
}

#[track_caller]
fn assert_refused(problem: &Value) {
    assert_eq!(problem["status"], 400, "{problem}");
    assert_eq!(problem["code"], "malformed-body", "{problem}");
    assert_eq!(problem["pointer"], "/quantity", "{problem}");
}

fn quantity(node: &TestNode, id: &str) -> Option<u64> {
    let events = node.get(&format!("/v1/aggregates/cart/{id}/events")).send();
    events.json()[0]["data"]["quantity"].as_u64()
}

#[test]
fn every_way_in_refuses_a_violation_and_stores_nothing() {
    let node = TestNode::start(validating());
    for query in [
        "",
        "?dry_run=true",
        "?wait=1s",
        "?delay=1ms",
        "?at=2020-01-01T00:00:00Z",
    ] {
        for key in [None, Some("k")] {
            assert_refused(&add(&node, "c", query, key, TOO_MANY).json());
        }
    }
    for keys in [None, Some("lasting")] {
        assert_refused(&batch(&node, keys, "c", 5000)["body"]);
    }
    let conditional = node.command("cart", "c", "Add", TOO_MANY);
    let conditional = conditional.header("If-Match", "\"7\"");
    assert_refused(&conditional.header("Idempotency-Key", "k").send().json());
    assert_eq!(quantity(&node, "c"), None);

    // The invalid command did not consume the idempotency key.
    assert_eq!(batch(&node, Some("lasting"), "c", 99)["status"], 201);
}

#[test]
fn a_forwarded_violation_is_refused() {
    let members = Members::new(validating);
    // Two of the three do not lead the cart's shard.
    for node in &members.start_all() {
        for key in [None, Some("k")] {
            let answer = wait::until("a leader answers", SOON, || {
                Some(add(node, "c", "", key, TOO_MANY)).filter(|answer| answer.status < 500)
            });
            assert_refused(&answer.json());
        }
    }
}

#[test]
fn an_effect_is_checked_when_it_is_made() {
    let node = TestNode::start(validating());
    let restock = node.command("cart", "a", "Restock", r#"{"cart": "b"}"#);
    let problem = restock.send().json();
    assert_eq!(problem["status"], 500, "{problem}");
    assert_eq!(problem["outcome"], "not_applied", "{problem}");
}

#[test]
fn what_was_accepted_before_is_still_replayed_and_delivered() {
    let directory = temp_dir();
    let start = |builder, data_dir: &Path| {
        TestNode::start_with(builder, |settings| {
            settings.node.data_dir = data_dir.join("data")
        })
    };
    let ways = [("plain", "", 201), ("later", "?delay=1ms", 202)];
    let node = start(Node::builder().aggregate::<LaxCart>(), directory.path());
    assert_eq!(node.request("POST", "/v1/effects/pause").send().status, 200);
    let first = ways.map(|(id, query, _)| add(&node, id, query, Some("k"), TOO_MANY).body);
    assert_eq!(
        batch(&node, Some("lasting"), "batched", 5000)["status"],
        201
    );
    drop(node);

    let node = start(validating(), directory.path());
    for ((id, query, status), first) in ways.into_iter().zip(first) {
        let again = add(&node, id, query, Some("k"), TOO_MANY);
        assert_eq!((again.status, &again.body), (status, &first));
        assert_eq!(again.header("Idempotent-Replay"), Some("true"));
        assert_refused(&add(&node, id, query, Some("new"), TOO_MANY).json());
    }
    assert_eq!(
        batch(&node, Some("lasting"), "batched", 5000)["replayed"],
        true
    );
    assert_eq!(
        node.request("POST", "/v1/effects/resume").send().status,
        200
    );
    assert_eq!(
        wait::until("the schedule", SOON, || quantity(&node, "later")),
        5000
    );
}
