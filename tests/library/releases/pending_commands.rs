//! `phalanx verify` on a journal with pending commands, for builds that have changed those commands.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::path::Path;
use std::time::Duration;

use harness::http::Request;
use harness::{temp_dir, wait};
use phalanx::node::Node;
use phalanx::verify::{Progress, Report, VerifyOptions, verify};
use phalanx_actors::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::releases::builds::Never;
use crate::releases::running::Running;

/// The commands that the journal was written with.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Commands {
    Remind {},
    Ring { times: u8 },
    Call {},
    Echo {},
    Heard {},
    Note { text: String },
}

/// Each command that can be pending has changed.
#[derive(Debug, Deserialize, JsonSchema)]
#[expect(dead_code, reason = "only its form matters")]
enum ChangedCommands {
    Remind {},
    Ring { times: String },
    Repeat {},
    Note { text: String, author: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    ReminderSet {},
    Echoed {},
    Called {},
}

#[derive(Debug)]
struct Writer;

impl Aggregate for Writer {
    const TYPE: &'static str = "books";
    const DESCRIPTION: &'static str = "Sets a timer, or loops until its effect is parked.";
    type State = ();
    type Command = Commands;
    type Event = Event;
    type Rejection = Never;

    fn decide((): &(), command: Commands, _: &Context<'_>) -> Result<Vec<Event>, Never> {
        Ok(match command {
            Commands::Remind {} => vec![Event::ReminderSet {}],
            Commands::Call {} => vec![Event::Called {}],
            Commands::Echo {} => vec![Event::Echoed {}],
            Commands::Ring { .. } | Commands::Heard {} | Commands::Note { .. } => Vec::new(),
        })
    }

    fn evolve((): &mut (), _: &Event) {}

    fn effects((): &(), event: &Event, effects: &mut Effects<'_, Self>) {
        match event {
            Event::ReminderSet {} => {
                let due = effects.now() + jiff::SignedDuration::from_hours(24);
                effects.timer("reminder", due, Commands::Ring { times: 1 });
            }
            Event::Called {} => {
                effects.send::<Self>("bell", Commands::Ring { times: 2 });
            }
            Event::Echoed {} => {
                let id = effects.aggregate_id();
                effects
                    .send::<Self>(id, Commands::Echo {})
                    .public_replies()
                    .done(Commands::Heard {});
            }
        }
    }
}

/// A later release of the aggregate, with the command type `C`.
#[derive(Debug)]
struct Reader<C>(PhantomData<fn() -> C>);

impl<C: Debug + DeserializeOwned + JsonSchema + Send + 'static> Aggregate for Reader<C> {
    const TYPE: &'static str = "books";
    const DESCRIPTION: &'static str = "Only reads.";
    type State = ();
    type Command = C;
    type Event = Event;
    type Rejection = Never;

    fn decide((): &(), _: C, _: &Context<'_>) -> Result<Vec<Event>, Never> {
        Ok(Vec::new())
    }

    fn evolve((): &mut (), _: &Event) {}
}

fn verify_with<A: Aggregate>(data_dir: &Path) -> Report {
    let types = Node::builder().aggregate::<A>().types_for_reading();
    let options = VerifyOptions::default();
    verify(data_dir, &types.unwrap(), options, &Progress::default()).unwrap()
}

#[test]
fn verify_names_the_pending_commands_that_no_longer_parse() {
    let directory = temp_dir();
    let data_dir = directory.path().join("data");
    let node = Running::start(&data_dir, Node::builder().aggregate::<Writer>());
    node.done("timer", "Remind", &json!({}));
    node.done("loop", "Echo", &json!({}));
    let later = Request::command("books", "later", "Note?delay=3600s", r#"{"text":"hi"}"#);
    let scheduled = node.send(&later);
    assert_eq!(scheduled.status, 202, "{}", scheduled.text());
    let schedule_id = scheduled.json()["schedule_id"].as_str().unwrap().to_owned();
    wait::until("the loop is parked", Duration::from_mins(2), || {
        let parked = node.read("/v1/effects?state=parked");
        parked["effects"].get(0).cloned()
    });
    node.stop();

    let same = verify_with::<Reader<Commands>>(&data_dir);
    assert!(same.ok, "{same:#?}");
    // The loop's hundred receipts do not count as aggregates. `_members` may add one.
    assert!((3..=4).contains(&same.aggregates), "{same:#?}");
    assert_eq!(same.checked, same.aggregates);
    let mut types = same.event_types.iter();
    assert!(types.all(|of| of.aggregate_type != "_effects"));

    let changed = verify_with::<Reader<ChangedCommands>>(&data_dir);
    assert_eq!((changed.ok, changed.failing), (false, 3), "{changed:#?}");
    for (id, words) in [
        (
            "timer",
            "effect books:timer:1:0, `Ring` for books/timer, does not parse",
        ),
        (
            "loop",
            "effect books:loop:101:0, `Echo` for books/loop, does not parse",
        ),
        (
            "loop",
            "a reply to effect books:loop:101:0, `Heard` for books/loop",
        ),
        (
            schedule_id.as_str(),
            "the scheduled command, `Note` for books/later, does not parse",
        ),
        (schedule_id.as_str(), "author"),
    ] {
        let finding = changed.findings.iter().find(|f| f.aggregate_id == id);
        let failure = finding.and_then(|finding| finding.failure.as_deref());
        assert!(
            failure.is_some_and(|text| text.contains(words)),
            "{changed:#?}"
        );
    }
}

#[derive(Debug, Deserialize, JsonSchema)]
#[expect(dead_code, reason = "only its form matters")]
enum RenamedField {
    Ring { count: Option<u8> },
}

#[derive(Debug, Deserialize, JsonSchema)]
#[expect(dead_code, reason = "only its form matters")]
enum AliasedField {
    Ring {
        #[serde(alias = "times")]
        count: Option<u8>,
    },
}

#[derive(Debug, Deserialize, JsonSchema)]
enum RemovedField {
    Ring {},
}

#[test]
fn a_pending_command_whose_optional_field_is_renamed_waits_for_an_alias() {
    let directory = temp_dir();
    let data_dir = directory.path().join("data");
    let switch = |node: &Running, action: &str| {
        let reply = node.send(&Request::new("POST", &format!("/v1/effects/{action}")));
        assert!(reply.status < 300, "{}", reply.text());
    };
    let first = |node: &Running, state: &str| {
        node.read(&format!("/v1/effects?state={state}"))["effects"]
            .get(0)
            .cloned()
    };
    let node = Running::start(&data_dir, Node::builder().aggregate::<Writer>());
    switch(&node, "pause");
    node.done("caller", "Call", &json!({}));
    node.stop();

    assert!(verify_with::<Reader<RemovedField>>(&data_dir).ok);
    assert!(verify_with::<Reader<AliasedField>>(&data_dir).ok);
    assert!(!verify_with::<Reader<RenamedField>>(&data_dir).ok);

    let node = Running::start(
        &data_dir,
        Node::builder().aggregate::<Reader<RenamedField>>(),
    );
    switch(&node, "resume");
    let parked = wait::until("it is parked", Duration::from_mins(1), || {
        first(&node, "parked")
    });
    assert!(parked.to_string().contains("a field `times`"), "{parked}");
    node.stop();

    let node = Running::start(
        &data_dir,
        Node::builder().aggregate::<Reader<AliasedField>>(),
    );
    wait::until("it is delivered", Duration::from_mins(1), || {
        (first(&node, "parked").is_none() && first(&node, "pending").is_none()).then_some(())
    });
    node.stop();
}
