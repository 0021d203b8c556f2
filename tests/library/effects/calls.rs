//! Calls on one node: their outcomes, and providers that fail, hang or are gone.

mod cart;
mod failover;

use std::collections::BTreeSet;
use std::io;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use harness::backup::Ran;
use harness::node::binary;
use harness::{temp_dir, wait};
use phalanx::prelude::*;
use phalanx::settings::CallSettings;
use serde_json::{Value, json};

use self::cart::{Cart, Charge, Mail, Receipt, Step};
use super::SOON;

fn receipt(id: impl ToString) -> Result<Receipt, CallError> {
    Ok(Receipt { id: id.to_string() })
}

fn of_charge(settings: &mut Settings) -> &mut CallSettings {
    settings.calls.entry("charge".to_owned()).or_default()
}

/// A provider that records the key of each attempt.
#[derive(Clone, Default)]
struct Provider {
    keys: Arc<Mutex<Vec<String>>>,
    is_up: Arc<AtomicBool>,
}

impl Provider {
    fn attempts(&self) -> Vec<String> {
        self.keys.lock().unwrap().clone()
    }

    fn serve(&self, builder: NodeBuilder) -> NodeBuilder {
        let provider = self.clone();
        builder.call(move |charge: Charge, attempt| {
            provider.keys.lock().unwrap().push(attempt.key().to_owned());
            let is_up = provider.is_up.load(Ordering::SeqCst);
            async move {
                match (is_up, charge.cents) {
                    (false, _) => Err(io::Error::other("the bank is down").into()),
                    (true, 0) => Err(CallError::rejected("card-declined")),
                    (true, cents) => receipt(cents),
                }
            }
        })
    }
}

/// `command` may end in a query string.
fn send(node: &TestNode, id: &str, command: &str, body: &Value) -> Value {
    let path = format!("/v1/aggregates/cart/{id}/commands/{command}");
    node.request("POST", &path).json(body).send().json()
}

fn post(node: &TestNode, path: &str) -> Value {
    let answer = node.request("POST", path).send();
    assert_eq!(answer.status, 200, "{path}: {}", answer.body);
    answer.json()
}

/// Waits for the reply to the first call of a cart, and gives its fields.
fn reply(node: &TestNode, id: &str) -> Value {
    wait::until("the cart has its reply", SOON, || {
        let events = node.get(&format!("/v1/aggregates/cart/{id}/events"));
        Some(events.send().json().get(1)?["data"].clone())
    })
}

fn charge_status(node: &TestNode) -> Value {
    node.get("/v1/calls").send().json()["calls"][0].take()
}

fn parked(node: &TestNode, count: usize) -> Vec<Value> {
    wait::until("the calls are parked", SOON, || {
        let page = node.get("/v1/effects?state=parked").send().json();
        Some(page["effects"].as_array()?.clone()).filter(|all| all.len() == count)
    })
}

#[test]
fn an_output_and_a_rejection_return_to_the_saga() {
    let provider = Provider::default();
    provider.is_up.store(true, Ordering::SeqCst);
    let node = TestNode::start(provider.serve(Node::builder().aggregate::<Cart>()));

    let paid = send(&node, "a", "Pay?wait=9s", &json!({"cents": 5}));
    assert_eq!(paid["outcome"]["events"], json!([{"type": "Paid"}]));
    assert_eq!(reply(&node, "a"), json!({"receipt": {"id": "5"}}));
    let declined = send(&node, "b", "Pay?wait=9s", &json!({"cents": 0}));
    assert_eq!(declined["outcome"]["rejections"], json!(["card-declined"]));
    assert_eq!(reply(&node, "b"), json!({"why": "card-declined"}));

    send(&node, "c", "Pay?dry_run=true", &json!({"cents": 5}));
    let again = send(&node, "a", "Pay?wait=9s", &json!({"cents": 5}));
    assert_eq!(again["settled"], true);
    let keys = provider.attempts();
    assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (3, 3));
}

#[test]
fn a_dead_provider_is_visible_and_stops_nothing_else() {
    let provider = Provider::default();
    let builder = provider.serve(Node::builder().aggregate::<Cart>());
    let builder = builder.call(|_: Mail, _| async { Ok(()) });
    let node = TestNode::start_with(builder, |settings| settings.effects.max_in_flight = 8);
    for cents in 1..=20 {
        send(&node, &cents.to_string(), "Pay", &json!({"cents": cents}));
    }
    let status = wait::until("the breaker opens", SOON, || {
        Some(charge_status(&node)).filter(|it| it["breaker"] == "open" && it["waiting"] == 8)
    });
    assert_eq!(status["last_error"], "the bank is down");
    let mut cli = Command::new(binary());
    cli.args(["effects", "calls", "--url", &node.url()]);
    let shown = Ran::of(cli).out;
    assert!(shown.contains("the bank is down"), "{shown}");
    let metrics = node.get("/metrics").send().body;
    let failures = r#"phalanx_call_attempts_total{call="charge",result="failed"}"#;
    assert!(metrics.contains(failures), "{metrics}");
    let alerted = "phalanx_call_breaker_open";
    let series = format!(r#"{alerted}{{call="charge"}}"#);
    assert!(metrics.contains(&series), "{metrics}");
    assert!(include_str!("../../../config/monitoring/alerts.yml").contains(alerted));

    let greeted = send(&node, "1", "Greet?wait=9s", &json!({}));
    assert_eq!(greeted["outcome"]["events"], json!([{"type": "Greeted"}]));

    provider.is_up.store(true, Ordering::SeqCst);
    for cents in 2..=20 {
        let id = cents.to_string();
        assert_eq!(reply(&node, &id), json!({"receipt": {"id": id}}));
    }
    wait::until("nothing is pending", SOON, || {
        (node.get("/v1/effects").send().json()["effects"] == json!([])).then_some(())
    });
    assert_eq!(BTreeSet::from_iter(provider.attempts()).len(), 20);
    let status = charge_status(&node);
    assert_eq!(status["breaker"], "closed");
    assert_eq!(status["last_error"], Value::Null);
}

#[test]
fn a_healthy_call_overtakes_calls_that_always_fail() {
    let builder = Node::builder().aggregate::<Cart>();
    let node = TestNode::start(builder.call(|charge: Charge, _| async move {
        match charge.cents {
            13 => Err(CallError::retry("no such tenant")),
            cents => receipt(cents),
        }
    }));
    for cart in 0..40 {
        send(&node, &cart.to_string(), "Pay", &json!({"cents": 13}));
    }
    wait::until("the breaker opens", SOON, || {
        Some(charge_status(&node)).filter(|it| it["breaker"] == "open")
    });
    send(&node, "healthy", "Pay", &json!({"cents": 5}));
    assert_eq!(reply(&node, "healthy"), json!({"receipt": {"id": "5"}}));
}

#[test]
fn a_handler_that_panics_hangs_or_blocks_is_tried_again() {
    // Never sent to: it blocks its receiver until the test ends.
    let (_end, ended) = mpsc::channel::<()>();
    let ended = Arc::new(Mutex::new(ended));
    let builder = Node::builder().aggregate::<Cart>();
    let builder = builder.call(move |_: Charge, attempt| {
        let ended = Arc::clone(&ended);
        async move {
            match attempt.number() {
                1 => panic!("a bug"),
                2 => std::future::pending().await,
                _ if ended.try_lock().is_ok_and(|it| it.recv().is_err()) => receipt("too late"),
                _ => receipt("at last"),
            }
        }
    });
    let node = TestNode::start_with(builder, |settings| of_charge(settings).timeout_ms = 500);
    send(&node, "a", "Pay", &json!({"cents": 5}));
    assert_eq!(reply(&node, "a"), json!({"receipt": {"id": "at last"}}));
    assert_eq!(node.get("/livez").send().status, 200);
}

#[test]
fn pausing_does_not_repeat_a_running_call() {
    let provider = Provider::default();
    let shared = provider.clone();
    let builder = Node::builder().aggregate::<Cart>();
    let node = TestNode::start(builder.call(move |_: Charge, attempt| {
        let provider = shared.clone();
        async move {
            provider.keys.lock().unwrap().push(attempt.key().to_owned());
            while !provider.is_up.load(Ordering::SeqCst) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            receipt("slow")
        }
    }));
    send(&node, "a", "Pay", &json!({"cents": 5}));
    wait::until("the handler runs", SOON, || provider.attempts().pop());
    post(&node, "/v1/effects/pause");
    post(&node, "/v1/effects/resume");
    provider.is_up.store(true, Ordering::SeqCst);
    assert_eq!(reply(&node, "a"), json!({"receipt": {"id": "slow"}}));
    assert_eq!(provider.attempts().len(), 1);
}

#[test]
fn an_old_call_is_parked_until_an_operator_retries_or_rejects_it() {
    let provider = Provider::default();
    let builder = provider.serve(Node::builder().aggregate::<Cart>());
    let node = TestNode::start_with(builder, |settings| of_charge(settings).give_up_after_s = 5);
    for id in ["a", "b"] {
        send(&node, id, "Pay", &json!({"cents": 5}));
    }
    let reason = parked(&node, 2)[0]["reason"].to_string();
    assert!(reason.contains("give_up_after_s"), "{reason}");
    // The `history:` permission reveals the reason, so it omits the error, which may concern another customer.
    assert!(!reason.contains("the bank is down"), "{reason}");
    assert_eq!(charge_status(&node)["last_error"], "the bank is down");

    provider.is_up.store(true, Ordering::SeqCst);
    post(&node, "/v1/effects/cart:a:1:0/reject");
    assert_eq!(reply(&node, "a"), json!({"why": "given-up"}));
    post(&node, "/v1/effects/cart:b:1:0/retry");
    assert_eq!(reply(&node, "b"), json!({"receipt": {"id": "5"}}));
    assert!(BTreeSet::from_iter(provider.attempts()).len() <= 2);
}

#[test]
fn mistakes_are_named() {
    let builder = Node::builder().aggregate::<Cart>();
    let huge = |_: Charge, _: Attempt| async { receipt("x".repeat(70_000)) };
    let node = TestNode::start(builder.call(huge));
    for (command, cause) in [
        ("Greet", "the call `mail` has no handler"),
        ("Mistake", "needs a field `why` with the same type"),
    ] {
        let problem = send(&node, "a", command, &json!({}));
        assert!(problem["detail"].to_string().contains(cause), "{problem}");
    }
    assert_eq!(
        send(&node, "a", "Pay", &json!({"cents": 5}))["sequence_number"],
        1
    );
    let reason = parked(&node, 1)[0]["reason"].to_string();
    assert!(reason.contains("more than 65536"), "{reason}");

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let program = || Node::builder().aggregate::<Cart>().call(huge);
    for (builder, name, max_in_flight, cause) in [
        (program(), "chrage", 1, "[calls.chrage]"),
        (program().call(huge), "charge", 1, "two handlers"),
        (program(), "charge", 0, "from 1 to 65536"),
    ] {
        let (mut settings, directory) = (Settings::default(), temp_dir());
        let call = settings.calls.entry(name.to_owned()).or_default();
        call.max_in_flight = max_in_flight;
        settings.node.data_dir = directory.path().to_owned();
        settings.http.listen = harness::ports::free_address();
        settings.cluster.listen = harness::ports::free_address();
        let started = runtime.block_on(Box::pin(builder.start(settings)));
        let error = started.map(drop).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn a_handler_gets_the_applications_settings_or_the_node_does_not_start() {
    #[derive(Clone, Deserialize)]
    struct Bank {
        account: String,
    }
    let program = || {
        let builder = Node::builder().aggregate::<Cart>();
        builder.call_with(|_: Charge, _, bank: Bank| async move { receipt(bank.account) })
    };
    let node = TestNode::start_with(program(), |settings| settings.app.set("account", "shop-1"));
    send(&node, "a", "Pay", &json!({"cents": 5}));
    assert_eq!(reply(&node, "a"), json!({"receipt": {"id": "shop-1"}}));

    let (mut settings, directory) = (Settings::default(), temp_dir());
    settings.node.data_dir = directory.path().to_owned();
    settings.http.listen = harness::ports::free_address();
    settings.cluster.listen = harness::ports::free_address();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let started = runtime.block_on(Box::pin(program().start(settings)));
    let error = started.map(drop).unwrap_err().to_string();
    assert!(
        error.contains("`charge`: `app.account` is missing"),
        "{error}"
    );
}

#[test]
fn the_settings_of_a_call_are_read_from_the_file() {
    let directory = temp_dir();
    let file = directory.path().join("node.toml");
    let load = |text: &str| {
        std::fs::write(&file, text).unwrap();
        // The working directory may hold the data of `make run`.
        Settings::load_with(
            Some(&file),
            [("PHALANX__NODE__DATA_DIR".into(), "unused".into())],
        )
    };
    let calls = load("[calls.charge]\ntimeout_ms = 50\n")
        .unwrap()
        .settings
        .calls;
    assert_eq!(
        (calls["charge"].timeout_ms, calls["charge"].max_in_flight),
        (50, 32)
    );
    let error = load("[calls.charge]\ntimeout = 50\n")
        .unwrap_err()
        .to_string();
    assert!(error.contains("calls.charge.timeout_ms"), "{error}");
}

#[test]
fn the_test_kit_answers_calls() {
    testkit::given::<Cart>([])
        .when(Step::Pay { cents: 5 })
        .then_calls(Charge { cents: 5 });
    let mut answers = vec![
        Err(CallError::rejected("card-declined")),
        receipt("r-1"),
        Err(CallError::retry("down")),
    ];
    let world = testkit::world().aggregate::<Cart>();
    let mut world = world.call(move |_: Charge| answers.pop().unwrap());
    let (id, why) = ("r-1".to_owned(), "card-declined".to_owned());
    let receipt = Receipt { id };
    for expected in [Step::Paid { receipt }, Step::Declined { why }] {
        world.send::<Cart>("a", Step::Pay { cents: 5 }).unwrap();
        assert_eq!(world.events::<Cart>("a").pop(), Some(expected));
    }
}
