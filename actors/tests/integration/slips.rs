//! Slips in an aggregate's code have the same outcome in the test kit and on a node.

mod values;

use std::collections::{HashMap, HashSet};
use std::fmt::{self, Debug};
use std::marker::PhantomData;
use std::sync::Arc;

use phalanx_actors::evolution::first;
use phalanx_actors::prelude::*;
use phalanx_actors::replay::fold::Folded;
use phalanx_actors::request::{Answer, FailureKind};
use phalanx_actors::views::ProjectionDefinition;
use serde_json::json;

use crate::support::{World, accepted, command, stream};
use crate::testkit::panics;

/// An auction whose code is correct, except for what `S` overrides.
#[derive(Debug)]
struct Auction<S>(PhantomData<S>);

trait Slip: Debug + Send + Sync + Sized + 'static {
    fn close(state: &mut State) {
        state.winner = state.bids.keys().min().cloned();
    }

    fn effects(_effects: &mut Effects<'_, Auction<Self>>) {}

    fn upcasters() -> Upcasters<Event> {
        Upcasters::default()
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    bids: HashMap<String, u64>,
    bidders: HashSet<String>,
    ranking: Vec<String>,
    winner: Option<String>,
    count: u32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Close {},
    Rate {
        #[schemars(range(max = 5))]
        stars: u32,
    },
    Confirm {},
    #[schemars(skip)]
    Remind {
        #[serde(skip)]
        note: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Closed {},
    Rated { inverse: f64 },
    Noted { note: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("the auction is open")]
    Open,
}

impl<S: Slip> Aggregate for Auction<S> {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "An auction with equal bids.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(state: &State, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        Ok(vec![match command {
            Command::Close {} => Event::Closed {},
            Command::Rate { stars } => Event::Rated {
                inverse: 1.0 / f64::from(stars),
            },
            Command::Confirm {} if state.winner.is_none() => return Err(Rejection::Open),
            Command::Confirm {} => return Ok(Vec::new()),
            Command::Remind { note } => Event::Noted { note },
        }])
    }

    fn evolve(state: &mut State, event: &Event) {
        if let Event::Closed {} = event {
            state.bidders.extend((0..40).map(|it| format!("{it}, [")));
            let bids = state.bidders.iter().map(|name| (name.clone(), 100));
            state.bids.extend(bids);
            S::close(state);
        }
    }

    fn effects(_: &State, event: &Event, effects: &mut Effects<'_, Self>) {
        if let Event::Closed {} = event {
            S::effects(effects);
        }
    }

    fn upcasters() -> Upcasters<Event> {
        S::upcasters()
    }
}

macro_rules! slip {
    ($name:ident { $($item:item)* }) => {
        #[derive(Debug)]
        struct $name;

        impl Slip for $name {
            $($item)*
        }
    };
}

slip!(Correct {});

slip!(TieByOrder {
    fn close(state: &mut State) {
        let best = state.bids.iter().max_by_key(|(_, cents)| **cents);
        state.winner = best.map(|(name, _)| name.clone());
    }
});

slip!(RankingByOrder {
    fn close(state: &mut State) {
        state.ranking = state.bids.keys().cloned().collect();
    }
});

slip!(ReadsClock {
    fn close(state: &mut State) {
        state.winner = Some(Timestamp::now().to_string());
    }
});

slip!(PublicReply {
    fn effects(effects: &mut Effects<'_, Auction<Self>>) {
        let sent = effects.send::<Auction<Self>>("other", Command::Rate { stars: 1 });
        sent.done(Command::Confirm {});
    }
});

slip!(MeantReply {
    fn effects(effects: &mut Effects<'_, Auction<Self>>) {
        let sent = effects.send::<Auction<Self>>("other", Command::Rate { stars: 1 });
        sent.public_replies().done(Command::Confirm {});
    }
});

slip!(SkippedInTimer {
    fn effects(effects: &mut Effects<'_, Auction<Self>>) {
        let note = "call the winner".to_owned();
        effects.timer("reminder", effects.now(), Command::Remind { note });
    }
});

slip!(MisspeltUpcaster {
    fn upcasters() -> Upcasters<Event> {
        let chain = first::<String>().now(|note| Event::Noted { note });
        Upcasters::default().event("Notd", chain)
    }
});

fn close<S: Slip>() -> testkit::Outcome<Auction<S>> {
    testkit::given::<Auction<S>>([]).when(Command::Close {})
}

/// Asserts that a node fails the command with these words, and stores nothing.
async fn fails_on_a_node<S: Slip>(name: &str, body: &str, words: &str) {
    let world = World::of::<Auction<S>>(Arc::default()).await;
    let Answer::Failed(failure) = world.ask("a", command(name, body)).await else {
        panic!("the command did not fail");
    };
    assert_eq!(failure.kind, FailureKind::Internal);
    assert!(failure.detail.contains(words), "{}", failure.detail);
    assert!(world.journal.log().is_empty());
}

#[test]
fn the_kit_notices_an_evolve_that_is_not_deterministic() {
    close::<Correct>().then([Event::Closed {}]);
    let words = "`evolve` gives different states";
    panics(words, close::<TieByOrder>);
    panics(words, close::<RankingByOrder>);
    panics(words, close::<ReadsClock>);
    panics(words, || {
        let mut world = testkit::world().aggregate::<Auction<TieByOrder>>();
        world.send::<Auction<TieByOrder>>("a", Command::Close {})
    });
}

#[tokio::test]
async fn a_replay_check_tells_an_unordered_state_from_a_random_one() {
    async fn check<S: Slip>() -> serde_json::Value {
        let world = World::of::<Auction<S>>(Arc::default()).await;
        accepted(world.ask("a", command("Close", "{}")).await);
        let types = world.model.current_types();
        let check = types.verify(&*world.journal, 0, &stream("a"));
        json!(check.unwrap().unwrap())
    }
    let correct = check::<Correct>().await;
    assert_eq!(correct["nondeterministic_at"], json!(null), "{correct}");
    assert_eq!(correct["unordered"], 1, "{correct}");
    assert_eq!(check::<TieByOrder>().await["nondeterministic_at"], 1);
    assert_eq!(check::<RankingByOrder>().await["nondeterministic_at"], 1);
    assert_eq!(check::<ReadsClock>().await["nondeterministic_at"], 1);
}

#[tokio::test]
async fn a_reply_that_clients_could_send_fails_the_command() {
    let words = "`Confirm` is a reply";
    fails_on_a_node::<PublicReply>("Close", "{}", words).await;
    panics(words, close::<PublicReply>);
    close::<MeantReply>().then([Event::Closed {}]);
}

#[tokio::test]
async fn a_timer_whose_command_would_lose_a_field_fails_the_command() {
    let words = "#[serde(skip)]";
    fails_on_a_node::<SkippedInTimer>("Close", "{}", words).await;
    panics(words, close::<SkippedInTimer>);
}

#[tokio::test]
async fn an_infinity_in_a_new_event_fails_the_command() {
    let words = "inf is not a finite number";
    fails_on_a_node::<Correct>("Rate", r#"{"stars": 0}"#, words).await;
    let inverse = f64::INFINITY;
    let stored = testkit::given::<Auction<Correct>>([Event::Rated { inverse }]);
    panics(words, || stored.when(Command::Rate { stars: 0 }));
}

#[test]
fn the_kit_refuses_an_upcaster_that_a_node_refuses() {
    type Misspelt = Auction<MisspeltUpcaster>;
    let words = "upcasters for `Notd`";
    panics(words, || testkit::given::<Misspelt>([]));
    panics(words, || testkit::world().aggregate::<Misspelt>());
    panics(words, || {
        testkit::shapes::<Misspelt>("/dev/null/shapes.json")
    });
}

#[derive(Debug, Deserialize, JsonSchema)]
struct Overrate {}

impl Transaction for Overrate {
    const NAME: &'static str = "Overrate";
    type Rejection = Rejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<Auction<Correct>>("a");
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<Rejection>> {
        Ok(tx.send::<Auction<Correct>>("a", Command::Rate { stars: 6 })?)
    }
}

#[test]
fn the_kit_checks_the_commands_of_a_transaction() {
    let mut world = testkit::world().aggregate::<Auction<Correct>>();
    panics("/stars", || world.transact(Overrate {}));
}

/// Keeps a state of any type, and changes nothing.
#[derive(Debug)]
struct Keeper<T>(PhantomData<T>);

impl<T> Aggregate for Keeper<T>
where
    T: Clone + Debug + Default + JsonSchema + Send + Serialize + Sync + 'static,
    T: serde::de::DeserializeOwned,
{
    const TYPE: &'static str = "keeper";
    const DESCRIPTION: &'static str = "Keeps a state.";
    type State = T;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(_: &T, _: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        Ok(Vec::new())
    }

    fn evolve(_: &mut T, _: &Event) {}
}

/// A state whose `Debug` leaves out the field `secret`.
macro_rules! discreet {
    ($name:ident, #[$attribute:meta] $secret:ty) => {
        #[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
        struct $name {
            name: String,
            is_open: bool,
            #[$attribute]
            #[allow(dead_code, reason = "only some of these states ever write it")]
            secret: $secret,
        }

        impl Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.name)
            }
        }
    };
}

discreet!(
    Kept,
    #[serde(default)]
    String
);
discreet!(Marked, #[serde(skip)] PhantomData<u8>);
discreet!(
    Skipped,
    #[serde(skip)]
    String
);
discreet!(
    Unwritten,
    #[serde(default, skip_serializing)]
    u8
);
discreet!(
    Unread,
    #[serde(skip_deserializing)]
    u64
);

#[test]
fn a_state_with_a_skipped_field_gets_no_snapshot_whatever_its_debug_shows() {
    macro_rules! has_snapshot {
        ($state:ty) => {
            Folded::<Keeper<$state>>::default().to_snapshot().is_ok()
        };
    }
    assert!(has_snapshot!(Kept) && has_snapshot!(Marked) && has_snapshot!(State));
    assert!(has_snapshot!((std::time::Duration, Option<Box<Kept>>, u8)));
    assert!(!has_snapshot!(Skipped));
    assert!(!has_snapshot!(Vec<Option<Skipped>>));
    assert!(!has_snapshot!(Unwritten));
    assert!(!has_snapshot!(Unread));
}

/// A view of the auction's state, with a text column over the field `count`.
#[derive(Debug)]
struct CountAsText;

impl Projection for CountAsText {
    const NAME: &'static str = "counts";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Has a column of the wrong type.";

    fn tables() -> Vec<Table> {
        let table = Table::new("counts", "id").text("id").text("winner");
        vec![table.list("ranking").json("bids").text("count")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().of_state::<Auction<Correct>>()
    }
}

#[test]
fn a_column_that_can_never_hold_its_field_is_named_at_the_start() {
    let refused = ProjectionDefinition::of::<CountAsText>().unwrap_err();
    let words = "the field `count` has the JSON type integer";
    assert!(refused.to_string().contains(words), "{refused}");
}

#[test]
fn a_row_takes_a_u64_that_its_column_can_hold() {
    let row = Row::default().with("most", i64::MAX.cast_unsigned());
    let row = row.with("beyond", u64::MAX).with("length", "ada".len());
    assert_eq!(
        (row.integer("most"), row.integer("length")),
        (Ok(i64::MAX), Ok(3))
    );
    assert!(row.integer("beyond").is_err());
}
