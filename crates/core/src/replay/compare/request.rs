//! Parses the events that a what-if request inserts.
//!
//! Each validation error carries a JSON pointer. Unknown fields are rejected, so that a misspelt
//! field cannot change the result.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::Inserted;
use crate::api::aggregate::Aggregate;
use crate::api::request::{Failure, FailureKind};
use crate::format::variant;
use crate::replay::fold;
use crate::replay::rules::{DynEvent, Rules};

/// The most events in one request.
pub(crate) const MAX_INSERTS: usize = 1000;

/// The most fields of one event that `unknown_field` tests. Each test parses the whole event again.
const MAX_PROBES: usize = 32;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    insert: Vec<Insertion>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Insertion {
    after_sequence: u64,
    #[serde(rename = "type")]
    event_type: String,
    data: Box<RawValue>,
}

/// Parses a what-if request. `names` are the aggregate's event names.
pub fn parse(rules: &dyn Rules, body: &[u8], names: &[String]) -> Result<Vec<Inserted>, Failure> {
    const FORM: &str = "expected {\"insert\": [{\"after_sequence\": 4, \"type\": \"<an event>\", \
                        \"data\": {<its fields>}}]}";
    let Body { insert } = variant::parse_object(body)
        .map_err(|mismatch| malformed(mismatch.pointer, format!("{}; {FORM}", mismatch.detail)))?;
    if insert.len() > MAX_INSERTS {
        let detail = format!("at most {MAX_INSERTS} events can be inserted at once");
        return Err(malformed("/insert".to_owned(), detail));
    }
    let numbered = insert.into_iter().enumerate();
    numbered
        .map(|(place, insertion)| {
            let Insertion {
                after_sequence,
                event_type,
                data,
            } = insertion;
            if !names.contains(&event_type) {
                let detail = format!(
                    "`{}` has no event `{event_type}`; it has {}",
                    rules.name(),
                    names.join(", ")
                );
                return Err(malformed(format!("/insert/{place}/type"), detail));
            }
            let event = parse_event(rules, &event_type, &data, &format!("/insert/{place}/data"))?;
            Ok(Inserted {
                after_sequence,
                event,
                place,
            })
        })
        .collect()
}

/// Parses an event's data. `pointer` is the data's JSON pointer in the request, for use in errors.
pub fn parse_event(
    rules: &dyn Rules,
    name: &str,
    data: &RawValue,
    pointer: &str,
) -> Result<DynEvent, Failure> {
    if !data.get().starts_with('{') {
        let detail = "an event's data must be a JSON object; use `{}` if it has no fields";
        return Err(malformed(pointer.to_owned(), detail));
    }
    rules.parse_event(name, data, pointer)
}

/// [`Rules::parse_event`] for the event enum of `A`.
pub fn parse_variant<A: Aggregate>(
    name: &str,
    data: &RawValue,
    pointer: &str,
) -> Result<A::Event, Failure> {
    let at = |rest: &str| format!("{pointer}{rest}");
    let read = fold::guarded(|| {
        let read = variant::exact::parse_variant::<A::Event>(name, data.get().as_bytes());
        Ok(read.map(|event| {
            let unknown = unknown_field(&event, name, data);
            (event, unknown)
        }))
    });
    let read = read.map_err(|reason| Failure::new(FailureKind::Hypothesis, reason))?;
    let (event, unknown) =
        read.map_err(|mismatch| malformed(at(&mismatch.pointer), mismatch.detail))?;
    match unknown {
        None => Ok(event),
        Some(field) if field.is_empty() => {
            let detail =
                format!("the data of event `{name}` has an unknown field with an unparsable value");
            Err(malformed(at(""), detail))
        }
        Some(field) => {
            let detail = format!("`{name}` has no field `{}`", field.trim_start_matches('/'));
            Err(malformed(at(&field), detail))
        }
    }
}

/// Returns a JSON pointer to a field of `data` that the event does not have. Parsing may not detect such a field,
/// because event enums, unlike commands, are allowed to ignore unknown fields.
fn unknown_field<E: DeserializeOwned + PartialEq + Serialize>(
    event: &E,
    name: &str,
    data: &RawValue,
) -> Option<String> {
    let written = serde_json::to_value(event).ok()?;
    // Externally tagged: `{"Name": {...}}`, or `"Name"` for an event without fields.
    let nothing = Value::Object(Map::new());
    let known = written.get(name).unwrap_or(&nothing);
    let Ok(given) = variant::exact::from_json::<Value>(data.get()) else {
        // The event itself parsed, so the unreadable value is in an unknown field.
        return Some(String::new());
    };
    // A field that is missing from the serialized event may still be a known one, because of `skip_serializing_if`
    // or `alias`. So it counts as unknown only if the event parses the same with garbage in that field.
    let is_ignored = |pointer: &String| {
        let mut probe = given.clone();
        if let Some(field) = probe.pointer_mut(pointer) {
            *field = serde_json::json!([{"\0": [true]}]);
        }
        let read = variant::exact::parse_variant::<E>(name, probe.to_string().as_bytes());
        read.is_ok_and(|read| read == *event)
    };
    let mut unwritten = Vec::new();
    find_unwritten(known, &given, "", &mut unwritten);
    unwritten.into_iter().find(is_ignored)
}

/// Collects the fields of `given` that `known` lacks. Lists are skipped, since sets may reorder their items.
fn find_unwritten(known: &Value, given: &Value, at: &str, found: &mut Vec<String>) {
    let (Some(known), Some(given)) = (known.as_object(), given.as_object()) else {
        return;
    };
    for (field, given) in given {
        let at = format!("{at}/{}", field.replace('~', "~0").replace('/', "~1"));
        match known.get(field) {
            Some(known) => find_unwritten(known, given, &at, found),
            // Null is equivalent to absent, and may be omitted when serializing.
            None if given.is_null() || found.len() == MAX_PROBES => {}
            None => found.push(at),
        }
    }
}

fn malformed(pointer: String, detail: impl Into<String>) -> Failure {
    Failure {
        pointer: Some(pointer),
        ..Failure::new(FailureKind::MalformedBody, detail)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(PartialEq, Serialize, Deserialize)]
    enum Event {
        Moved {
            to: Place,
            note: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            hint: Option<String>,
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            via: Vec<String>,
        },
        Left,
        Stayed {},
    }

    #[derive(PartialEq, Serialize, Deserialize)]
    struct Place {
        town: String,
    }

    fn unknown(event: &Event, name: &str, data: &Value) -> Option<String> {
        let data = serde_json::value::to_raw_value(data).unwrap();
        unknown_field(event, name, &data)
    }

    #[test]
    fn only_ignored_non_null_fields_are_unknown() {
        let moved = Event::Moved {
            to: Place { town: "Ulm".into() },
            note: None,
            hint: None,
            via: Vec::new(),
        };
        let with = |field: &str, value: Value| {
            let mut data = json!({"to": {"town": "Ulm"}});
            data[field] = value;
            unknown(&moved, "Moved", &data)
        };
        assert_eq!(with("note", Value::Null), None);
        assert_eq!(with("hint", Value::Null), None);
        assert_eq!(with("via", json!([])), None);
        assert_eq!(with("not/e", json!(1)).as_deref(), Some("/not~1e"));
        let to = json!({"town": "Ulm", "street": "Main"});
        assert_eq!(with("to", to).as_deref(), Some("/to/street"));
        assert_eq!(unknown(&Event::Left, "Left", &json!({})), None);
        let found_field = unknown(&Event::Stayed {}, "Stayed", &json!({"why": 1}));
        assert_eq!(found_field.as_deref(), Some("/why"));
    }
}
