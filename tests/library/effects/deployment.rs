//! Effects for a type or a command that some leaders do not have yet, on nodes in this process.

use std::fmt::Debug;
use std::marker::PhantomData;

use harness::client::{command, get};
use harness::http::{Client, Request};
use harness::{temp_dir, wait};
use phalanx::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::SETTLED_WITHIN;
use crate::members::Members;

/// Stores the numbers that it receives. `C` is the command type, which differs between releases.
#[derive(Debug)]
struct Inbox<C>(PhantomData<fn() -> C>);

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum NewCommands {
    Put { number: u32, urgent: bool },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum WithoutCommand {
    Add { number: u32 },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
enum WithoutField {
    Put { number: u32 },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Received {
    Received { number: u64 },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Never {
    #[error("never")]
    #[expect(dead_code, reason = "an aggregate needs a rejection")]
    Never,
}

impl<C: Debug + Serialize + DeserializeOwned + JsonSchema + Send + 'static> Aggregate for Inbox<C> {
    const TYPE: &'static str = "inbox";
    const DESCRIPTION: &'static str = "Keeps numbers.";
    type State = ();
    type Command = C;
    type Event = Received;
    type Rejection = Never;

    fn decide((): &(), command: C, _: &Context<'_>) -> Result<Vec<Received>, Never> {
        let number = json!(command)["Put"]["number"].as_u64().expect("a number");
        Ok(vec![Received::Received { number }])
    }

    fn evolve((): &mut (), _: &Received) {}
}

#[derive(Debug)]
struct Sender;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Step {
    Send { to: String, number: u32 },
    Failed { reason: String },
}

impl Aggregate for Sender {
    const TYPE: &'static str = "sender";
    const DESCRIPTION: &'static str = "Sends numbers.";
    type State = ();
    type Command = Step;
    type Event = Step;
    type Rejection = Never;

    fn decide((): &(), step: Step, _: &Context<'_>) -> Result<Vec<Step>, Never> {
        Ok(vec![step])
    }

    fn evolve((): &mut (), _: &Step) {}

    fn effects((): &(), step: &Step, effects: &mut Effects<'_, Self>) {
        if let Step::Send { to, number } = step {
            let (number, reason) = (*number, String::new());
            effects
                .send::<Inbox<NewCommands>>(
                    to,
                    NewCommands::Put {
                        number,
                        urgent: false,
                    },
                )
                .public_replies()
                .rejected_with(Step::Failed { reason }, "reason");
        }
    }
}

fn without_type() -> NodeBuilder {
    Node::builder().aggregate::<Sender>()
}

fn deployed() -> NodeBuilder {
    without_type().aggregate::<Inbox<NewCommands>>()
}

pub(super) fn client(node: &TestNode) -> Client {
    Client::new(node.url().trim_start_matches("http://").parse().unwrap())
}

fn send(from: &str, to: &str, number: u32) -> Request {
    command("sender", from, "Send", &json!({"to": to, "number": number})).key(&number.to_string())
}

pub(super) fn post(http: &mut Client, path: &str) -> Value {
    let answer = http.send(&Request::post(path, ""));
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    answer.json()
}

/// Waits until no effect is pending and the number of parked effects satisfies `parked`.
pub(super) fn rest(http: &mut Client, parked: impl Fn(u64) -> bool) {
    wait::until("the effects come to rest", SETTLED_WITHIN, || {
        let totals = get(http, "/v1/effects?limit=1")["totals"].take();
        let is_idle = totals["commands"] == 0 && totals["timers"] == 0;
        (is_idle && parked(totals["parked"].as_u64()?)).then_some(())
    });
}

/// Collects `field` from an aggregate's events.
pub(super) fn fields(http: &mut Client, name: &str, field: &str) -> Vec<Value> {
    let events = get(http, &format!("/v1/aggregates/{name}/events?limit=1000"));
    let events = events.as_array().into_iter().flatten();
    events
        .filter_map(|it| it["data"].get(field).cloned())
        .collect()
}

#[test]
fn effects_for_a_type_that_one_node_has_resume_after_the_deployment() {
    let members = Members::new(deployed);
    let programs = [deployed, without_type, without_type];
    let [first, second, third] = members.start_all_as(programs, |settings| {
        settings.cluster.balance_interval_ms = 2_000;
    });
    let mut http = client(&first);
    let inboxes: Vec<String> = (0..8).map(|n| n.to_string()).collect();
    let (mut number, mut sent) = (0, vec![Vec::new(); inboxes.len()]);
    // Only shards that node 1 leads accept these commands. Effects are parked once it does not lead all.
    wait::until("effects are parked", SETTLED_WITHIN, || {
        for (inbox, sent) in inboxes.iter().zip(&mut sent) {
            number += 1;
            let answer = http.send(&send(&number.to_string(), inbox, number));
            sent.extend((answer.status == 201).then_some(u64::from(number)));
        }
        let parked = get(&mut http, "/v1/effects?limit=1")["totals"]["parked"].as_u64()?;
        (parked >= 16).then_some(())
    });
    let reason = get(&mut http, "/v1/effects?state=parked")["effects"][0]["reason"].take();
    assert!(reason.to_string().contains("resumes by itself"), "{reason}");
    let _deployed = [(2, second), (3, third)].map(|(id, older)| {
        drop(older);
        members.start(id)
    });
    rest(&mut http, |parked| parked == 0);
    for (inbox, sent) in inboxes.iter().zip(sent) {
        let mut received = fields(&mut http, &format!("inbox/{inbox}"), "number");
        received.sort_by_key(Value::as_u64);
        assert_eq!(received, sent);
    }
}

#[test]
fn what_a_rollback_parks_resumes_in_order_unless_it_is_rejected() {
    for older in [
        without_type(),
        without_type().aggregate::<Inbox<WithoutCommand>>(),
        without_type().aggregate::<Inbox<WithoutField>>(),
    ] {
        let directory = temp_dir();
        let start = |build: NodeBuilder| {
            TestNode::start_with(build, |settings| {
                settings.node.data_dir = directory.path().join("data");
                settings.cluster.shards = 3;
            })
        };
        let node = start(deployed());
        let http = &mut client(&node);
        post(http, "/v1/effects/pause");
        for number in 1..=5 {
            http.send(&send("s", "sent", number));
            let name = format!("Put?at=2020-01-0{}T00:00:00Z", 6 - number);
            let body = json!({"number": 6 - number, "urgent": true});
            assert_eq!(
                http.send(&command("inbox", "scheduled", &name, &body))
                    .status,
                202
            );
        }
        drop(node);

        let node = start(older);
        let http = &mut client(&node);
        post(http, "/v1/effects/resume");
        rest(http, |parked| parked == 10);
        assert_eq!(
            post(http, "/v1/effects/sender:s:1:0/reject")["rejection"],
            "given-up"
        );
        assert_eq!(fields(http, "sender/s", "reason"), ["given-up"]);
        rest(http, |parked| parked == 9);
        drop(node);

        let node = start(deployed());
        let http = &mut client(&node);
        rest(http, |parked| parked == 0);
        assert_eq!(fields(http, "inbox/sent", "number"), [2, 3, 4, 5]);
        assert_eq!(fields(http, "inbox/scheduled", "number"), [1, 2, 3, 4, 5]);
    }
}
