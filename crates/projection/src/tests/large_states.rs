//! What a view of a state stores and folds, with states of all sizes. Its rows are in a map, so that work can be counted.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::projection::{Key, Projection, Row, Subscriptions, Table, Value};
use phalanx_actors::replay::ports::{self, SystemClock};
use phalanx_actors::views::{DecodedEvent, Halt, Loaded, ProjectionDefinition, Workspace};
use phalanx_actors::{Aggregate, Context};
use phalanx_domain::{Account, AccountEvent};
use phalanx_journal::{Identity, Journal, JournalOptions, MemoryDisk, Storage};
use rand::RngExt as _;

use super::kit::World;

thread_local! {
    static FOLDED_EVENTS: Cell<usize> = const { Cell::new(0) };
    /// What `evolve` multiplies by. A test changes it as a new binary would.
    static FACTOR: Cell<i64> = const { Cell::new(1) };
}

/// The sum of the amounts, and a message of each amount's length. A negative amount clears the messages.
type State = (i64, Vec<String>);

#[derive(Debug)]
struct Room;

impl Aggregate for Room {
    const TYPE: &'static str = Account::TYPE;
    const DESCRIPTION: &'static str = "A room.";
    type State = State;
    type Command = <Account as Aggregate>::Command;
    type Event = AccountEvent;
    type Rejection = <Account as Aggregate>::Rejection;

    fn decide(
        _: &State,
        _: Self::Command,
        _: &Context<'_>,
    ) -> Result<Vec<AccountEvent>, Self::Rejection> {
        Ok(Vec::new())
    }

    fn evolve((sum, messages): &mut State, event: &AccountEvent) {
        FOLDED_EVENTS.set(FOLDED_EVENTS.get() + 1);
        if let AccountEvent::MoneyDeposited { amount_cents, .. } = event {
            *sum += amount_cents * FACTOR.get();
            match usize::try_from(*amount_cents) {
                Ok(length) => messages.push("x".repeat(length)),
                Err(_) => messages.clear(),
            }
        }
    }
}

/// A sum that ends in 7 gives no valid row.
#[derive(Debug)]
struct Sums;

impl Projection for Sums {
    const NAME: &'static str = "sums";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "A view under test.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new("sums", "id")
                .text("id")
                .integer("sum")
                .integer("messages"),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().of_state_as::<Room>(|(sum, messages), _| {
            let row = Row::default().with("sum", (sum % 10 != 7).then_some(*sum));
            Some(row.with("messages", messages.len()))
        })
    }
}

/// The journal of a node that has just started, for its cache and its format.
fn node(fold_cache_bytes: usize) -> Journal {
    let identity = Identity {
        cluster_name: "test".to_owned(),
        node_id: 1,
        shards: 1,
    };
    let options = JournalOptions {
        fold_cache_bytes,
        ..JournalOptions::new("unused".into(), identity)
    };
    let storage = Storage::Memory(MemoryDisk::inline());
    Journal::open(&options, storage, Arc::new(SystemClock::default())).unwrap()
}

/// Appends a record with these amounts to the log of the room `a`.
fn post(world: &mut World, log: &mut Vec<Record>, amounts: &[i64]) {
    let events = amounts.iter().map(|amount| AccountEvent::MoneyDeposited {
        amount_cents: *amount,
        reference: None,
    });
    let draft = world.draft::<Room>("a", &Vec::from_iter(events), 0);
    let position = log.last().map_or(0, Record::last_position) + 1;
    log.push(Record::from_stored(draft.finish(position)).unwrap());
}

#[derive(Debug, Default)]
struct View {
    stored: BTreeMap<(usize, Key), Vec<Value>>,
    /// How many records it has taken in.
    offset: usize,
    written_bytes: usize,
}

impl View {
    /// Takes in the rest of `log` as one batch. Without a journal, it shares nothing and stores whole states.
    fn follow(&mut self, log: &[Record], journal: Option<&Journal>) {
        let (definition, mut events) = (ProjectionDefinition::of::<Sums>().unwrap(), Vec::new());
        for record in &log[std::mem::replace(&mut self.offset, log.len())..] {
            definition.decode(0, record, 1, &mut events);
        }
        definition.coalesce(&mut events);
        self.apply(&events, journal);
    }

    fn apply(&mut self, events: &[DecodedEvent], journal: Option<&Journal>) {
        let tables = ProjectionDefinition::of::<Sums>().unwrap().tables;
        let mut workspace = Workspace::new(tables, 0);
        if let Some(journal) = journal {
            workspace = workspace.with_journal(Arc::new(journal.clone()));
        }
        let load = |place: (usize, Key)| Loaded {
            values: self.stored.get(&place).cloned(),
            table: place.0,
            key: place.1,
        };
        while let Some(Halt::Wants(places)) = workspace.run(events, &|_| false, &|| false).halt {
            workspace.insert(places.into_iter().map(load));
            for scan in workspace.take_scans() {
                let places = self.stored.keys().filter(|it| it.0 == scan.table);
                workspace.insert_scanned(&scan, places.cloned().map(load).collect());
            }
        }
        for change in workspace.changes() {
            let place = (change.table, change.key.clone());
            self.written_bytes += format!("{:?}{:?}", change.key, change.values).len();
            match change.values {
                Some(values) => self.stored.insert(place, values.to_vec()),
                None => self.stored.remove(&place),
            };
        }
    }

    fn private(&self, key: &str) -> Option<&Vec<Value>> {
        self.stored.get(&(1, key.into()))
    }

    /// The row, the last valid row, and why the aggregate is parked.
    fn outcome(&self) -> (Option<&Vec<Value>>, Option<&Vec<Value>>, Option<&Value>) {
        let row = self.stored.get(&(0, "a".into()));
        (
            row,
            self.private("a/row"),
            self.private("a").map(|it| &it[2]),
        )
    }
}

#[test]
fn rows_depend_neither_on_batches_nor_on_the_cache_nor_on_the_stored_form() {
    let mut random = harness::seeded("states of all sizes in views");
    let (mut world, mut log) = (World::new(), Vec::new());
    let (mut journal, mut views) = (node(64 << 20), <[View; 4]>::default());
    let (mut plain, mut outcomes) = (View::default(), Vec::new());
    let (mut tails, mut parked) = (0, 0);
    for step in 0..1500 {
        let amounts = (0..random.random_range(1..=2)).map(|_| match random.random_range(0..100) {
            0 => -1,
            1 | 2 => random.random_range(0..30_000),
            _ => random.random_range(0..100),
        });
        post(&mut world, &mut log, &Vec::from_iter(amounts));
        plain.follow(&log, None);
        outcomes.push(format!("{:?}", plain.outcome()));
        if random.random_ratio(1, 40) {
            journal = node([0, 100_000, 64 << 20][random.random_range(0..3)]);
            if random.random_ratio(1, 5) {
                journal.gate_formats();
            }
        }
        for view in &mut views {
            if random.random_ratio(1, 2) {
                let end = random.random_range(view.offset + 1..=log.len());
                view.follow(&log[..end], Some(&journal));
                assert_eq!(
                    format!("{:?}", view.outcome()),
                    outcomes[end - 1],
                    "step {step}"
                );
                let has_tail = view.private("a/tail/0").is_some();
                tails += usize::from(has_tail);
                parked += usize::from(has_tail && view.private("a/row").is_some());
                let has_parts = view.private("a/head").is_some();
                assert_eq!(view.private("a").unwrap()[1] == Value::Null, has_parts);
                assert!(has_parts || !has_tail, "step {step}");
            }
        }
    }
    assert!(tails > 100 && parked > 10, "{tails}, {parked}");
}

#[test]
fn the_bytes_of_a_post_do_not_grow_with_the_state() {
    let bytes_per_post = |messages: usize| {
        let (mut world, mut log, mut view) = (World::new(), Vec::new(), View::default());
        let journal = node(64 << 20);
        post(&mut world, &mut log, &vec![800; messages]);
        view.follow(&log, Some(&journal));
        view.written_bytes = 0;
        // Enough for the larger state to be stored again.
        for _ in 0..1200 {
            post(&mut world, &mut log, &[10]);
            view.follow(&log, Some(&journal));
        }
        view.written_bytes / 1200
    };
    let (small, large) = (bytes_per_post(100), bytes_per_post(1000));
    assert!(large < small * 5 / 4 && large < 2000, "{small}, {large}");
}

#[test]
fn views_fold_each_event_once_also_after_a_restart() {
    for first_length in [0, 50_000] {
        let (mut world, mut log) = (World::new(), Vec::new());
        let mut views = <[View; 5]>::default();
        post(&mut world, &mut log, &[first_length]);
        for _ in 0..2 {
            let journal = node(64 << 20);
            for round in 0..70 {
                // By now every view has loaded its state.
                if round == 10 {
                    FOLDED_EVENTS.set(0);
                }
                post(&mut world, &mut log, &[10]);
                for (_, view) in (1..).zip(&mut views).filter(|(pace, _)| round % pace == 0) {
                    view.follow(&log, Some(&journal));
                }
            }
            assert_eq!(FOLDED_EVENTS.get(), 60, "{first_length}");
        }
    }
}

#[test]
fn a_state_of_an_earlier_binary_reaches_no_other_view() {
    for first_length in [10, 50_000] {
        let (mut world, mut log) = (World::new(), Vec::new());
        let [mut stale, mut rebuilt, mut plain] = <[View; 3]>::default();
        post(&mut world, &mut log, &[first_length]);
        FACTOR.set(2);
        stale.follow(&log, Some(&node(64 << 20)));
        FACTOR.set(1);
        let journal = node(64 << 20);
        for round in 0..20 {
            if round % 5 == 4 {
                ports::Journal::folds(&journal).evict(&log[0].stream);
            }
            post(&mut world, &mut log, &[10]);
            stale.follow(&log, Some(&journal));
            rebuilt.follow(&log, Some(&journal));
            plain.follow(&log, None);
            assert_eq!(rebuilt.outcome(), plain.outcome());
            assert_ne!(stale.outcome(), plain.outcome());
        }
    }
}

#[test]
fn states_stay_whole_until_the_format_is_raised_and_an_erasure_deletes_every_part() {
    let (mut world, mut log, mut view) = (World::new(), Vec::new(), View::default());
    let journal = node(64 << 20);
    journal.gate_formats();
    let mut keys_after_two_posts = |view: &mut View| {
        for _ in 0..2 {
            post(
                &mut world,
                &mut log,
                &[if view.offset == 0 { 50_000 } else { 10 }],
            );
            view.follow(&log, Some(&journal));
        }
        let private = view.stored.keys().filter(|it| it.0 == 1);
        Vec::from_iter(private.map(|it| it.1.clone()))
    };
    assert_eq!(keys_after_two_posts(&mut view), [Key::from("a")]);
    journal.raise_format(7).unwrap();
    let keys = ["a", "a/head", "a/snapshot", "a/tail/0"];
    assert_eq!(keys_after_two_posts(&mut view), keys.map(Key::from));

    let stream = StreamName::new(Room::TYPE, "a").unwrap();
    let erasure = DecodedEvent::erasure(
        stream,
        Position {
            shard: 0,
            number: 5,
        },
    );
    view.apply(&[erasure], Some(&journal));
    assert_eq!(view.stored, BTreeMap::new());
}
