//! Finds the fields in which an aggregate's state differs when two module versions replay the same events.
//!
//! Invariant: a field path contains only identifiers that occur in the modules' source code. Any other object key may
//! be a user's data, so it is replaced by `*`.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use phalanx_answers::modules::plan::{
    StateChangeExample, StateChangeKind, StateChanges, StateFieldChange,
};
use serde_json::Value;

use super::Identifiers;

const MAX_VALUE_CHARACTERS: usize = 80;
/// Limits the recorded field paths, because a recursive state can have any number of them.
pub(crate) const MAX_FORMER_FIELDS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// For each kind of change and field path, the last sequence number at which it was seen, and the old
    /// and new values.
    fields: BTreeMap<(StateChangeKind, String), (u64, ShownValues)>,
    /// The field paths found in the states that the earlier module version computes.
    pub(crate) former: BTreeSet<String>,
}

type ShownValues = [Option<String>; 2];

impl Changes {
    /// Records the differences between the states that the old and new code compute after event `sequence`.
    pub(crate) fn compare(&mut self, words: &Identifiers, sequence: u64, old: &Value, new: &Value) {
        self.compare_at(words, sequence, "", [Some(old), Some(new)]);
    }

    fn compare_at(
        &mut self,
        words: &Identifiers,
        sequence: u64,
        path: &str,
        values: [Option<&Value>; 2],
    ) {
        if values[0].is_some()
            && self.former.len() < MAX_FORMER_FIELDS
            && !self.former.contains(path)
        {
            self.former.insert(path.to_owned());
        }
        let change = match values {
            [Some(Value::Object(old)), Some(Value::Object(new))] => {
                for key in old
                    .keys()
                    .chain(new.keys().filter(|it| !old.contains_key(*it)))
                {
                    let name = if words.has(key) { key.as_str() } else { "*" };
                    self.compare_at(
                        words,
                        sequence,
                        &format!("{path}/{name}"),
                        [old.get(key), new.get(key)],
                    );
                }
                return;
            }
            [Some(Value::Array(old)), Some(Value::Array(new))] => {
                let path = format!("{path}/*");
                for at in 0..old.len().max(new.len()) {
                    self.compare_at(words, sequence, &path, [old.get(at), new.get(at)]);
                }
                return;
            }
            [old, new] if old == new => return,
            [Some(old), Some(new)] => {
                match old.is_null() || new.is_null() || discriminant(old) == discriminant(new) {
                    true => StateChangeKind::Changed,
                    false => StateChangeKind::Retyped,
                }
            }
            _ if path.ends_with('*') => StateChangeKind::Changed,
            [None, _] => StateChangeKind::Added,
            [_, None] => StateChangeKind::Removed,
        };
        let key = (change, path.to_owned());
        if self.fields.get(&key).is_none_or(|(at, _)| *at < sequence) {
            self.fields
                .insert(key, (sequence, values.map(|it| it.map(shown))));
        }
    }

    /// The change counts for one aggregate, with examples if `id` is given.
    pub(crate) fn counts(&self, kind: &str, id: Option<&str>) -> StateChanges {
        let fields = self
            .fields
            .iter()
            .map(
                |((change, path), (sequence, [before, after]))| StateFieldChange {
                    path: path.clone(),
                    change: *change,
                    aggregates: 1,
                    example: id.map(|id| StateChangeExample {
                        aggregate_id: id.to_owned(),
                        sequence_number: *sequence,
                        before: before.clone(),
                        after: after.clone(),
                    }),
                },
            );
        let mut counts = StateChanges {
            aggregate_type: kind.to_owned(),
            compared: 1,
            changed: u64::from(!self.fields.is_empty()),
            fields: fields.collect(),
        };
        counts.reclassify(&self.former);
        counts
    }
}

pub(crate) fn shown(value: &Value) -> String {
    let mut text = value.to_string();
    if let Some((end, _)) = text.char_indices().nth(MAX_VALUE_CHARACTERS) {
        text.replace_range(end.., "…");
    }
    text
}
