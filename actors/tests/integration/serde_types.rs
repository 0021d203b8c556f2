//! Acknowledged events and states can be read back, even for serde types that bincode cannot decode.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::sync::Arc;

use crate::support::*;
use phalanx_actors::evolution::{Upcast, Upcasters, first, schema_of};
use phalanx_actors::format::record::{RecordView, StoredEvent};
use phalanx_actors::replay::fold::Folded;
use phalanx_actors::replay::history::Comparison;
use phalanx_actors::request::{Answer, CommandRequest, FailureKind};
use phalanx_actors::{Aggregate, Context, testkit};
use rust_decimal::Decimal;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

trait Item:
    Clone + Debug + DeserializeOwned + JsonSchema + PartialEq + Send + Serialize + Sync + 'static
{
}

impl<T> Item for T where
    T: Clone
        + Debug
        + DeserializeOwned
        + JsonSchema
        + PartialEq
        + Send
        + Serialize
        + Sync
        + 'static
{
}

/// Keeps every item that it is given.
#[derive(Debug)]
struct Shelf<T>(PhantomData<T>);

#[derive(Debug, Deserialize, JsonSchema)]
enum Command<T> {
    Put { item: T },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event<T> {
    Opened,
    Put { item: T, count: u64 },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Rejection {
    #[error("never")]
    #[expect(dead_code, reason = "a shelf takes everything")]
    Never,
}

impl<T: Item> Aggregate for Shelf<T> {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Keeps items.";
    type State = Vec<T>;
    type Command = Command<T>;
    type Event = Event<T>;
    type Rejection = Rejection;

    fn decide(
        state: &Vec<T>,
        Command::Put { item }: Command<T>,
        _: &Context<'_>,
    ) -> Result<Vec<Event<T>>, Rejection> {
        let count = state.len() as u64;
        Ok(vec![Event::Opened, Event::Put { item, count }])
    }

    fn evolve(state: &mut Vec<T>, event: &Event<T>) {
        if let Event::Put { item, .. } = event {
            state.push(item.clone());
        }
    }
}

fn put(key: &str, item: &Value) -> CommandRequest {
    CommandRequest {
        representation: true,
        ..with_key(key, command("Put", &json!({"item": item}).to_string()))
    }
}

fn parsed(raw: &serde_json::value::RawValue) -> Value {
    serde_json::from_str(raw.get()).expect("JSON")
}

async fn state<T: Item>(world: &World) -> Vec<T> {
    match soon(world.send_read("a")).await {
        Answer::State(view) => serde_json::from_str(view.state.get()).expect("a state"),
        other => unreachable!("{other:?}"),
    }
}

/// The first byte of each stored `Put`.
fn first_bytes(world: &World) -> Vec<u8> {
    let of = |bytes: &[u8]| {
        let view = RecordView::open(bytes).expect("a record");
        view.events()
            .last()
            .expect("an event")
            .expect("sized")
            .bytes[0]
    };
    let log = world.journal.log();
    log.iter().map(|record| of(&record.bytes)).collect()
}

const BINCODE: u8 = 1;
const MESSAGE_PACK: u8 = 0xFF;

/// Stores the items, restarts, and reads them in every way; gives the encoding of each.
async fn survives<T: Item>(items: &[Value]) -> Vec<u8> {
    let typed = |item: &Value| serde_json::from_value::<T>(item.clone()).expect("an item");
    let expected: Vec<T> = items.iter().map(typed).collect();
    let world = World::of::<Shelf<T>>(Arc::default()).await;
    for (key, item) in items.iter().enumerate() {
        accepted(world.ask("a", put(&key.to_string(), item)).await);
    }
    assert_eq!(state::<T>(&world).await, expected, "from memory");

    let world = World::of::<Shelf<T>>(Arc::clone(&world.journal)).await;
    assert_eq!(state::<T>(&world).await, expected, "replayed");
    let name = stream("a");
    let history = world.model.history(&name, 1, 100, 1 << 20).await;
    let history = history.expect("a history").events;
    for (key, item) in items.iter().enumerate() {
        let shown = parsed(&history[2 * key + 1].data);
        assert_eq!(typed(shown.get("item").expect("shown")), typed(item));
        let replay = accepted(world.ask("a", put(&key.to_string(), item)).await);
        assert!(replay.replayed);
        let data = replay.events[1].data.as_ref().expect("a representation");
        assert_eq!(typed(&parsed(data)["item"]), typed(item));

        let data = json!({"item": item, "count": 0});
        let question = json!({"insert": [{"after_sequence": 1, "type": "Put", "data": data}]});
        let question = Comparison::WhatIf(question.to_string().into());
        let compared = world.model.compare(&name, &question).await;
        let after = parsed(&compared.expect("an answer").expect("a shelf").after.state);
        assert_eq!(typed(&after[0]), typed(item), "what-if");
    }

    let mut folded = Folded::<Shelf<T>>::default();
    for record in world.journal.log() {
        folded.fold(&record, u64::MAX).expect("it folds");
    }
    let snapshot = folded.to_snapshot().expect("a snapshot");
    let loaded = Folded::<Shelf<T>>::from_snapshot(&snapshot).expect("it loads");
    assert_eq!(loaded.state, expected, "from a snapshot");
    world.journal.put_snapshot(&name, snapshot);
    let types = world.model.current_types();
    let check = types.verify(&*world.journal, 0, &name);
    let check = check.expect("a known type").expect("a journal");
    assert_eq!((check.divergence, check.failure), (None, None));
    assert!(check.compared > 0);

    let _ = testkit::given::<Shelf<T>>(
        expected
            .into_iter()
            .map(|item| Event::Put { item, count: 0 }),
    );
    first_bytes(&world)
}

#[tokio::test]
async fn json_values() {
    let items = [
        json!({"a": [1, -2, 0.1, 1.0, "x", null, true], "b": {"c": u64::MAX}}),
        json!(null),
        json!("x".repeat(100_000)),
        json!([{"a": null}]),
    ];
    assert_eq!(survives::<Value>(&items).await, [MESSAGE_PACK; 4]);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Sparse {
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    level: u8,
    size: u64,
}

#[tokio::test]
async fn omitted_fields() {
    let items = [
        json!({"note": "n", "tags": ["t"], "level": 1, "size": 1}),
        json!({"tags": [], "level": 0, "size": 0}),
        // bincode would misread `level` as a `Some` tag, and `size` as the note's length.
        json!({"level": 1, "size": 1_u64 << 60}),
    ];
    let encodings = survives::<Sparse>(&items).await;
    assert_eq!(encodings, [BINCODE, MESSAGE_PACK, MESSAGE_PACK]);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind")]
enum Internal {
    Cash,
    Card {
        #[schemars(with = "String")]
        id: Uuid,
        #[schemars(with = "String")]
        fee: Decimal,
        from: IpAddr,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", content = "value")]
enum Adjacent {
    Nothing,
    Pair(u8, String),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Untagged {
    Number(i64),
    Text(String),
    Payment(Internal),
}

const ID: &str = "67e55044-10b1-426f-9247-bb680e5fe0c8";

#[tokio::test]
async fn enum_representations() {
    let card = json!({"kind": "Card", "id": ID, "fee": "0.10", "from": "127.0.0.1"});
    survives::<Internal>(&[json!({"kind": "Cash"}), card.clone()]).await;
    let pair = json!({"kind": "Pair", "value": [1, "x"]});
    survives::<Adjacent>(&[json!({"kind": "Nothing"}), pair]).await;
    survives::<Untagged>(&[json!(-7), json!("seven"), card]).await;
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Flat {
    #[serde(flatten)]
    sparse: Sparse,
    by_number: BTreeMap<u32, u8>,
    #[serde(flatten)]
    rest: HashMap<String, Value>,
}

#[tokio::test]
async fn flattened_fields() {
    let item = json!({"level": 1, "size": 2, "by_number": {"3": 4}, "x": null, "y": 1, "z": [2]});
    assert_eq!(survives::<Flat>(&[item]).await, [MESSAGE_PACK]);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Price(#[schemars(with = "String")] Decimal);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Id(#[schemars(with = "String")] Uuid);

#[tokio::test]
async fn decimals_uuids_and_hash_sets() {
    survives::<Price>(&[json!("19.90"), json!("79228162514264337593543950335")]).await;
    assert_eq!(survives::<Id>(&[json!(ID)]).await, [BINCODE]);
    let set = json!((0..20).collect::<Vec<u8>>());
    assert_eq!(survives::<HashSet<u8>>(&[set]).await, [BINCODE]);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Comment {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replies: Vec<Comment>,
    text: String,
}

#[tokio::test]
async fn text_that_bincode_takes_for_nesting_does_not_overflow_the_stack() {
    let item = json!({"text": "a".repeat(400_000)});
    assert_eq!(survives::<Comment>(&[item]).await, [MESSAGE_PACK]);
}

#[test]
fn a_nan_is_stored_though_it_equals_nothing() {
    let put = Event::Put {
        item: f64::NAN,
        count: 0,
    };
    assert!(testkit::given::<Shelf<f64>>([put]).state()[0].is_nan());
}

/// Read from a command, and never written.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
struct Forgetful {
    #[serde(default, skip_serializing)]
    secret: u8,
}

#[tokio::test]
async fn an_event_that_survives_neither_encoding_is_refused_and_the_aggregate_goes_on() {
    let world = World::of::<Shelf<Forgetful>>(Arc::default()).await;
    let lossy = put("k", &json!({"secret": 7}));
    for request in [dry_run(lossy.clone()), lossy] {
        let Answer::Failed(failure) = world.ask("a", request).await else {
            unreachable!("it was accepted");
        };
        assert_eq!(failure.kind, FailureKind::Internal);
        assert_eq!(failure.pointer.as_deref(), Some("/events/1"));
        for named in ["event `Put`", "serde_types::Forgetful"] {
            assert!(failure.detail.contains(named), "{}", failure.detail);
        }
    }
    assert!(world.journal.log().is_empty());
    let stored = accepted(world.ask("a", put("k", &json!({}))).await);
    assert_eq!(stored.sequence_number, 2);
}

#[test]
fn a_state_that_would_lose_a_field_gets_no_snapshot() {
    let folded = |secret| Folded::<Shelf<Forgetful>> {
        state: vec![Forgetful { secret }],
        ..Folded::default()
    };
    assert!(folded(0).to_snapshot().is_err());
    let refused = folded(7).to_snapshot().unwrap_err().to_string();
    assert!(refused.contains("Forgetful"), "{refused}");
}

/// A later release of `Shelf<Sparse>`, whose event holds only the note.
#[derive(Debug)]
struct Notes;

#[derive(Serialize, Deserialize)]
struct PutV1 {
    item: Sparse,
    count: u64,
}

impl Aggregate for Notes {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Keeps notes.";
    const STATE_SCHEMA_VERSION: u16 = 2;
    type State = Vec<String>;
    type Command = Command<String>;
    type Event = Event<String>;
    type Rejection = Rejection;

    fn decide(
        state: &Vec<String>,
        command: Command<String>,
        context: &Context<'_>,
    ) -> Result<Vec<Event<String>>, Rejection> {
        Shelf::<String>::decide(state, command, context)
    }

    fn evolve(state: &mut Vec<String>, event: &Event<String>) {
        Shelf::<String>::evolve(state, event);
    }

    fn upcasters() -> Upcasters<Event<String>> {
        let chain = first::<PutV1>().now(|old| Event::Put {
            item: old.item.note.unwrap_or_default(),
            count: old.count,
        });
        Upcasters::default().event("Put", chain)
    }
}

#[tokio::test]
async fn upcasters_read_both_encodings() {
    let world = World::of::<Shelf<Sparse>>(Arc::default()).await;
    let whole = json!({"note": "n", "tags": ["t"], "level": 1, "size": 1});
    accepted(world.ask("a", put("whole", &whole)).await);
    accepted(
        world
            .ask("a", put("sparse", &json!({"level": 3, "size": 4})))
            .await,
    );
    assert_eq!(first_bytes(&world), [BINCODE, MESSAGE_PACK]);
    let later = World::of::<Notes>(Arc::clone(&world.journal)).await;
    assert_eq!(state::<String>(&later).await, ["n", ""]);
}

#[tokio::test]
async fn the_bytes_of_a_self_describing_event_are_pinned() {
    // Marker, variant 1, {"item": {"a": [1]}, "count": 0}.
    let bytes = b"\xff\x01\x82\xa4item\x81\xa1a\x91\x01\xa5count\x00";
    let world = World::of::<Shelf<Value>>(Arc::default()).await;
    let item = json!({"a": [1]});
    accepted(world.ask("a", put("k", &item)).await);
    let log = world.journal.log();
    let view = RecordView::open(&log[0].bytes).unwrap();
    let stored = StoredEvent { version: 1, bytes };
    assert_eq!(view.events().last().unwrap().unwrap(), stored);
    let read = schema_of::<Shelf<Value>>().decode(&stored).unwrap();
    assert_eq!(read, Upcast::One(Event::Put { item, count: 0 }));
}

/// `Notes` with aliases, which serde lists among the names of the variants.
#[derive(Debug)]
struct Aliased;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum AliasedEvent {
    #[serde(alias = "Built", alias = "Started")]
    Opened,
    #[serde(alias = "Added")]
    Put { item: String },
}

impl Aggregate for Aliased {
    const TYPE: &'static str = "tally";
    const DESCRIPTION: &'static str = "Keeps notes.";
    type State = Vec<String>;
    type Command = Command<String>;
    type Event = AliasedEvent;
    type Rejection = Rejection;

    fn decide(
        _: &Vec<String>,
        Command::Put { item }: Command<String>,
        _: &Context<'_>,
    ) -> Result<Vec<AliasedEvent>, Rejection> {
        Ok(vec![AliasedEvent::Opened, AliasedEvent::Put { item }])
    }

    fn evolve(state: &mut Vec<String>, event: &AliasedEvent) {
        if let AliasedEvent::Put { item } = event {
            state.push(item.clone());
        }
    }

    fn upcasters() -> Upcasters<AliasedEvent> {
        let chain = first::<PutV1>().now(|old| AliasedEvent::Put {
            item: old.item.note.unwrap_or_default(),
        });
        Upcasters::default().event("Put", chain)
    }
}

#[tokio::test]
async fn aliases_of_variants_shift_no_event_type() {
    let world = World::of::<Aliased>(Arc::default()).await;
    accepted(world.ask("a", put("k", &json!("n"))).await);
    let world = World::of::<Aliased>(Arc::clone(&world.journal)).await;
    assert_eq!(state::<String>(&world).await, ["n"]);
    let replay = accepted(world.ask("a", put("k", &json!("n"))).await);
    let names: Vec<&str> = replay.events.iter().map(|e| &*e.event_type).collect();
    assert_eq!(names, ["Opened", "Put"]);
}
