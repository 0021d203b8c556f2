//! Variants of one small application, each with a typical edit. This test binary can run as any of them.

use std::process::Command;

use harness::node::NodeSetup;
use phalanx::prelude::*;
use phalanx_actors::evolution::first;
use serde_json::{Value, json};

use crate::program;

const BUILD: &str = "SHAPES_BUILD";
const MAIN: &str = "shapes::builds::program";

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum CourseCommand {
    /// Stores this event, so that one command serves all builds.
    Record { event: Value },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum CourseRejection {
    #[error("{reason}")]
    NoEvent { reason: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema)]
enum News {
    Followed { who: String },
}

macro_rules! build {
    ($name:ident, state { $($state:tt)* }, events { $($events:tt)* } $(, $upcasters:expr)?) => {
        mod $name {
            use super::*;

            #[derive(Debug)]
            struct Course;

            #[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
            struct State { $($state)* }

            #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
            enum Event { $($events)* }

            impl Aggregate for Course {
                const TYPE: &'static str = "course";
                const DESCRIPTION: &'static str = "A course with followers.";
                type State = State;
                type Command = CourseCommand;
                type Event = Event;
                type Rejection = CourseRejection;

                fn decide(
                    _: &State,
                    CourseCommand::Record { event }: CourseCommand,
                    _: &Context<'_>,
                ) -> Result<Vec<Event>, CourseRejection> {
                    let event = serde_json::from_value(event).map_err(|error| error.to_string());
                    Ok(vec![event.map_err(|reason| CourseRejection::NoEvent { reason })?])
                }

                fn evolve(state: &mut State, event: &Event) {
                    if let Event::Opened { title, body, .. } = event {
                        (state.title, state.body) = (title.clone(), body.clone());
                    }
                }

                /// A follower named `course:ID` follows that course too, and then unfollows this one.
                fn effects(_: &State, event: &Event, effects: &mut Effects<'_, Self>) {
                    if let Event::Followed { who } = event
                        && let Some(other) = who.strip_prefix("course:")
                    {
                        let record = |event| CourseCommand::Record { event };
                        effects
                            .send::<Course>(other, record(json!({"Followed": {"who": "saga"}})))
                            .public_replies().done(record(json!({"Unfollowed": {"who": who}})));
                    }
                }

                $(fn upcasters() -> Upcasters<Event> { $upcasters })?
            }

            #[derive(Debug)]
            struct Followers;

            impl Projection for Followers {
                const NAME: &'static str = "followers";
                const VERSION: u32 = 1;
                const DESCRIPTION: &'static str = "Who follows a course.";

                fn tables() -> Vec<Table> {
                    vec![Table::new("followers", "who").text("who").integer("follows")]
                }

                fn subscriptions() -> Subscriptions {
                    Subscriptions::default().on::<Course>(|event, _, rows| {
                        let (who, follows) = match event {
                            Event::Followed { who } => (who, 1_i64),
                            Event::Unfollowed { who } => (who, 0),
                            _ => return Ok(()),
                        };
                        rows.put("followers", Row::default().with("who", who).with("follows", follows))
                    })
                }
            }

            #[derive(Debug)]
            struct Latest;

            impl Projection for Latest {
                const NAME: &'static str = "latest";
                const VERSION: u32 = 1;
                const DESCRIPTION: &'static str = "Who was the last to follow any course.";

                fn tables() -> Vec<Table> {
                    vec![Table::new("latest", "id").text("id").text("who")]
                }

                fn subscriptions() -> Subscriptions {
                    Subscriptions::default().in_time_order().on::<Course>(|event, _, rows| {
                        let Event::Followed { who } = event else {
                            return Ok(());
                        };
                        rows.put("latest", Row::default().with("id", "follower").with("who", who))
                    })
                }
            }

            #[derive(Debug)]
            struct Follows;

            impl Publication for Follows {
                const NAME: &'static str = "follows";
                const VERSION: u16 = 1;
                const DESCRIPTION: &'static str = "New followers.";
                type Event = News;

                fn mappings() -> Mappings<News> {
                    Mappings::default().on::<Course>(|event, _| match event {
                        Event::Followed { who } => Some(News::Followed { who: who.clone() }),
                        _ => None,
                    })
                }
            }

            pub(super) fn node() -> NodeBuilder {
                let node = Node::builder().aggregate::<Course>().publication::<Follows>();
                node.projection::<Followers>().projection::<Latest>()
            }
        }
    };
}

build!(original, state { title: String, body: String }, events {
    Opened { title: String, body: String, capacity: u32 },
    Followed { who: String },
    Unfollowed { who: String },
});

// Every harmless edit at once.
build!(edited, state { body: String, title: String }, events {
    Opened { body: String, title: String, capacity: u32, #[serde(default)] room: Option<String> },
    Muted { who: String },
    Followed { who: String },
    Unfollowed { who: String },
});

build!(widened, state { title: String, body: String }, events {
    Opened { title: String, body: String, capacity: i64 },
    Followed { who: String },
    Unfollowed { who: String },
});

#[derive(Serialize, Deserialize)]
struct OpenedV1 {
    title: String,
    body: String,
    capacity: u32,
}

// `widened`, plus the upcaster that its startup error asks for.
build!(upcast, state { title: String, body: String }, events {
    Opened { title: String, body: String, capacity: i64 },
    Followed { who: String },
    Unfollowed { who: String },
}, Upcasters::default().event("Opened", first::<OpenedV1>().now(|old| Event::Opened {
    title: old.title,
    body: old.body,
    capacity: old.capacity.into(),
})));

#[test]
#[ignore = "not a test: the program that the tests of this module start"]
fn program() {
    let node = match std::env::var(BUILD).as_deref() {
        Ok("original") => original::node,
        Ok("edited") => edited::node,
        Ok("widened") => widened::node,
        Ok("upcast") => upcast::node,
        _ => return,
    };
    program::run("course", node);
}

/// Makes `setup` run the variant named `build`.
pub(super) fn built_as(setup: &NodeSetup, build: &str) -> NodeSetup {
    program::node(setup.clone(), MAIN).variable(BUILD, build)
}

/// A CLI command of the variant `build`, without node settings.
pub(super) fn command(build: &str, arguments: &[&str]) -> Command {
    let mut command = program::command(MAIN);
    command.args(arguments).env(BUILD, build);
    command
}
