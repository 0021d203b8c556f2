//! Effects that cannot be delivered, loops, invalid effects and reactors, with an aggregate of the test's own.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::wait;
use phalanx::domain::{Account, AccountCommand};
use phalanx::prelude::*;
use serde_json::{Value, json};

use super::SOON;

/// Whether the relay `broken` panics.
static IS_BROKEN: AtomicBool = AtomicBool::new(true);
/// Whether the relay `deaf` panics at an answer.
static IS_DEAF: AtomicBool = AtomicBool::new(true);

/// Passes notes on to other relays, and keeps those that it gets.
#[derive(Debug)]
struct Relay;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Step {
    Send {
        to: String,
        notes: Vec<u32>,
    },
    Note {
        note: u32,
    },
    Echo {},
    Pay {},
    /// Sends itself on, to each of `width` other relays, or that often to this one.
    Multiply {
        width: u32,
        spreads: bool,
    },
    /// Sends a note, and is told how that ended.
    Ask {
        to: String,
    },
    Answered {
        rejection: String,
    },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Never {
    #[error("never")]
    #[expect(dead_code, reason = "an aggregate needs a rejection")]
    Never,
}

impl Aggregate for Relay {
    const TYPE: &'static str = "relay";
    const DESCRIPTION: &'static str = "Passes notes on.";
    type State = Vec<u32>;
    type Command = Step;
    type Event = Step;
    type Rejection = Never;

    fn decide(_: &Vec<u32>, step: Step, context: &Context<'_>) -> Result<Vec<Step>, Never> {
        assert!(context.aggregate_id != "broken" || !IS_BROKEN.load(Ordering::SeqCst));
        assert!(context.aggregate_id != "poisoned");
        let is_answer = matches!(step, Step::Answered { .. });
        assert!(context.aggregate_id != "deaf" || !is_answer || !IS_DEAF.load(Ordering::SeqCst));
        Ok(vec![step])
    }

    fn evolve(notes: &mut Vec<u32>, step: &Step) {
        notes.push(if let Step::Note { note } = step {
            *note
        } else {
            0
        });
    }

    fn effects(_: &Vec<u32>, step: &Step, effects: &mut Effects<'_, Self>) {
        match step {
            Step::Send { to, notes } => {
                for note in notes {
                    effects.send::<Relay>(to, Step::Note { note: *note });
                }
            }
            Step::Echo {} => effects.timer("echo", effects.now(), Step::Echo {}),
            Step::Pay {} => drop(effects.send::<Account>("a", AccountCommand::CloseAccount {})),
            Step::Multiply { width, spreads } => {
                let id = effects.aggregate_id();
                for n in 0..*width {
                    let to = if *spreads {
                        format!("{id}.{n}")
                    } else {
                        id.to_owned()
                    };
                    effects.send::<Relay>(&to, step.clone());
                }
            }
            Step::Ask { to } => {
                let answered = Step::Answered {
                    rejection: String::new(),
                };
                effects
                    .send::<Relay>(to, Step::Note { note: 7 })
                    .public_replies()
                    .done(answered.clone())
                    .rejected_with(answered, "rejection");
            }
            Step::Note { .. } | Step::Answered { .. } => {}
        }
    }

    fn justifications() -> Vec<Justification> {
        vec![Justification {
            name: "test",
            description: "A test.",
            rate_limit_per_second: 10_000,
        }]
    }
}

fn start(builder: NodeBuilder) -> TestNode {
    TestNode::start_with(builder.aggregate::<Relay>(), |settings| {
        settings.actors.idle_timeout_s = 1;
        settings.effects.max_depth = 5;
        settings.effects.max_per_command = 300;
    })
}

fn send(node: &TestNode, from: &str, to: &str, notes: &[u32]) -> Value {
    let path = format!("/v1/aggregates/relay/{from}/commands/Send?wait=9s");
    node.request("POST", &path)
        .json(json!({"to": to, "notes": notes}))
        .send()
        .json()
}

fn notes(node: &TestNode, id: &str) -> Value {
    let read = node.get(&format!("/v1/aggregates/relay/{id}"));
    read.header("Phalanx-Justification", "test").send().json()["state"].take()
}

fn parked(node: &TestNode, count: usize) -> Vec<Value> {
    wait::until("effects are parked", SOON, || {
        let page = node.get("/v1/effects?state=parked").send().json();
        page["effects"]
            .as_array()
            .filter(|all| all.len() == count)
            .cloned()
    })
}

fn act(node: &TestNode, effect: &Value, action: &str) -> Value {
    let path = format!("/v1/effects/{}/{action}", effect["id"].as_str().unwrap());
    let response = node.request("POST", &path).json("{}").send();
    assert_eq!(response.status, 200, "{}", response.body);
    response.json()
}

#[test]
fn an_undeliverable_effect_parks_its_lane_and_keeps_its_order() {
    let node = start(Node::builder());
    assert_eq!(send(&node, "source", "broken", &[1, 2])["settled"], false);
    assert_eq!(send(&node, "source", "broken", &[3])["settled"], false);
    let many: Vec<u32> = (1..=300).collect();
    send(&node, "source", "whole", &many);
    wait::until("other targets go on", SOON, || {
        (notes(&node, "whole") == json!(many)).then_some(())
    });
    let waiting = parked(&node, 3);
    assert!(
        waiting[0]["reason"].to_string().contains("quarantined"),
        "{}",
        waiting[0]
    );
    assert!(
        waiting[2]["reason"].to_string().contains("earlier effect"),
        "{}",
        waiting[2]
    );
    assert!(
        node.get("/metrics")
            .send()
            .body
            .contains("phalanx_effects_parked{")
    );

    act(&node, &waiting[1], "discard");
    let waiting = parked(&node, 2);
    IS_BROKEN.store(false, Ordering::SeqCst);
    wait::until("the target is loaded again", SOON, || {
        let dry = node.request(
            "POST",
            "/v1/aggregates/relay/broken/commands/Echo?dry_run=true",
        );
        (dry.json("{}").send().status == 200).then_some(())
    });
    act(&node, &waiting[1], "retry");
    assert_eq!(send(&node, "source", "broken", &[4])["settled"], true);
    assert_eq!(notes(&node, "broken"), json!([1, 3, 4]));
}

#[test]
fn a_loop_ends_at_the_depth_limit() {
    let node = start(Node::builder());
    assert_eq!(
        node.command("relay", "echo", "Echo", "{}").send().status,
        201
    );
    let effect = &parked(&node, 1)[0];
    assert!(
        effect["reason"].to_string().contains("effects.max_depth"),
        "{effect}"
    );
    assert_eq!(notes(&node, "echo").as_array().unwrap().len(), 6);
    act(&node, effect, "discard");
    let page = node.get("/v1/effects").send().json();
    assert_eq!(
        page["totals"],
        json!({"commands": 0, "timers": 0, "parked": 0, "rejected": 0})
    );
}

#[test]
fn an_invalid_effect_is_named_and_stores_nothing() {
    let node = start(Node::builder());
    send(&node, "r", "other", &[1]);
    let too_many: Vec<u32> = (0..301).collect();
    for (problem, words) in [
        (
            send(&node, "r", "no such id", &[1]),
            "the id of the target `relay` is invalid",
        ),
        (
            send(&node, "r", "other", &too_many),
            "effects.max_per_command allows 300",
        ),
        (
            node.command("relay", "r", "Pay", "{}").send().json(),
            "`account` is not registered",
        ),
    ] {
        assert_eq!(problem["outcome"], "not_applied", "{problem}");
        assert!(
            problem["detail"].as_str().unwrap().contains(words),
            "{problem}"
        );
    }
    assert_eq!(send(&node, "r", "other", &[2])["sequence_number"], 2);
    assert_eq!(
        [notes(&node, "r"), notes(&node, "other")],
        [json!([0, 0]), json!([1, 2])]
    );
}

#[test]
fn a_reactor_attaches_effects_to_another_aggregate() {
    let builder = Node::builder().aggregate::<Account>();
    let node = start(builder.reactor::<Account>("audit", |state, _, effects| {
        let note = u32::try_from(state.balance_cents).unwrap();
        effects.send::<Relay>("auditor", Step::Note { note });
    }));
    let opened = node
        .command(
            "account",
            "a",
            "OpenAccount",
            r#"{"owner":"o","currency":"EUR"}"#,
        )
        .send();
    assert_eq!(opened.status, 201);
    let deposit = node.request("POST", "/v1/aggregates/account/a/commands/Deposit?wait=9s");
    assert_eq!(
        deposit.json(r#"{"amount_cents":7}"#).send().json()["settled"],
        true
    );
    assert_eq!(notes(&node, "auditor"), json!([0, 7]));
}

fn store(node: &TestNode, id: &str, command: &str, body: &Value) {
    let reply = node.command("relay", id, command, body).send();
    assert!([200, 201].contains(&reply.status), "{}", reply.body);
}

/// The `rejection` of each answer that a relay has had.
fn answers(node: &TestNode, id: &str) -> Vec<Value> {
    let events = node
        .get(&format!("/v1/aggregates/relay/{id}/events"))
        .send()
        .json();
    let events = events.as_array().unwrap().iter();
    events
        .filter_map(|it| it["data"].get("rejection").cloned())
        .collect()
}

#[test]
fn an_effect_for_a_quarantined_target_can_be_rejected() {
    let node = start(Node::builder());
    for _ in 0..2 {
        store(&node, "r", "Ask", &json!({"to": "poisoned"}));
    }
    for count in [2, 1] {
        let effect = &parked(&node, count)[0];
        assert_eq!(act(&node, effect, "reject")["rejection"], "given-up");
    }
    assert_eq!(answers(&node, "r"), ["given-up"; 2]);
}

#[test]
fn a_parked_schedule_says_so() {
    let node = start(Node::builder());
    let schedule = |when: &str| {
        let path = format!("/v1/aggregates/relay/poisoned/commands/Echo?delay={when}");
        let created = node.request("POST", &path).json("{}").send().json();
        format!("/v1/scheduled/{}", created["schedule_id"].as_str().unwrap())
    };
    let [later, first, behind] = ["1h", "0", "0"].map(schedule);
    parked(&node, 2);
    for (path, is_parked) in [(&later, false), (&first, true), (&behind, true)] {
        let shown = node.get(path).send().json();
        assert_eq!(shown["status"], "pending");
        assert_eq!(shown["parked"], is_parked);
    }
    let listed = node.get("/v1/scheduled").send().json();
    let listed = listed["schedules"].as_array().unwrap().iter();
    let flags: Vec<&Value> = listed.map(|it| &it["parked"]).collect();
    assert_eq!(flags, [false, true, true]);
    let refused = node.request("DELETE", &behind).send();
    assert!(
        refused.status == 409 && refused.body.contains("It may still run"),
        "{}",
        refused.body
    );
}

#[test]
fn rejecting_an_effect_that_has_an_outcome_delivers_that_outcome() {
    let node = start(Node::builder());
    store(&node, "deaf", "Ask", &json!({"to": "other"}));
    let effect = &parked(&node, 1)[0];
    let path = format!("/v1/effects/{}/reject", effect["id"].as_str().unwrap());
    let reject = || node.request("POST", &path).json("{}").send();
    let refused = reject();
    assert!(
        refused.status == 504 && refused.body.contains("still parked"),
        "{}",
        refused.body
    );
    IS_DEAF.store(false, Ordering::SeqCst);
    let ended = wait::until("the source is loaded again", SOON, || {
        Some(reject()).filter(|answer| answer.status == 200)
    });
    assert_eq!(
        ended.json(),
        json!({"id": effect["id"], "state": "done", "rejection": null})
    );
    assert_eq!(answers(&node, "deaf"), [""]);
    assert_eq!(notes(&node, "other"), json!([7]));
}

/// The distinct reasons of all parked effects.
fn parking_reasons(node: &TestNode) -> BTreeSet<String> {
    let (mut reasons, mut cursor) = (BTreeSet::new(), String::new());
    loop {
        let path = format!("/v1/effects?state=parked{cursor}");
        let page = node.get(&path).send().json();
        let effects = page["effects"].as_array().unwrap().iter();
        reasons.extend(effects.map(|it| it["reason"].as_str().unwrap().to_owned()));
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return reasons,
        }
    }
}

/// Each shard detects a loop by itself. Once some shards park their share, the loop may stop growing in the others
/// and continue there until `max_depth`. So not every parked effect names the width limit.
#[test]
fn a_multiplying_loop_is_parked_and_holds_up_no_other_saga() {
    for (width, spreads) in [(2, true), (2, false), (4, true)] {
        let node = TestNode::start_with(Node::builder().aggregate::<Relay>(), |settings| {
            settings.cluster.shards = 4;
            settings.effects.max_loop_width = 100;
            // Ends the remaining loops early. Without the width limit, 20 levels would still be two million effects.
            settings.effects.max_depth = 20;
        });
        let body = json!({"width": width, "spreads": spreads});
        assert_eq!(
            node.command("relay", "m", "Multiply", body).send().status,
            201
        );
        let totals = wait::until("the loop has ended", SOON, || {
            assert_eq!(send(&node, "source", "whole", &[1])["settled"], true);
            let totals = node.get("/v1/effects?limit=1").send().json()["totals"].take();
            (totals["commands"] == 0 && totals["parked"] != 0).then_some(totals)
        });
        assert!(totals["parked"].as_u64() < Some(20_000), "{totals}");
        let reasons = parking_reasons(&node);
        let is_too_wide = |reason: &String| reason.contains("effects.max_loop_width");
        assert!(reasons.iter().any(is_too_wide), "{reasons:?}");
    }
}

/// Each queue of parked effects is longer than the page that a leader processes at once.
#[test]
fn long_lanes_are_retried_and_discarded_as_a_whole() {
    let node = start(Node::builder());
    let many: Vec<u32> = (1..=300).collect();
    let totals = |expected: u64| {
        wait::until("the effects have come to rest", SOON, || {
            let totals = node.get("/v1/effects?limit=1").send().json()["totals"].take();
            (totals["commands"] == 0 && totals["parked"] == expected).then_some(())
        });
    };
    for source in ["a", "b"] {
        send(&node, source, "poisoned", &many);
    }
    for (action, left) in [("retry", 600), ("discard", 0)] {
        totals(600);
        let path = format!("/v1/effects/{action}");
        let answer = node.request("POST", &path).json("{}").send();
        assert_eq!(answer.json()["count"], 600, "{}", answer.body);
        totals(left);
    }
}

#[test]
fn a_saga_overtakes_the_backlog_of_another_cause() {
    let node = TestNode::start_with(Node::builder().aggregate::<Relay>(), |settings| {
        settings.effects.max_in_flight = 16;
    });
    let many: Vec<u32> = (0..300).collect();
    let switch = |action: &str| {
        node.request("POST", &format!("/v1/effects/{action}"))
            .json("{}")
            .send()
    };
    switch("pause");
    store(&node, "wide", "Send", &json!({"to": "busy", "notes": many}));
    store(
        &node,
        "narrow",
        "Send",
        &json!({"to": "idle", "notes": [1]}),
    );
    switch("resume");
    let position = |id: &str, sequence: u64| {
        let path = format!("/v1/aggregates/relay/{id}/events?from_sequence={sequence}&limit=1");
        wait::until("a note arrives", SOON, || {
            let event = node.get(&path).send().json();
            event[0]["position"]
                .as_str()?
                .split_once(':')?
                .1
                .parse::<u64>()
                .ok()
        })
    };
    assert!(position("idle", 1) < position("busy", 150));
}
