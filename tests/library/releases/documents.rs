//! An aggregate whose events bincode cannot read back, on a real node: over HTTP, in a view, and after a restart.

use std::collections::BTreeMap;

use harness::temp_dir;
use phalanx::node::{Node, NodeBuilder};
use phalanx_actors::projection::{Projection, Row, Subscriptions, Table};
use phalanx_actors::{Aggregate, Context, Justification};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::releases::builds::Never;
use crate::releases::running::{Running, to};

#[derive(Debug)]
struct Document;

#[derive(Debug, Deserialize, JsonSchema)]
enum Command {
    Set { key: String, value: Value },
    Whisper { secret: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Event {
    Set {
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        key: String,
        value: Value,
    },
    Whispered {
        #[serde(skip)]
        secret: String,
    },
}

impl Aggregate for Document {
    const TYPE: &'static str = "books";
    const DESCRIPTION: &'static str = "Any JSON under keys.";
    type State = BTreeMap<String, Value>;
    type Command = Command;
    type Event = Event;
    type Rejection = Never;

    fn decide(_: &Self::State, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Never> {
        let note = None;
        Ok(vec![match command {
            Command::Set { key, value } => Event::Set { note, key, value },
            Command::Whisper { secret } => Event::Whispered { secret },
        }])
    }

    fn evolve(state: &mut Self::State, event: &Event) {
        match event {
            Event::Set { key, value, .. } => state.insert(key.clone(), value.clone()),
            Event::Whispered { secret } => state.insert("secret".to_owned(), json!(secret)),
        };
    }

    fn justifications() -> Vec<Justification> {
        vec![Justification {
            name: "test",
            description: "A test looks.",
            rate_limit_per_second: 1000,
        }]
    }
}

#[derive(Debug)]
struct Entries;

impl Projection for Entries {
    const NAME: &'static str = "entries";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Each value as text.";

    fn tables() -> Vec<Table> {
        vec![Table::new("entries", "name").text("name").text("json")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Document>(|event, _, rows| {
            let Event::Set { key, value, .. } = event else {
                return Ok(());
            };
            let row = Row::default().with("name", key);
            rows.put("entries", row.with("json", value.to_string()))
        })
    }
}

fn build() -> NodeBuilder {
    Node::builder().aggregate::<Document>()
}

#[test]
fn json_values_and_omitted_fields_are_read_after_a_restart() {
    let directory = temp_dir();
    let data_dir = directory.path().join("data");
    // Five entries: four end up in a snapshot, and one is replayed.
    let state = json!({"a": {"b": [1, 0.5]}, "c": null, "d": "text", "e": -1, "f": true});
    let entries = state.as_object().unwrap();
    let sets: Vec<Value> = (entries.iter())
        .map(|(key, value)| json!({"key": key, "value": value}))
        .collect();
    let node = Running::start(&data_dir, build());
    for set in &sets {
        node.done("a", "Set", set);
    }
    let refused = node.send(&to("a", "Whisper", &json!({"secret": "s"})));
    assert_eq!((refused.status, &*refused.code()), (500, "internal"));
    assert_eq!(refused.json()["outcome"], "not_applied");
    assert!(refused.text().contains("`Whispered`"), "{}", refused.text());
    assert_eq!(node.state("a"), state);
    node.stop();

    let node = Running::start(&data_dir, build().projection::<Entries>());
    assert_eq!(node.state("a"), state);
    let history = node.read("/v1/aggregates/books/a/events");
    let history = history.as_array().unwrap();
    let data: Vec<Value> = history.iter().map(|event| event["data"].clone()).collect();
    assert_eq!(data, sets);
    let position = history.last().unwrap()["position"].as_str().unwrap();
    let rows = node.read(&format!("/v1/views/entries?after={position}&wait=20s"));
    let row = |(name, value): (&String, &Value)| json!({"name": name, "json": value.to_string()});
    assert_eq!(rows["rows"], entries.iter().map(row).collect::<Value>());
    node.stop();
}
