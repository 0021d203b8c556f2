//! Merges the partial groups that SQL returns into final groups: time intervals by bucket, and lists by item.
//!
//! Partial groups arrive sorted, so most groups are complete long before the last row. Complete groups beyond the
//! query's limit are dropped early to save memory. Invariant: a group is dropped or returned only when it is complete.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::projection::{ColumnKind, Value};

use super::Items;
use super::group::{BY, Dimension, Grouping, SortKey};
use super::measure::{Function, Total, text_bytes};
use crate::query::json::{append_name, append_value};
use crate::query::selection::refused;
use crate::state::error::ViewError;

/// Groups are first pruned when they use this much memory, and again whenever their memory use has doubled.
const PRUNE_BYTES: usize = if cfg!(test) { 1 } else { 1 << 20 };
/// The query is refused if its groups still use more memory than this after pruning.
const MAX_BYTES: usize = 32 << 20;
/// Limits the groups that one row's list items can produce.
const MAX_GROUPS_PER_ROW: usize = 10_000;

pub(super) enum Stop {
    /// An SQL grouping interval spans two time buckets.
    SplitSlot,
    Failed(ViewError),
}

impl From<ViewError> for Stop {
    fn from(error: ViewError) -> Self {
        Self::Failed(error)
    }
}

#[derive(Clone)]
struct Totals {
    count: u64,
    measures: Vec<Total>,
}

type Group = (Vec<Value>, Totals);

pub(super) struct Tally<'a> {
    grouping: &'a Grouping,
    groups: BTreeMap<Vec<Value>, Totals>,
    rows: u64,
    max_rows: u64,
    limit: usize,
    bytes: usize,
    prune_at_bytes: usize,
}

impl<'a> Tally<'a> {
    pub(super) fn new(grouping: &'a Grouping, max_rows: u64, limit: u32) -> Self {
        Self {
            grouping,
            groups: BTreeMap::new(),
            rows: 0,
            max_rows,
            limit: limit as usize,
            bytes: 0,
            prune_at_bytes: PRUNE_BYTES,
        }
    }

    /// Adds one result row of the grouping's SQL statement.
    pub(super) fn add(&mut self, row: Vec<Value>) -> Result<(), Stop> {
        let Grouping {
            dimensions,
            measures,
            ..
        } = self.grouping;
        let mut values = row.into_iter();
        let Some(Value::Integer(count)) = values.next() else {
            return Err(unreadable().into());
        };
        let count = count.unsigned_abs();
        self.rows += count;
        if self.rows > self.max_rows {
            let reason = format!(
                "more than {} rows match (projections.max_group_rows): add a filter",
                self.max_rows
            );
            return Err(refused(BY, reason).into());
        }
        let mut keys: Vec<Vec<Value>> = vec![Vec::new()];
        for (dimension, value) in dimensions.iter().zip(&mut values) {
            let parts = self.parts(dimension, value)?;
            if keys.len() * parts.len() > MAX_GROUPS_PER_ROW {
                let reason = format!(
                    "grouping by list items would put a single row in more than {MAX_GROUPS_PER_ROW} groups"
                );
                return Err(refused(BY, reason).into());
            }
            let longer = keys
                .iter()
                .flat_map(|key| parts.chunks(1).map(|part| [key.as_slice(), part].concat()));
            keys = longer.collect();
        }
        let totals: Option<Vec<Total>> = measures.iter().map(|it| it.read(&mut values)).collect();
        let part = Totals {
            count,
            measures: totals.ok_or_else(unreadable)?,
        };
        for key in keys {
            self.merge(key, &part)?;
        }
        Ok(())
    }

    /// Maps an SQL value to group keys: its time bucket, its list items, or itself.
    fn parts(&self, dimension: &Dimension, value: Value) -> Result<Vec<Value>, Stop> {
        Ok(match (value, dimension.bucket) {
            (Value::Integer(slot), Some((bucket, slot_s))) => {
                let start = bucket.of_slot(&self.grouping.zone, slot, slot_s);
                vec![Value::Time(start.ok_or(Stop::SplitSlot)?)]
            }
            (Value::Text(list), _) if dimension.field.kind == ColumnKind::List => {
                let items: BTreeSet<String> =
                    serde_json::from_str(&list).map_err(|_| unreadable())?;
                let none = items.is_empty().then_some(Value::Null);
                items.into_iter().map(Value::from).chain(none).collect()
            }
            (value, _) => vec![value],
        })
    }

    fn merge(&mut self, key: Vec<Value>, part: &Totals) -> Result<(), ViewError> {
        if self.bytes > self.prune_at_bytes {
            self.prune(&key)?;
        }
        let Some(totals) = self.groups.get_mut(&key) else {
            self.bytes += bytes_of(&key, part);
            self.groups.insert(key, part.clone());
            return Ok(());
        };
        self.bytes -= bytes_of(&key, totals);
        totals.count += part.count;
        let pairs = totals.measures.iter_mut().zip(&part.measures);
        for (measure, (total, part)) in self.grouping.measures.iter().zip(pairs) {
            measure.merge(total, part);
        }
        self.bytes += bytes_of(&key, totals);
        Ok(())
    }

    /// Frees memory by dropping fully merged groups that fall outside the query's limit. `next` is the key being
    /// merged.
    fn prune(&mut self, next: &[Value]) -> Result<(), ViewError> {
        let groups = std::mem::take(&mut self.groups).into_iter();
        let (complete, open): (Vec<Group>, Vec<Group>) =
            groups.partition(|(key, _)| self.is_complete(key, next));
        self.groups = self.first(complete)?.into_iter().chain(open).collect();
        self.bytes = self
            .groups
            .iter()
            .map(|(key, totals)| bytes_of(key, totals))
            .sum();
        self.prune_at_bytes = (2 * self.bytes).max(PRUNE_BYTES);
        if self.bytes > MAX_BYTES {
            let reason = format!(
                "the groups take more than {} MiB: add a filter, or group by fewer columns",
                MAX_BYTES >> 20
            );
            return Err(refused(BY, reason));
        }
        Ok(())
    }

    fn is_complete(&self, key: &[Value], next: &[Value]) -> bool {
        let mut parts = self.grouping.dimensions.iter().zip(key.iter().zip(next));
        if parts
            .clone()
            .any(|(it, (own, next))| it.is_plain() && own != next)
        {
            return true;
        }
        match parts.find_map(|(it, values)| Some((it.bucket?.0, values))) {
            Some((bucket, (Value::Time(own), Value::Time(next)))) => {
                *own < bucket.first_open(&self.grouping.zone, *next)
            }
            _ => false,
        }
    }

    /// Filters and sorts complete groups, and keeps `limit + 1`; the extra one reveals truncation.
    fn first(&self, mut groups: Vec<Group>) -> Result<Vec<Group>, ViewError> {
        let measures = &self.grouping.measures;
        for (_, totals) in &mut groups {
            for (measure, total) in measures.iter().zip(&mut totals.measures) {
                total.finish();
                measure.check(total)?;
            }
        }
        let having = &self.grouping.having;
        groups.retain(|(_, totals)| {
            having
                .iter()
                .all(|it| it.holds(totals.count, &totals.measures))
        });
        groups.sort_unstable_by(|one, other| self.compare(one, other));
        groups.truncate(self.limit.saturating_add(1));
        Ok(groups)
    }

    fn compare(&self, (key, totals): &Group, (other_key, others): &Group) -> Ordering {
        let mut orders = self.grouping.sort.iter().filter_map(|&(by, descends)| {
            let order = match by {
                SortKey::Count => totals.count.cmp(&others.count),
                SortKey::Dimension(at) => key.get(at).cmp(&other_key.get(at)),
                SortKey::Measure(at) => {
                    let measure = self.grouping.measures.get(at)?;
                    measure.compare(totals.measures.get(at)?, others.measures.get(at)?)
                }
            };
            Some(if descends { order.reverse() } else { order })
        });
        orders
            .find(|order| order.is_ne())
            .unwrap_or_else(|| key.cmp(other_key))
    }

    pub(super) fn write(mut self, items: &mut Items) -> Result<(), ViewError> {
        let groups = std::mem::take(&mut self.groups).into_iter().collect();
        for group in self.first(groups)? {
            if let Some(out) = items.add() {
                self.append(out, &group);
            }
        }
        Ok(())
    }

    fn append(&self, out: &mut Vec<u8>, (key, totals): &Group) {
        let grouping = self.grouping;
        out.push(b'{');
        append_object(
            out,
            "by",
            grouping.dimensions.iter().zip(key),
            |out, (dimension, value)| {
                append_name(out, &dimension.field.name);
                match value {
                    Value::Time(start) if dimension.bucket.is_some() => {
                        let local = start.display_with_offset(grouping.zone.to_offset(*start));
                        append_value(out, &local.to_string().into());
                    }
                    value => dimension.field.append(out, value),
                }
            },
        );
        if grouping.shows_count {
            out.extend_from_slice(format!(r#","count":{}"#, totals.count).as_bytes());
        }
        for (name, function) in Function::ALL {
            let measures = grouping.measures.iter().zip(&totals.measures);
            let mut measures = measures
                .take(grouping.shown_measures)
                .filter(|(it, _)| it.function == function)
                .peekable();
            if measures.peek().is_some() {
                out.push(b',');
                append_object(out, name, measures, |out, (measure, total)| {
                    append_name(out, &measure.field.name);
                    measure.append(out, total);
                });
            }
        }
        out.push(b'}');
    }
}

fn append_object<T>(
    out: &mut Vec<u8>,
    name: &str,
    members: impl Iterator<Item = T>,
    append: impl Fn(&mut Vec<u8>, T),
) {
    append_name(out, name);
    out.push(b'{');
    for (at, member) in members.enumerate() {
        if at > 0 {
            out.push(b',');
        }
        append(out, member);
    }
    out.push(b'}');
}

/// Roughly what a group takes in memory.
fn bytes_of(key: &[Value], totals: &Totals) -> usize {
    size_of::<Group>()
        + size_of_val(key)
        + size_of_val(totals.measures.as_slice())
        + key.iter().map(text_bytes).sum::<usize>()
        + totals.measures.iter().map(Total::heap_bytes).sum::<usize>()
}

fn unreadable() -> ViewError {
    ViewError::Store("the store returned an unreadable group".to_owned())
}
