//! Predicts the rows that a view's handler will read, because each unloaded row costs another engine call.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde_json::Value as Json;

use super::rows::split_address;

const MAX_PATTERNS: usize = 3;
/// The most row keys that are guessed for one loop. Equals `MAX_READS` in `runtime/rows.js`, which limits a
/// handler's separate row reads for one event.
const MAX_LOOP_KEYS: usize = 250;

/// Predicts the row keys that a handler will read, from those that it read for earlier events. There is one entry per
/// table; `None` is the view's own. A wrong prediction changes no result.
#[derive(Debug, Default)]
pub(super) struct Prefetch(Mutex<BTreeMap<Option<String>, Learned>>);

#[derive(Debug, Default)]
struct Learned {
    /// The prefixes and suffixes found around the aggregate's id in row keys, oldest first.
    patterns: Vec<(String, String)>,
    /// The most recently read key that does not contain the aggregate's id, such as the key of a totals row.
    other: Option<Json>,
}

impl Prefetch {
    /// The addresses of the rows that the handler will probably read for an event of the aggregate `id`.
    pub(super) fn keys(&self, id: &str) -> Vec<Json> {
        let around = |(before, after): &(String, String)| [before, id, after].concat().into();
        let mut addresses = Vec::new();
        for (table, Learned { patterns, other }) in &*self.0.lock() {
            let keys = patterns.iter().map(around).chain(other.clone());
            addresses.extend(keys.map(|key| address_of(table.as_deref(), key)));
        }
        addresses
    }

    /// Learns from a row `address` that the handler read for the aggregate `id`, and that was not predicted.
    pub(super) fn learn(&self, id: &str, address: &Json) {
        let (table, key) = split_address(address);
        let mut tables = self.0.lock();
        let learned = tables.entry(table.map(str::to_owned)).or_default();
        let Some((before, after)) = key.as_str().and_then(|key| key.rsplit_once(id)) else {
            learned.other = Some(key.clone());
            return;
        };
        let pattern = (before.to_owned(), after.to_owned());
        learned.patterns.retain(|known| *known != pattern);
        if learned.patterns.len() == MAX_PATTERNS {
            learned.patterns.remove(0);
        }
        learned.patterns.push(pattern);
    }
}

fn address_of(table: Option<&str>, key: Json) -> Json {
    match table {
        Some(table) => Json::Array(vec![table.into(), key]),
        None => key,
    }
}

/// Detects a handler that reads one row per item of an array in the event's `data`, and returns the addresses of all
/// those rows. Such a loop is assumed if the address `missed` and one of the `earlier` addresses are the same text
/// around two values of one item field, such as `stock:a` and `stock:b` for the items' ids `a` and `b`.
pub(super) fn loop_addresses(data: &str, missed: &Json, earlier: &[Json]) -> Option<Vec<Json>> {
    let (table, key) = split_address(missed);
    let earlier: Vec<String> = (earlier.iter().map(split_address))
        .filter(|it| it.0 == table && it.1 != key)
        .filter_map(|(_, other)| key_text(other))
        .collect();
    if earlier.is_empty() || !data.contains('[') {
        return None;
    }
    let (text, mut fields) = (key_text(key)?, BTreeMap::new());
    collect_fields(&serde_json::from_str::<Json>(data).ok()?, "", &mut fields);
    // Try the fields with the most distinct values first. A field with few values, such as a quantity, may match the
    // row key by chance.
    let mut fields: Vec<BTreeSet<String>> = fields.into_values().collect();
    fields.retain(|values| (3..=MAX_LOOP_KEYS).contains(&values.len()));
    fields.sort_by_key(BTreeSet::len);
    for values in fields.iter().rev() {
        let patterns = values.iter().filter_map(|it| text.rsplit_once(it.as_str()));
        let confirmed = patterns.filter(|&(before, after)| {
            (earlier.iter())
                .filter_map(|it| it.strip_prefix(before)?.strip_suffix(after))
                .any(|it| values.contains(it))
        });
        if let Some((before, after)) = confirmed.min_by_key(|it| it.0.len() + it.1.len()) {
            let texts = values.iter().map(|it| format!("{before}{it}{after}"));
            let keys = texts.filter_map(|it| match key {
                Json::String(_) => Some(Json::String(it)),
                _ => it.parse::<i64>().ok().map(Json::from),
            });
            return Some(keys.map(|it| address_of(table, it)).collect());
        }
    }
    None
}

/// Groups strings and integers by JSON path, ignoring array indexes.
fn collect_fields(json: &Json, path: &str, fields: &mut BTreeMap<String, BTreeSet<String>>) {
    match json {
        Json::Array(items) => items.iter().for_each(|it| collect_fields(it, path, fields)),
        Json::Object(members) => {
            for (name, member) in members {
                collect_fields(member, &format!("{path}/{name}"), fields);
            }
        }
        _ => fields
            .entry(path.to_owned())
            .or_default()
            .extend(key_text(json)),
    }
}

fn key_text(json: &Json) -> Option<String> {
    match json {
        Json::String(text) => Some(text.clone()),
        _ => json.as_i64().map(|it| it.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn two_misses_that_differ_in_a_field_of_an_array_predict_its_other_items() {
        let data =
            r#"{"lines": [{"sku": "a", "n": 1}, {"sku": "b", "n": 2}, {"sku": "c", "n": 3}]}"#;
        let guess = |earlier: Json, missed: Json| json!(loop_addresses(data, &missed, &[earlier]));
        assert_eq!(guess(json!("a"), json!("b")), json!(["a", "b", "c"]));
        assert_eq!(
            guess(json!("b1/1"), json!("b1/2")),
            json!(["b1/1", "b1/2", "b1/3"])
        );
        assert_eq!(
            guess(json!(["t", 1]), json!(["t", 2])),
            json!([["t", 1], ["t", 2], ["t", 3]])
        );
        for earlier in [json!("total"), json!("b"), json!(["t", "a"])] {
            assert_eq!(guess(earlier, json!("b")), Json::Null);
        }
    }

    #[test]
    fn keys_with_the_id_carry_over_to_other_aggregates_and_outlast_other_keys() {
        let prefetch = Prefetch::default();
        for key in [json!("a-1"), json!("EUR"), json!("share/a-1/x"), json!(7)] {
            prefetch.learn("a-1", &key);
        }
        assert_eq!(
            prefetch.keys("b"),
            [json!("b"), json!("share/b/x"), json!(7)]
        );
        for key in ["1:b", "2:b", "2:b"] {
            prefetch.learn("b", &json!(key));
        }
        assert_eq!(
            prefetch.keys("c"),
            [json!("share/c/x"), json!("1:c"), json!("2:c"), json!(7)]
        );
    }
}
