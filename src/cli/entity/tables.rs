//! Renders a node's responses about an aggregate as tables.
//!
//! States are not interpreted: each top-level field gets a line, and nested values are shown as
//! JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use phalanx_actors::format::json_patch::Operation;
use phalanx_actors::metadata::ATTRIBUTE_PREFIX;
use phalanx_actors::replay::history::MAX_EVENTS_BETWEEN;
use phalanx_answers::aggregates::{Diff, WhatIf};
use serde::Deserialize;
use serde_json::Value;

use super::super::output;
use super::super::table::table;

/// A state, fresh or past. The node writes this reply by hand, for speed.
#[derive(Deserialize)]
pub(crate) struct State {
    aggregate_type: String,
    aggregate_id: String,
    sequence_number: u64,
    position: String,
    state: Value,
    served_by: ServedBy,
}

#[derive(Deserialize)]
struct ServedBy {
    node: u64,
}

pub(crate) fn state(answer: &State) -> String {
    let (kind, id, node) = (
        &answer.aggregate_type,
        &answer.aggregate_id,
        answer.served_by.node,
    );
    let (sequence, position) = (answer.sequence_number, &answer.position);
    let mut text = format!(
        "{kind}/{id} at sequence number {sequence}, position {position}, from node {node}\n\n"
    );
    let rows = fields(&answer.state)
        .map(|(name, value)| vec![name, value])
        .collect();
    table(&mut text, &["FIELD", "VALUE"], rows);
    text
}

/// Renders a page of an aggregate's events. `next` is the first sequence number of the next page, if there is one.
pub(crate) fn history(events: &[Value], next: Option<u64>) -> String {
    let mut text = String::new();
    // Show these columns only if some event has them.
    let optional = [
        ("occurredat", "HAPPENED"),
        ("authid", "BY"),
        ("storedversion", "UPCAST FROM"),
    ]
    .into_iter()
    .filter(|(name, _)| events.iter().any(|event| !event[*name].is_null()));
    // Each key of any event's metadata gets a column.
    let mut keys: BTreeMap<&str, String> = BTreeMap::new();
    for name in (events.iter().filter_map(Value::as_object)).flat_map(|event| event.keys()) {
        if let Some(key) = name.strip_prefix(ATTRIBUTE_PREFIX) {
            keys.insert(name, output::printable(key).to_uppercase());
        }
    }
    let mut columns: Vec<(&str, &str)> = [("sequence", "SEQUENCE"), ("time", "TIME")]
        .into_iter()
        .chain(optional)
        .collect();
    columns.extend(keys.iter().map(|(name, title)| (*name, title.as_str())));
    columns.extend([("type", "EVENT"), ("data", "DATA")]);
    let rows: Vec<Vec<String>> = events
        .iter()
        .map(|event| {
            let value = |(name, _): &(&str, &str)| match &event[*name] {
                Value::Null => "-".to_owned(),
                Value::String(padded) if *name == "sequence" => {
                    plain(&padded.trim_start_matches('0').into())
                }
                value => plain(value),
            };
            columns.iter().map(value).collect()
        })
        .collect();
    if rows.is_empty() {
        return "no events in the requested range\n".to_owned();
    }
    let titles: Vec<&str> = columns.iter().map(|(_, title)| *title).collect();
    table(&mut text, &titles, rows);
    if let Some(next) = next {
        // Writing to a string cannot fail.
        writeln!(text, "\nthere is more: --from {next}").ok();
    }
    text
}

/// The changes and events between two states.
pub(crate) fn diff(answer: &Diff) -> String {
    let (from, to) = (&answer.from, &answer.to);
    let columns = [from, to].map(|it| format!("AT {}", it.sequence_number));
    let mut text = changes(&columns, &from.state, &to.state, &answer.difference);
    let Some(named) = answer.events.last().map(|it| it.sequence_number) else {
        return text;
    };
    text.push('\n');
    let rows: Vec<Vec<String>> = (answer.events.iter())
        .map(|it| vec![it.sequence_number.to_string(), it.r#type.clone()])
        .collect();
    let last = to.sequence_number;
    // The node lists at most `MAX_EVENTS_BETWEEN` events. `named < last` alone does not show that it cut the list off,
    // because upcasters may have dropped the final events.
    let is_cut = rows.len() >= MAX_EVENTS_BETWEEN && named < last;
    table(&mut text, &["SEQUENCE", "EVENT"], rows);
    if is_cut {
        writeln!(
            text,
            "to list the remaining events, use history --from {}",
            named + 1
        )
        .ok();
    }
    text
}

/// The actual and hypothetical states.
pub(crate) fn what_if(answer: &WhatIf) -> String {
    let columns = ["ACTUAL".to_owned(), "HYPOTHETICAL".to_owned()];
    changes(
        &columns,
        &answer.actual,
        &answer.hypothetical,
        &answer.difference,
    )
}

/// A table of the paths that a JSON patch changes, with old and new values.
fn changes(columns: &[String; 2], before: &Value, after: &Value, patch: &[Operation]) -> String {
    if patch.is_empty() {
        return "the states are the same\n".to_owned();
    }
    let mut text = String::new();
    let mut rows = Vec::new();
    for operation in patch {
        let (path, old, new) = match operation {
            Operation::Add { path, value } => (path, None, Some(value)),
            Operation::Remove { path } => (path, before.pointer(path), None),
            Operation::Replace { path, value } => (path, before.pointer(path), Some(value)),
        };
        let [old, new] = [old, new].map(|it| it.map_or("-".to_owned(), plain));
        let change = match (before.pointer(path), after.pointer(path)) {
            (Some(Value::Number(old)), Some(Value::Number(new))) => {
                match (old.as_i64(), new.as_i64()) {
                    (Some(old), Some(new)) => {
                        format!("{:+}", i128::from(new) - i128::from(old))
                    }
                    _ => String::new(),
                }
            }
            _ => String::new(),
        };
        rows.push(vec![path.to_owned(), old, new, change]);
    }
    let [first, second] = columns;
    table(&mut text, &["PLACE", first, second, "CHANGE"], rows);
    text
}

/// The top-level fields. A non-object state gives one unnamed value.
fn fields(state: &Value) -> impl Iterator<Item = (String, String)> {
    let fields: Vec<(String, String)> = match state {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| (name.clone(), plain(value)))
            .collect(),
        other => vec![(String::new(), plain(other))],
    };
    fields.into_iter()
}

/// A value on one line. Strings are unquoted, with control characters escaped.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => output::printable(text),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_state_has_a_line_for_each_field() {
        let answer = json!({
            "aggregate_type": "account", "aggregate_id": "a", "sequence_number": 3,
            "position": "1:7", "served_by": {"node": 2},
            "state": {"owner": "a\u{1b}da", "lines": [1]},
        });
        assert_eq!(
            state(&State::deserialize(answer).unwrap()),
            "account/a at sequence number 3, position 1:7, from node 2\n\n\
             FIELD  VALUE\nlines  [1]\nowner  a\\u{1b}da\n"
        );
        assert!(State::deserialize(json!([])).is_err());
    }

    #[test]
    fn a_history_shows_who_and_when_it_happened_where_that_is_known() {
        let event =
            |sequence: &str| json!({"sequence": sequence, "time": "T", "type": "E", "data": 1});
        assert_eq!(
            history(&[event("1")], None),
            "SEQUENCE  TIME  EVENT  DATA\n1         T     E      1\n"
        );
        let mut told = event("00000000000000000002");
        told["authid"] = json!("ada");
        told["occurredat"] = json!("O");
        assert_eq!(
            history(&[event("1"), told], Some(3)),
            "SEQUENCE  TIME  HAPPENED  BY   EVENT  DATA\n\
             1         T     -         -    E      1\n\
             2         T     O         ada  E      1\n\nthere is more: --from 3\n"
        );
    }

    #[test]
    fn changes_name_the_place_and_both_values() {
        let answer = json!({
            "actual": {"cents": 5, "old": "x"},
            "hypothetical": {"cents": 3, "new": true},
            "difference": [
                {"op": "replace", "path": "/cents", "value": 3},
                {"op": "remove", "path": "/old"},
                {"op": "add", "path": "/new", "value": true},
            ],
        });
        assert_eq!(
            what_if(&WhatIf::deserialize(answer).unwrap()),
            "PLACE   ACTUAL  HYPOTHETICAL  CHANGE\n\
             /cents  5       3             -2\n\
             /old    x       -\n\
             /new    -       true\n"
        );
    }
}
