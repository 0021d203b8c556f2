//! `Aggregate::UNIQUE` on a node. Behaviour shared with modules is tested in `tests/api`.

mod cost;

use harness::client::expect_success;
use harness::http::{Client as Http, Request};
use harness::unique::{set, set_together};
use phalanx::client::SendError;
use phalanx::prelude::*;
use serde_json::{Value, json};

/// One aggregate type, with or without unique constraints.
#[derive(Debug)]
struct User<const IS_UNIQUE: bool>;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    email: String,
    handles: Vec<String>,
}

/// Both the command and the event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Change {
    Set { email: String, handles: Vec<String> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("never")]
    Never {},
}

const FUNCTIONS: &[Unique<State>] = &[
    Unique::one("email", |state: &State, _id| {
        assert_ne!(state.email, "panic");
        Some(state.email.to_lowercase())
    }),
    // Unique within a partition.
    Unique::many("handle", |state: &State, id| {
        let team = id.split_once('!').map_or("", |(team, _)| team);
        state
            .handles
            .iter()
            .map(|it| format!("{team}!{it}"))
            .collect()
    }),
];

impl<const IS_UNIQUE: bool> Aggregate for User<IS_UNIQUE> {
    const TYPE: &'static str = "user";
    const DESCRIPTION: &'static str = "Has an address and handles.";
    const UNIQUE: &'static [Unique<State>] = if IS_UNIQUE { FUNCTIONS } else { &[] };

    type State = State;
    type Command = Change;
    type Event = Change;
    type Rejection = Rejection;

    fn decide(_: &State, change: Change, _: &Context<'_>) -> Result<Vec<Change>, Rejection> {
        Ok(vec![change])
    }

    fn evolve(state: &mut State, Change::Set { email, handles }: &Change) {
        state.email.clone_from(email);
        state.handles.clone_from(handles);
    }

    fn erase(_: &State, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        Ok(())
    }
}

fn program<const IS_UNIQUE: bool>() -> NodeBuilder {
    Node::builder().aggregate::<User<IS_UNIQUE>>()
}

fn http(node: &TestNode) -> Http {
    Http::new(node.url().trim_start_matches("http://").parse().unwrap())
}

/// Each letter is a handle.
fn fields(email: &str, letters: &str) -> Value {
    let handles: Vec<char> = letters.chars().collect();
    json!({"email": email, "handles": handles})
}

#[track_caller]
fn assert_taken(http: &mut Http, request: &Request, unique: &str) {
    let problem = http.send(request).json();
    assert_eq!(problem["rejection"], "value-taken", "{problem}");
    assert_eq!(problem["unique"], unique);
}

#[test]
fn a_new_test_node_takes_a_value_without_a_retry_and_the_client_gets_the_rejection() {
    let node = TestNode::start(program::<true>());
    let first = node.command("user", "ada", "Set", fields("a@x", "")).send();
    assert_eq!(first.status, 201, "{}", first.body);
    let client = node.client();
    let change = Change::Set {
        email: "A@x".into(),
        handles: Vec::new(),
    };
    let sent = node.block_on(client.send::<User<true>>("bob", change));
    let Err(SendError::NotApplied(error)) = sent else {
        panic!("not refused: {:?}", sent.err());
    };
    assert_eq!(error.rejection(), Some("value-taken"));
    assert!(!error.is_retryable());
}

#[test]
fn the_client_finds_the_holder_of_a_value() {
    let node = TestNode::start(program::<true>());
    expect_success(&mut http(&node), &set("ada", &fields("A@x", "")));
    let client = node.client();
    let holder = |name: &str, value: &str| node.block_on(client.holder::<User<true>>(name, value));
    assert_eq!(holder("email", "a@x").unwrap().as_deref(), Some("ada"));
    assert_eq!(holder("email", "A@x").unwrap(), None);
    let misspelt = holder("mail", "a@x").unwrap_err();
    assert_eq!(misspelt.code(), "unknown-unique-function");
}

#[test]
fn values_are_taken_swapped_and_freed_across_shards() {
    let node = TestNode::start_with(program::<true>(), |settings| settings.cluster.shards = 4);
    let http = &mut http(&node);
    expect_success(http, &set("t!ada", &fields("a@x", "ab")));
    assert_taken(http, &set("t!bob", &fields("b@x", "bc")), "handle");
    expect_success(http, &set("u!eve", &fields("e@x", "bc")));
    assert_eq!(http.send(&set("t!bob", &fields("b@x", "c"))).status, 201);
    let swap = [
        ("t!ada", fields("b@x", "c")),
        ("t!bob", fields("a@x", "ab")),
    ];
    expect_success(http, &set_together(&swap));

    let dry_run = Request::command(
        "user",
        "u!eve",
        "Set?dry_run=true",
        fields("A@x", "").to_string(),
    );
    assert_taken(http, &dry_run, "email");
    assert_eq!(node.erase("user", "t!bob").send().status, 200);
    expect_success(http, &dry_run);
    expect_success(http, &set("t!ada", &fields("a@x", "abc")));
    assert_taken(http, &set("u!eve", &fields("A@x", "")), "email");
}

#[test]
fn a_transaction_that_occupies_every_actor_can_claim_its_values() {
    let node = TestNode::start_with(program::<true>(), |settings| {
        settings.actors.max_resident = 1;
        settings.actors.max_concurrent_activations = 1;
    });
    let http = &mut http(&node);
    let both = [("t!ada", fields("a@x", "")), ("t!bob", fields("b@x", ""))];
    expect_success(http, &set_together(&both));
    assert_taken(http, &set("eve", &fields("a@x", "")), "email");
}

#[test]
fn a_command_that_holds_the_last_permit_can_claim_values_and_ask_their_holders() {
    let node = TestNode::start_with(program::<true>(), |settings| {
        settings.actors.max_in_flight = 1;
        settings.actors.max_in_flight_per_shard = 1;
        settings.actors.max_in_flight_per_aggregate = 1;
    });
    let http = &mut http(&node);
    expect_success(http, &set("ada", &fields("a@x", "abc")));
    assert_taken(http, &set("bob", &fields("a@x", "")), "email");
}

#[test]
fn the_first_event_gains_a_value_that_the_default_state_has() {
    let node = TestNode::start(program::<true>());
    let http = &mut http(&node);
    expect_success(http, &set("ada", &fields("", "")));
    assert_taken(http, &set("bob", &fields("", "")), "email");
}

#[test]
fn a_function_that_panics_or_gives_too_many_values_fails_only_its_command() {
    let node = TestNode::start(program::<true>());
    let http = &mut http(&node);
    expect_success(http, &set("ada", &fields("a@x", "")));
    for body in [fields("panic", ""), fields("b@x", "abcdefghijklmnopq")] {
        let problem = http.send_once(&set("ada", &body).key("k")).json();
        assert_eq!(problem["code"], "internal", "{problem}");
        assert_taken(http, &set("bob", &fields("a@x", "")), "email");
    }
    let reply = expect_success(http, &set("ada", &fields("b@x", "abcdefghijklmnop")));
    assert_eq!(reply.json()["sequence_number"], 2);
}

#[test]
fn a_build_that_adds_the_functions_covers_the_existing_states() {
    let directory = harness::temp_dir();
    let start = |builder: NodeBuilder| {
        TestNode::start_with(builder, |settings| {
            settings.node.data_dir = directory.path().join("data");
            settings.cluster.shards = 4;
        })
    };
    let node = start(program::<false>());
    for id in ["ada", "twin"] {
        expect_success(&mut http(&node), &set(id, &fields("a@x", "")));
    }
    drop(node);

    let node = start(program::<true>());
    let (http, wanted) = (&mut http(&node), set("eve", &fields("a@x", "")));
    for id in ["ada", "twin"] {
        assert_taken(http, &wanted, "email");
        expect_success(http, &set(id, &fields(id, "")));
    }
    expect_success(http, &wanted);
}
