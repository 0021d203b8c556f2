//! An application's own inbox: several commands, mistakes of the mapping, failing targets, and the test kit.

use std::sync::atomic::{AtomicI64, Ordering};

use harness::cases::assert_problem;
use harness::client;
use harness::http::{Client, Request, Response};
use harness::inbox::{amounts, event, outcomes};
use phalanx::domain::{Account, AccountCommand, AccountRejection, Transfer, TransferCommand};
use phalanx::prelude::*;
use serde_json::{Value, json};

/// Accepts numbers up to 9, but panics on 7.
#[derive(Debug)]
struct Fragile;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum FragileCommand {
    Take {
        #[schemars(range(max = 9))]
        number: u8,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum FragileEvent {
    Taken {},
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum FragileRejection {
    #[error("zero")]
    Zero,
}

impl Aggregate for Fragile {
    const TYPE: &'static str = "fragile";
    const DESCRIPTION: &'static str = "Panics at 7.";

    type State = u64;
    type Command = FragileCommand;
    type Event = FragileEvent;
    type Rejection = FragileRejection;

    fn decide(
        _: &u64,
        FragileCommand::Take { number }: FragileCommand,
        _: &Context<'_>,
    ) -> Result<Vec<FragileEvent>, FragileRejection> {
        match number {
            0 => Err(FragileRejection::Zero),
            7 => panic!("seven"),
            _ => Ok(vec![FragileEvent::Taken {}]),
        }
    }

    fn evolve(count: &mut u64, _: &FragileEvent) {
        *count += 1;
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum TestEvent {
    #[serde(alias = "deposits")]
    Pay {
        payments: Vec<(String, i64)>,
    },
    Take {
        number: u8,
    },
    Subject {},
    Transfer {},
    Early {},
    Panic {},
    Impure {},
}

#[derive(Debug)]
struct Tests;

fn deposit(amount_cents: i64) -> AccountCommand {
    AccountCommand::Deposit {
        amount_cents,
        reference: None,
    }
}

impl Inbox for Tests {
    const NAME: &'static str = "tests";
    const DESCRIPTION: &'static str = "Does what its events say.";

    type Event = TestEvent;

    fn map(event: TestEvent, attributes: &inbox::Attributes, commands: &mut inbox::Commands) {
        static CALLS: AtomicI64 = AtomicI64::new(0);
        match event {
            TestEvent::Pay { payments } => {
                for (account, amount) in payments {
                    commands.send_retryable::<Account>(&account, deposit(amount), &[]);
                }
            }
            TestEvent::Take { number } => {
                commands.send_retryable::<Account>("a", deposit(number.into()), &[]);
                commands.send_retryable::<Fragile>("f", FragileCommand::Take { number }, &[]);
            }
            TestEvent::Subject {} => {
                match (&attributes.subject, attributes.extensions.get("cents")) {
                    (Some(id), Some(cents)) => {
                        commands.send_retryable::<Account>(id, deposit(cents.parse().unwrap()), &[])
                    }
                    _ => commands.refuse("it needs a subject and cents"),
                }
            }
            TestEvent::Transfer {} => {
                let (from, to) = ("a".to_owned(), "b".to_owned());
                let start = TransferCommand::StartTransfer {
                    from,
                    to,
                    amount_cents: 1,
                };
                commands.send_retryable::<Transfer>("t", start, &[]);
            }
            TestEvent::Early {} => {
                let early = [AccountRejection::AccountNotOpen];
                commands.send_retryable::<Account>("late", deposit(5), &early);
            }
            TestEvent::Panic {} => panic!("a bug"),
            TestEvent::Impure {} => {
                commands.send_retryable::<Account>(
                    "a",
                    deposit(CALLS.fetch_add(1, Ordering::Relaxed)),
                    &[],
                );
            }
        }
    }
}

fn start() -> (TestNode, Client) {
    let builder = Node::builder()
        .aggregate::<Account>()
        .aggregate::<Fragile>();
    let node = TestNode::start(builder.inbox::<Tests>());
    let mut http = Client::new(node.url().trim_start_matches("http://").parse().unwrap());
    client::store(&mut http, &client::open("a"));
    client::store(&mut http, &client::open("b"));
    (node, http)
}

fn send(http: &mut Client, events: Value) -> Response {
    http.send_once(&Request::post("/v1/inbox/tests", events.to_string()))
}

fn pay(id: &str, payments: Value) -> Value {
    event(id, "pay", json!({"payments": payments}))
}

#[test]
fn a_retryable_rejection_leaves_no_receipt() {
    let (_node, mut http) = start();
    let early = event("1", "early", json!({}));
    assert_problem(&send(&mut http, early.clone()), 503, "retryable-rejection");
    client::store(&mut http, &client::open("late"));
    assert_eq!(outcomes(&send(&mut http, early)), ["accepted"]);
}

#[test]
fn each_command_of_an_event_has_its_own_outcome_also_when_the_mapping_grows() {
    let (_node, mut http) = start();
    let reply = send(&mut http, pay("1", json!([["a", 5], ["a", 0], ["a", 5]])));
    assert_eq!(
        outcomes(&reply),
        ["accepted", "amount-not-positive", "accepted"]
    );

    // Simulates a new release whose mapping adds one command at each end.
    let grown = pay(
        "1",
        json!([["b", 1], ["a", 5], ["a", 0], ["a", 5], ["a", 2]]),
    );
    let again = [
        "accepted again",
        "amount-not-positive again",
        "accepted again",
    ];
    let expected = [&["accepted"][..], &again, &["accepted"]].concat();
    assert_eq!(outcomes(&send(&mut http, grown)), expected);
    assert_eq!(amounts(&mut http, "a"), [5, 5, 2]);

    let mut by_subject = event("2", "subject", Value::Null);
    (by_subject["subject"], by_subject["cents"]) = (json!("b"), json!(3));
    let by_alias = event("3", "deposits", json!({"payments": [["b", 4]]}));
    send(&mut http, json!([by_subject, by_alias]));
    assert_eq!(amounts(&mut http, "b"), [1, 3, 4]);
}

#[test]
fn a_mapping_that_fails_or_refuses_stops_its_whole_request() {
    let (_node, mut http) = start();
    let good = pay("1", json!([["a", 5]]));
    for (bad, status, code, words) in [
        (event("2", "panic", json!({})), 500, "internal", "a bug"),
        (
            event("2", "transfer", json!({})),
            503,
            "not-ready",
            "`StartTransfer` for `transfer`",
        ),
        (
            event("2", "subject", json!({})),
            400,
            "malformed-body",
            "needs a subject",
        ),
        (
            pay("2", json!(vec![("a", 1); 10_000])),
            413,
            "content-too-large",
            "10000",
        ),
    ] {
        let reply = send(&mut http, json!([good, bad]));
        assert_problem(&reply, status, code);
        assert!(reply.text().contains(words), "{}", reply.text());
    }
    assert_eq!(outcomes(&send(&mut http, good)), ["accepted"]);
    assert_eq!(amounts(&mut http, "a"), [5]);
}

#[test]
fn a_command_without_an_outcome_fails_the_request_and_says_what_was_done() {
    let (_node, mut http) = start();
    for (number, status, code) in [
        (10, 400, "malformed-body"),
        (7, 500, "aggregate-quarantined"),
    ] {
        for _attempt in 0..2 {
            let take = event(&number.to_string(), "take", json!({"number": number}));
            let reply = send(&mut http, take);
            assert_eq!((reply.status, &*reply.code()), (status, code));
            assert_eq!(reply.json()["outcome"], "unknown");
            let words = "`Take` for fragile/f; 1 of 2 commands";
            assert!(reply.text().contains(words), "{}", reply.text());
        }
    }
    assert_eq!(amounts(&mut http, "a"), [10, 7]);
}

#[test]
#[should_panic(expected = "two inboxes called `tests`")]
fn a_node_does_not_start_with_two_inboxes_of_one_name() {
    let builder = Node::builder().aggregate::<Account>();
    drop(TestNode::start(builder.inbox::<Tests>().inbox::<Tests>()));
}

#[test]
fn the_test_kit_passes_what_is_true_and_fails_on_anything_else() {
    const PAY: &str = r#"{"payments": [["a", 1], ["b", 2]]}"#;
    let when = |event_type: &str, data: &str| testkit::receiving::<Tests>().when(event_type, data);
    let only_a =
        |commands: &mut inbox::Commands| commands.send_retryable::<Account>("a", deposit(1), &[]);
    when("pay", PAY)
        .then(|commands| {
            only_a(commands);
            commands.send_retryable::<Account>("b", deposit(2), &[]);
        })
        .when("pay", r#"{"payments": 1}"#)
        .then_refused("invalid type")
        .when("other", "{}")
        .then_ignored()
        .with("subject", "a")
        .with("cents", "1")
        .when("subject", "{}")
        .then(only_a);

    let wrong: [&dyn Fn() -> testkit::Receiving; 7] = [
        &|| when("pay", PAY).then(only_a),
        &|| when("pay", PAY).then_ignored(),
        &|| when("pay", PAY).then_refused(""),
        &|| when("other", "{}").then(|_| {}),
        &|| when("subject", "{}").then_refused("other words"),
        &|| when("panic", "{}").then_refused("a bug"),
        &|| {
            when("impure", "{}")
                .then(|commands| commands.send_retryable::<Account>("a", deposit(0), &[]))
        },
    ];
    for (place, test) in wrong.into_iter().enumerate() {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(test));
        assert!(outcome.is_err(), "{place}");
    }
}

#[derive(Debug)]
struct Plain;

impl inbox::JsonInbox for Plain {
    const NAME: &'static str = "plain";
    const DESCRIPTION: &'static str = "Deposits `cents`.";

    type Body = std::collections::BTreeMap<String, i64>;

    fn id(_: &Self::Body, headers: &inbox::Headers) -> Option<String> {
        headers.get("x-delivery").cloned()
    }

    fn map(body: Self::Body, _: &inbox::Headers, commands: &mut inbox::Commands) {
        commands.send_retryable::<Account>("a", deposit(body["cents"]), &[]);
    }
}

#[test]
fn a_json_inbox_applies_each_id_once() {
    let node = TestNode::start(Node::builder().aggregate::<Account>().json_inbox::<Plain>());
    let mut http = Client::new(node.url().trim_start_matches("http://").parse().unwrap());
    client::store(&mut http, &client::open("a"));
    for (id, body, status) in [
        ("1", r#"{"cents": 1}"#, 200),
        ("1", r#"{"cents": 1}"#, 200),
        ("1", r#"{"cents": 9}"#, 409),
        ("%31", r#"{"cents": 2}"#, 200),
        ("", r#"{"cents": 3}"#, 400),
        ("4", r#"{"cents": "4"}"#, 400),
        ("5", "{}", 500),
    ] {
        let request = Request::post("/v1/inbox/plain", body).header("X-Delivery", id);
        assert_eq!(http.send(&request).status, status, "{body}");
    }
    assert_eq!(amounts(&mut http, "a"), [1, 2]);
}
