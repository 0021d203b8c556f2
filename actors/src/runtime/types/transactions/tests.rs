//! From a request's body to its participants and its decision, over counters in memory.

use std::any::Any;

use super::*;
use crate::api::request::FailureKind;
use crate::api::transaction::MAX_ITEMS;
use crate::api::transaction::members::AnyCommand;
use crate::prelude::*;

#[derive(Debug)]
struct Counter;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
enum Command {
    Add {
        #[schemars(range(max = 1000))]
        amount: i64,
    },
    #[schemars(skip)]
    Double {},
    Keep {},
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Added { amount: i64 },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
enum Rejection {
    #[error("it would be negative")]
    Negative,
    #[error("it has {total}")]
    Own { total: i64 },
}

impl Aggregate for Counter {
    const TYPE: &'static str = "counter";
    const DESCRIPTION: &'static str = "Never negative.";
    type State = i64;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(total: &i64, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        match command {
            Command::Add { amount } if total + amount < 0 => Err(Rejection::Negative),
            Command::Add { amount } => Ok(vec![Event::Added { amount }]),
            Command::Double {} => Ok(vec![Event::Added { amount: *total }]),
            Command::Keep {} => Ok(Vec::new()),
        }
    }

    fn evolve(total: &mut i64, Event::Added { amount }: &Event) {
        *total += amount;
    }
}

/// Does as it is told.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Script {
    ids: Vec<String>,
    #[schemars(length(max = 20))]
    then: String,
}

impl Transaction for Script {
    const NAME: &'static str = "Script";
    type Rejection = Rejection;

    fn participants(&self, all: &mut Participants) {
        assert!(self.then != "panic early", "too early");
        for id in &self.ids {
            all.add::<Counter>(id);
        }
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<Rejection>> {
        let id = self.ids[0].as_str();
        let overdraw = Command::Add { amount: -9 };
        tx.send::<Counter>(id, Command::Add { amount: 2 })?;
        let total = *tx.state::<Counter>(id)?;
        assert_eq!(tx.sequence_number::<Counter>(id)?, 1);
        let own = Rejection::Own { total };
        match self.then.as_str() {
            "double" => tx.send::<Counter>(id, Command::Double {})?,
            "overdraw" => tx.send::<Counter>(id, overdraw)?,
            "exceed" => tx.send::<Counter>(id, Command::Add { amount: 1001 })?,
            "reject" => return Err(own.into()),
            "replace" => tx.send::<Counter>(id, overdraw).map_err(|_| own)?,
            "hide" => tx.send::<Counter>("p!x", overdraw).map_err(|_| own)?,
            "ignore" => {
                assert!(tx.send::<Counter>(id, overdraw).is_err());
                assert!(tx.send::<Counter>(id, Command::Double {}).is_err());
            }
            "go on" => loop {
                tx.send::<Counter>(id, Command::Keep {})?;
            },
            other => panic!("cannot {other}"),
        }
        Ok(())
    }
}

/// The total and the sequence number of each participant, and what was asked of them.
struct Counters(Vec<(i64, u64)>, Vec<String>);

impl Members for Counters {
    fn now(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }

    fn principal(&self) -> Option<&str> {
        None
    }

    fn occurred_at(&self) -> Option<Timestamp> {
        None
    }

    fn metadata(&self) -> crate::Metadata<'_> {
        crate::Metadata::NONE
    }

    fn state(&self, participant: usize) -> &dyn Any {
        &self.0[participant].0
    }

    fn sequence_number(&self, participant: usize) -> u64 {
        self.0[participant].1
    }

    fn send(&mut self, at: usize, name: &str, command: AnyCommand) -> Result<(), Box<Answer>> {
        let (total, sequence_number) = &mut self.0[at];
        let context = Context::new("", *sequence_number, Timestamp::UNIX_EPOCH);
        let command = command.downcast::<Command>().unwrap();
        let events = Counter::decide(total, *command, &context);
        for event in events.map_err(|rejection| Box::new(rejected(&rejection).unwrap()))? {
            Counter::evolve(total, &event);
            *sequence_number += 1;
        }
        self.1.push(format!("{at} {name}: {total}"));
        Ok(())
    }

    fn observe(&mut self, participant: usize) {
        self.1.push(format!("{participant} holds"));
    }
}

fn types() -> TypeRegistry {
    let mut types = TypeRegistry::default();
    types.register::<Counter>().unwrap();
    types.register_transaction::<Script>().unwrap();
    types.validate_commands().unwrap();
    types
}

fn failed(failure: &Failure) -> String {
    let pointer = failure.pointer.as_deref().unwrap_or("-");
    format!("{:?} at `{pointer}`", failure.kind)
}

/// The steps that succeeded, or why nothing is stored.
fn run(name: Option<&str>, body: &[u8]) -> String {
    let prepared = match types().prepare_transaction(name, body, &Layout::new(8), Sender::Client) {
        Ok(prepared) => prepared,
        Err(InvalidTransaction::Unknown(_)) => return "unknown".to_owned(),
        Err(InvalidTransaction::CrossPartition(_)) => return "cross-partition".to_owned(),
        Err(InvalidTransaction::InvalidId { index, .. }) => return format!("{index:?} id"),
        Err(InvalidTransaction::Failed { index, failure }) => {
            return format!("{index:?} {}", failed(&failure));
        }
    };
    assert_eq!(
        types().participants(name, body, &Layout::new(8)).unwrap(),
        prepared.streams()
    );
    let mut counters = Counters(vec![(0, 0); prepared.streams().len()], Vec::new());
    let Err(aborted) = prepared.decide(&mut counters) else {
        return counters.1.join(", ");
    };
    let reason = match &aborted.answer {
        Answer::Rejected { code, detail, .. } => format!("{code}: {detail}"),
        Answer::Failed(failure) => failed(failure),
        other => format!("{other:?}"),
    };
    format!("aborted {:?} {reason}", aborted.item)
}

fn script(ids: &[&str], then: &str) -> String {
    let body = json!({"ids": ids, "then": then});
    run(Some("Script"), body.to_string().as_bytes())
}

/// Items default to the counter `p!a`.
fn list(mut items: Value) -> String {
    let objects = items.as_array_mut().unwrap().iter_mut();
    for item in objects.filter_map(Value::as_object_mut) {
        item.entry("aggregate_type").or_insert(json!("counter"));
        item.entry("aggregate_id").or_insert(json!("p!a"));
    }
    run(None, json!({"commands": items}).to_string().as_bytes())
}

fn add(amount: i64) -> Value {
    json!({"command": "Add", "body": {"amount": amount}})
}

#[test]
fn a_transaction_sees_its_own_events_and_may_send_hidden_commands() {
    assert_eq!(script(&["p!a"], "double"), "0 Add: 2, 0 Double: 4");
}

#[test]
fn a_rejection_names_its_command_unless_it_is_the_transactions_own() {
    let of_command = "aborted Some((1, counter/p!a)) negative: it would be negative";
    assert_eq!(script(&["p!a"], "overdraw"), of_command);
    assert_eq!(script(&["p!a"], "ignore"), of_command);
    assert_eq!(script(&["p!a"], "reject"), "aborted None own: it has 2");
    assert_eq!(script(&["p!a"], "replace"), "aborted None own: it has 2");
}

#[test]
fn a_mistake_in_a_transaction_is_a_failure_with_a_known_outcome() {
    assert_eq!(script(&["p!a"], "panic early"), "None Internal at ``");
    assert_eq!(script(&["p!a"], "panic"), "aborted None Internal at ``");
    assert_eq!(script(&["p!a"], "hide"), "aborted None Internal at ``");

    let mut types = TypeRegistry::default();
    types.register_transaction::<Script>().unwrap();
    let refused = types.participants(
        Some("Script"),
        br#"{"ids":["a"],"then":""}"#,
        &Layout::new(8),
    );
    let detail = refused.unwrap_err().to_string();
    assert!(
        detail.contains("`counter`, which is not registered"),
        "{detail}"
    );
}

#[test]
fn participants_are_distinct_and_of_one_partition() {
    let participants = |ids: &[&str], shards: u32| {
        let body = json!({"ids": ids, "then": ""}).to_string();
        let streams = types().participants(Some("Script"), body.as_bytes(), &Layout::new(shards));
        streams.map(|all| all.iter().map(|s| s.id().to_owned()).collect::<Vec<_>>())
    };
    assert_eq!(
        participants(&["p!b", "p!a", "p!b"], 8).unwrap(),
        ["p!b", "p!a"]
    );
    assert_eq!(participants(&["a", "a"], 8).unwrap(), ["a"]);
    for ids in [
        ["a", "b"],
        ["p!a", "q!a"],
        ["p!a", "p"],
        ["p", "p!a"],
        ["p!a", "pp!a"],
    ] {
        let refused = participants(&ids, 2);
        assert!(
            matches!(refused, Err(InvalidTransaction::CrossPartition(_))),
            "{ids:?}"
        );
        assert_eq!(participants(&ids, 1).unwrap(), ids);
    }
}

#[test]
fn a_request_that_does_not_fit_is_refused() {
    assert_eq!(run(Some("Other"), b"{}"), "unknown");
    let body = br#"{"ids":[1],"then":""}"#;
    assert_eq!(run(Some("Script"), body), "None MalformedBody at `/ids/0`");
    assert_eq!(script(&[], "double"), "None MalformedBody at ``");
    assert_eq!(script(&["p!a", "p!a b"], "double"), "None id");
}

#[test]
fn participants_commands_and_items_are_limited() {
    let ids: Vec<String> = (0..=MAX_ITEMS).map(|n| format!("p!{n}")).collect();
    let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
    assert_eq!(script(&ids[1..], "double"), "0 Add: 2, 0 Double: 4");
    assert_eq!(script(&ids, "double"), "None MalformedBody at ``");
    assert_eq!(
        script(&["p!a"], "go on"),
        "aborted None MalformedBody at ``"
    );

    assert!(list(Value::Array(vec![add(1); MAX_ITEMS])).ends_with("0 Add: 100"));
    for count in [0, MAX_ITEMS + 1] {
        let items = Value::Array(vec![add(1); count]);
        assert_eq!(list(items), "None MalformedBody at `/commands`");
    }
}

#[test]
fn a_violated_schema_waits_for_the_decision_and_comes_before_any_command() {
    let found = script(&["p!a"], &"x".repeat(21));
    assert_eq!(found, "aborted None MalformedBody at `/then`");
    assert_eq!(
        list(json!([add(-1), add(1001)])),
        "aborted Some((1, counter/p!a)) MalformedBody at `/commands/1/body/amount`"
    );
}

#[test]
fn a_sent_command_must_fit_its_schema_only_where_commands_are_validated() {
    assert_eq!(
        script(&["p!a"], "exceed"),
        "aborted Some((1, counter/p!a)) MalformedBody at ``"
    );

    let mut types = TypeRegistry::default();
    types.register::<Counter>().unwrap();
    types.register_transaction::<Script>().unwrap();
    let body = br#"{"ids":["p!a"],"then":"exceed"}"#;
    let prepared = types
        .prepare_transaction(Some("Script"), body, &Layout::new(8), Sender::Client)
        .unwrap();
    let mut counters = Counters(vec![(0, 0)], Vec::new());
    prepared.decide(&mut counters).unwrap();
    assert_eq!(counters.1, ["0 Add: 2", "0 Add: 1003"]);
}

#[test]
fn later_items_see_the_events_of_earlier_ones() {
    let items = json!([
        {"command": "Add", "body": {"amount": 5}, "if_match": 0},
        {"aggregate_id": "p!b", "if_match": 0},
        {"command": "Add", "body": {"amount": -5}, "if_match": 1},
        {"command": "Keep"},
        {"if_match": 2},
    ]);
    assert_eq!(
        list(items),
        "0 Add: 5, 1 holds, 0 Add: 0, 0 Keep: 0, 0 holds"
    );
    assert_eq!(
        list(json!([{"if_match": 0}, add(1), {"command": "Keep", "if_match": 0}])),
        "aborted Some((2, counter/p!a)) SequenceMismatch { current_sequence_number: 1 }"
    );
    assert_eq!(
        list(json!([{"aggregate_id": "p!b", "if_match": 0}, add(-1)])),
        "aborted Some((1, counter/p!a)) negative: it would be negative"
    );
}

#[test]
fn an_item_that_does_not_fit_is_refused_with_its_index() {
    let malformed = |pointer: &str| format!("Some(1) MalformedBody at `/commands/1{pointer}`");
    let unknown = |kind: FailureKind| format!("Some(1) {kind:?} at `-`");
    let no_type = unknown(FailureKind::UnknownAggregateType);
    for (item, expected) in [
        (json!({}), malformed("")),
        (json!(["counter", "p!a", "Keep", {}, 0]), malformed("")),
        (json!({"if_match": 0, "body": {}}), malformed("/body")),
        (json!({"if_match": -1}), malformed("/if_match")),
        (
            json!({"command": "Keep", "ifmatch": 0}),
            malformed("/ifmatch"),
        ),
        (
            json!({"command": "Add", "body": {"amount": "1"}}),
            malformed("/body/amount"),
        ),
        (
            json!({"command": "Double"}),
            unknown(FailureKind::UnknownCommand),
        ),
        (
            json!({"aggregate_type": "other", "if_match": 0}),
            no_type.clone(),
        ),
        (
            json!({"aggregate_type": "counter\0x", "if_match": 0}),
            no_type,
        ),
        (
            json!({"aggregate_id": "p!", "if_match": 0}),
            "Some(1) id".to_owned(),
        ),
        (
            json!({"aggregate_id": "q!a", "if_match": 0}),
            "cross-partition".to_owned(),
        ),
    ] {
        assert_eq!(list(json!([add(1), item])), expected, "{item}");
    }
}

#[test]
fn a_list_cannot_reach_a_hidden_type() {
    let mut types = types();
    types
        .register_hidden::<crate::api::effects::claims::Claim>()
        .unwrap();
    let body = br#"{"commands":[{"aggregate_type":"_claim","aggregate_id":"a","if_match":0}]}"#;
    let detail = types
        .participants(None, body, &Layout::new(1))
        .unwrap_err()
        .to_string();
    assert!(detail.contains("no aggregate type `_claim`"), "{detail}");
}

#[test]
fn a_list_may_have_a_byte_order_mark_and_whole_numbers_with_a_point() {
    let item = r#"{"aggregate_type": "counter", "aggregate_id": "a", "if_match": 0.0,
        "command": "Add", "body": {"amount": 3.0}}"#;
    let body = format!("\u{feff}{{\"commands\": [\r\n {item} ]}}\r\n");
    assert_eq!(run(None, body.as_bytes()), "0 Add: 3");
}

#[test]
fn a_description_has_the_doc_comment_the_body_and_the_rejections() {
    let types = types();
    let names: Vec<_> = types.transactions().map(|known| known.name).collect();
    assert_eq!(names, ["Script"]);
    let script = types.transaction("Script").unwrap();
    assert_eq!(script.description, "Does as it is told.");
    assert_eq!(script.schema["required"], json!(["ids", "then"]));
    let codes: Vec<_> = script.rejections.iter().map(|r| r.name.as_str()).collect();
    assert_eq!(codes, ["negative", "own"]);
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Never {}

#[expect(dead_code, reason = "only its form matters")]
#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
enum Indexed {
    #[error("no")]
    At { index: u32 },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[error("no")]
struct Plain {}

/// Registers a transaction of this name, form and rejection beside `Script`.
macro_rules! register {
    ($name:literal, $rejection:ty, $($fields:tt)+) => {{
        #[derive(Debug, Deserialize, JsonSchema)]
        struct Idle $($fields)+

        impl Transaction for Idle {
            const NAME: &'static str = $name;
            type Rejection = $rejection;

            fn participants(&self, _: &mut Participants) {}

            fn decide(self, _: &mut Tx<'_>) -> Result<(), Abort<$rejection>> {
                Ok(())
            }
        }

        types().register_transaction::<Idle>()
    }};
}

#[test]
fn what_clients_could_not_use_is_not_registered() {
    use TransactionSetupError::{Name, NotAStruct, NotAnEnum, Taken, TakenField};

    assert_eq!(register!("Idle_2", Never, {}), Ok(()));
    assert_eq!(register!("", Never, {}), Err(Name("")));
    assert_eq!(register!("a/b", Never, {}), Err(Name("a/b")));
    assert_eq!(register!("Script", Never, {}), Err(Taken("Script")));
    assert_eq!(register!("Idle", Never, ;), Err(NotAStruct("Idle")));
    assert_eq!(register!("Idle", Plain, {}), Err(NotAnEnum("Idle")));
    let refused = register!("Idle", Indexed, {});
    assert!(matches!(refused, Err(TakenField { field: "index", .. })));
}
