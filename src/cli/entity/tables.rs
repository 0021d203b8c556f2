//! Renders a node's responses about an aggregate as tables.
//!
//! States are not interpreted: each top-level field gets a line, and nested values are shown as
//! JSON. Nothing here fails; `None` means that the response has an unexpected shape.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use phalanx_actors::metadata::ATTRIBUTE_PREFIX;
use phalanx_actors::replay::history::MAX_EVENTS_BETWEEN;
use serde_json::Value;

use super::super::output;
use super::super::table::table;

/// A state, fresh or past.
pub(crate) fn state(answer: &Value) -> Option<String> {
    let kind = answer["aggregate_type"].as_str()?;
    let id = answer["aggregate_id"].as_str()?;
    let sequence = answer["sequence_number"].as_u64()?;
    let position = answer["position"].as_str()?;
    let node = &answer["served_by"]["node"];
    let mut text = format!(
        "{kind}/{id} at sequence number {sequence}, position {position}, from node {node}\n\n"
    );
    let rows = fields(&answer["state"])
        .map(|(name, value)| vec![name, value])
        .collect();
    table(&mut text, &["FIELD", "VALUE"], rows);
    Some(text)
}

/// Renders a page of an aggregate's events. `next` is the first sequence number of the next page, if there is one.
pub(crate) fn history(page: &Value, next: Option<u64>) -> Option<String> {
    let events = page.as_array()?;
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
        return Some("no events in the requested range\n".to_owned());
    }
    let titles: Vec<&str> = columns.iter().map(|(_, title)| *title).collect();
    table(&mut text, &titles, rows);
    if let Some(next) = next {
        // Writing to a string cannot fail.
        writeln!(text, "\nthere is more: --from {next}").ok();
    }
    Some(text)
}

/// The changes and events between two states.
pub(crate) fn diff(answer: &Value) -> Option<String> {
    let (from, to) = (&answer["from"], &answer["to"]);
    let numbers = [from, to].map(|moment| moment["sequence_number"].as_u64());
    let [Some(first), Some(last)] = numbers else {
        return None;
    };
    let columns = [format!("AT {first}"), format!("AT {last}")];
    let mut text = changes(
        &columns,
        &from["state"],
        &to["state"],
        &answer["difference"],
    )?;
    let events = answer["events"].as_array()?;
    if events.is_empty() {
        return Some(text);
    }
    text.push('\n');
    let rows: Vec<Vec<String>> = events
        .iter()
        .map(|event| vec![plain(&event["sequence_number"]), plain(&event["type"])])
        .collect();
    let named = rows
        .last()
        .and_then(|row| row.first()?.parse::<u64>().ok())?;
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
    Some(text)
}

/// The actual and hypothetical states.
pub(crate) fn what_if(answer: &Value) -> Option<String> {
    let columns = ["ACTUAL".to_owned(), "HYPOTHETICAL".to_owned()];
    let (actual, hypothetical) = (&answer["actual"], &answer["hypothetical"]);
    changes(&columns, actual, hypothetical, &answer["difference"])
}

/// A table of the paths that a JSON patch changes, with old and new values.
fn changes(columns: &[String; 2], before: &Value, after: &Value, patch: &Value) -> Option<String> {
    let patch = patch.as_array()?;
    if patch.is_empty() {
        return Some("the states are the same\n".to_owned());
    }
    let mut text = String::new();
    let mut rows = Vec::new();
    for operation in patch {
        let op = operation["op"].as_str()?;
        let path = operation["path"].as_str()?;
        let old = match op {
            "add" => "-".to_owned(),
            _ => before.pointer(path).map_or("-".to_owned(), plain),
        };
        let new = match op {
            "remove" => "-".to_owned(),
            _ => plain(&operation["value"]),
        };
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
    Some(text)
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
            state(&answer).unwrap(),
            "account/a at sequence number 3, position 1:7, from node 2\n\n\
             FIELD  VALUE\nlines  [1]\nowner  a\\u{1b}da\n"
        );
        assert_eq!(state(&json!([])), None);
    }

    #[test]
    fn a_history_shows_who_and_when_it_happened_where_that_is_known() {
        let event =
            |sequence: &str| json!({"sequence": sequence, "time": "T", "type": "E", "data": 1});
        assert_eq!(
            history(&json!([event("1")]), None).unwrap(),
            "SEQUENCE  TIME  EVENT  DATA\n1         T     E      1\n"
        );
        let mut told = event("00000000000000000002");
        told["authid"] = json!("ada");
        told["occurredat"] = json!("O");
        assert_eq!(
            history(&json!([event("1"), told]), Some(3)).unwrap(),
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
            what_if(&answer).unwrap(),
            "PLACE   ACTUAL  HYPOTHETICAL  CHANGE\n\
             /cents  5       3             -2\n\
             /old    x       -\n\
             /new    -       true\n"
        );
    }
}
