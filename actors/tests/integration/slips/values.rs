//! Slips that would store a value other than the one that was meant, or one that its schema forbids.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_actors::prelude::*;
use phalanx_actors::request::{Answer, FailureKind};

use super::Rejection;
use crate::support::{World, accepted, command};
use crate::testkit::panics;

const NOW_S: i64 = 1_800_000_000;

#[derive(Debug)]
struct Meter;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    /// The default violates this rule, and no command is to blame.
    #[schemars(length(min = 1))]
    name: String,
    #[schemars(range(max = 100))]
    percent: u32,
    mean: f64,
    seats: BTreeMap<(u8, u8), bool>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Payee {
    Numbered { name: u32, bank: String },
    Person { name: String },
    Company { name: String, vat: String },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Command {
    Record {
        event: Event,
    },
    Order {
        n: u32,
    },
    Limited {
        #[schemars(range(max = 10))]
        n: u32,
    },
    Pay {
        to: Vec<Payee>,
    },
    Measure {
        values: Vec<f64>,
    },
    #[schemars(skip)]
    Patch {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[expect(clippy::option_option, reason = "the slip under test")]
        nick: Option<Option<String>>,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Ordered {
        #[schemars(range(min = 1, max = 10))]
        n: u32,
    },
    Raised {
        by: u32,
    },
    Averaged {
        count: u32,
    },
    Seated {},
    Asked {
        n: u32,
    },
    Cleared {},
    Forwarded {},
    Misspelt {},
    Planned {
        at_ms: i64,
    },
    Expiring {
        at_ms: i64,
    },
}

impl Aggregate for Meter {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Records the event that it is sent.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &State, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        Ok(match command {
            Command::Record { event } => vec![event],
            Command::Order { n } => vec![Event::Ordered { n }],
            _ => Vec::new(),
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Raised { by } => state.percent += by,
            Event::Averaged { count } => state.mean = 0.0 / f64::from(*count),
            Event::Seated {} => _ = state.seats.insert((1, 2), true),
            _ => {}
        }
    }

    fn effects(_: &State, event: &Event, effects: &mut Effects<'_, Self>) {
        let time = |at_ms: i64| Timestamp::from_millisecond(at_ms).unwrap();
        match *event {
            Event::Asked { n } => _ = effects.send::<Self>("b", Command::Limited { n }),
            Event::Cleared {} => _ = effects.send::<Self>("b", Command::Patch { nick: Some(None) }),
            Event::Forwarded {} => {
                let (name, vat) = ("Acme".to_owned(), "DE1".to_owned());
                let to = vec![Payee::Company { name, vat }];
                effects.send::<Self>("b", Command::Pay { to });
            }
            Event::Misspelt {} => {
                let sent = effects.send::<Self>("b", Command::Order { n: 1 });
                sent.rejected_with(Command::Patch { nick: None }, "nik");
            }
            Event::Planned { at_ms } => effects.timer("t", time(at_ms), Command::Order { n: 1 }),
            Event::Expiring { at_ms } => effects.erase_at(time(at_ms)),
            _ => {}
        }
    }
}

fn record(event: Event) -> Command {
    Command::Record { event }
}

fn given(history: impl IntoIterator<Item = Event>) -> testkit::Given<Meter> {
    testkit::given(history).at(Timestamp::from_second(NOW_S).unwrap())
}

/// Asserts that a node and the kit fail the command with these words, and that the aggregate goes on without it.
async fn fails(sent: Command, words: &str) {
    let world = World::of::<Meter>(Arc::default()).await;
    world.clock.set_wall_us(NOW_S * 1_000_000);
    let json = serde_json::to_value(&sent).unwrap();
    let (name, body) = json.as_object().unwrap().iter().next().unwrap();
    let Answer::Failed(failure) = world.ask("a", command(name, &body.to_string())).await else {
        panic!("{sent:?} did not fail");
    };
    assert_eq!(failure.kind, FailureKind::Internal);
    assert!(failure.detail.contains(words), "{}", failure.detail);
    assert!(world.journal.log().is_empty());
    let next = world.ask(
        "a",
        command("Record", r#"{"event": {"Raised": {"by": 100}}}"#),
    );
    assert_eq!(accepted(next.await).sequence_number, 1);
    panics(words, || given([]).when(sent));
}

#[test]
fn a_field_that_an_untagged_enum_would_lose_is_refused() {
    let pay = |to: &str| testkit::command::<Meter>("Pay", &format!(r#"{{"to": [{to}]}}"#));
    pay(r#"{"name": "Ada"}, {"name": 7, "bank": "B"}"#).unwrap();
    for (to, pointer) in [
        (r#"{"name": "Acme", "vat": "DE1"}"#, "/to/0/vat"),
        (r#"{"name": "Ada", "bank": "B"}"#, "/to/0/bank"),
    ] {
        let failure = pay(to).unwrap_err();
        assert_eq!(failure.kind, FailureKind::MalformedBody);
        assert_eq!(failure.pointer.as_deref(), Some(pointer));
    }
}

#[tokio::test]
async fn a_new_event_must_fit_its_schema() {
    fails(Command::Order { n: 500 }, "`maximum` at `/Ordered/n`").await;
    let stored = given([Event::Ordered { n: 500 }]);
    (stored.when(Command::Order { n: 10 })).then([Event::Ordered { n: 10 }]);
}

#[tokio::test]
async fn the_body_of_an_effect_must_fit_its_schema() {
    fails(record(Event::Asked { n: 11 }), "`maximum` at `/Limited/n`").await;
    let sent = given([]).when(record(Event::Asked { n: 10 }));
    sent.then([Event::Asked { n: 10 }]);
}

#[tokio::test]
async fn a_command_may_not_make_its_state_violate_the_schema() {
    fails(record(Event::Raised { by: 150 }), "`maximum` at `/percent`").await;
    let raised = || Event::Raised { by: 150 };
    given([raised()]).when(record(raised())).then([raised()]);
}

#[tokio::test]
async fn a_command_may_not_leave_a_nan_in_its_state() {
    let averaged = || Event::Averaged { count: 0 };
    fails(record(averaged()), "in `mean`, NaN is not a finite number").await;
    let sent = given([averaged()]).when(Command::Order { n: 1 });
    sent.then([Event::Ordered { n: 1 }]);
}

#[tokio::test]
async fn a_command_may_not_leave_a_state_that_json_cannot_hold() {
    fails(record(Event::Seated {}), "key must be a string").await;
}

#[test]
fn a_float_keeps_its_digits() {
    let sevenths = (1..500).map(|it| f64::from(it) * 100.0 / 7.0);
    let values = Vec::from_iter(sevenths.chain([117.633_311_394_000_17, 1.0e-307, -0.5]));
    let parsed = testkit::command::<Meter>("Measure", &format!(r#"{{"values": {values:?}}}"#));
    assert!(parsed.unwrap() == Command::Measure { values });
}

#[tokio::test]
async fn an_effect_whose_command_reads_back_with_fewer_fields_fails() {
    fails(record(Event::Cleared {}), "loses a field").await;
    fails(record(Event::Forwarded {}), "loses a field").await;
}

#[tokio::test]
async fn a_time_in_1970_fails_unless_the_clock_is_there_too() {
    let at_ms = NOW_S + 3600;
    for event in [Event::Planned { at_ms }, Event::Expiring { at_ms }] {
        fails(record(event.clone()), "a time in 1970").await;
        let early = testkit::given::<Meter>([]).when(record(event.clone()));
        early.then([event]);
    }
    let at_once = || Event::Planned { at_ms: 0 };
    given([]).when(record(at_once())).then([at_once()]);
}

#[tokio::test]
async fn a_misspelt_field_of_a_reply_is_named() {
    fails(record(Event::Misspelt {}), "`Patch` has no field `nik`").await;
}
