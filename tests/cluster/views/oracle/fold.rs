//! What the states and views of the bills must be, computed from exported events and the rules alone.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde_json::{Value, json};

use super::rules::{PADDING_BYTES, Rules};
use crate::views::bills::UNLUCKY;

pub(super) struct View {
    pub(super) name: &'static str,
    pub(super) is_scoped: bool,
    /// Whether its handler fails at [`UNLUCKY`].
    pub(super) fails: bool,
}

/// The views whose rows do not depend on the order of shards.
pub(super) const VIEWS: [View; 5] = [
    View {
        name: "bill_states",
        is_scoped: true,
        fails: false,
    },
    View {
        name: "open_bills",
        is_scoped: true,
        fails: false,
    },
    View {
        name: "bill_lines",
        is_scoped: true,
        fails: true,
    },
    View {
        name: "bill_totals",
        is_scoped: false,
        fails: true,
    },
    View {
        name: "person_totals",
        is_scoped: false,
        fails: true,
    },
];

/// Skipped dead letters, as (view, bill, sequence number).
pub(super) type Skips = BTreeSet<(&'static str, String, u64)>;

pub(super) struct Charge {
    pub(super) bill: String,
    pub(super) sequence: u64,
    /// The shard and the number.
    pub(super) position: (u64, u64),
    pub(super) person: String,
    pub(super) amount: i64,
    pub(super) time: Timestamp,
}

pub(super) fn parse_position(text: &str) -> (u64, u64) {
    let (shard, number) = text.split_once(':').expect("shard:number");
    (
        shard.parse().expect("a shard"),
        number.parse().expect("a number"),
    )
}

/// The charges of an export, ordered by position.
pub(super) fn charges(export: &str) -> Vec<Charge> {
    let (mut charges, mut lengths) = (Vec::new(), BTreeMap::<String, u64>::new());
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    for line in export.lines() {
        let event: Value = serde_json::from_str(line).expect("an event");
        let sequence = lengths.entry(event["source"].to_string()).or_default();
        *sequence += 1;
        if event["type"] == "Charged" {
            charges.push(Charge {
                bill: text(&event["subject"]),
                sequence: *sequence,
                position: parse_position(&text(&event["position"])),
                person: text(&event["data"]["person"]),
                amount: event["data"]["amount"].as_i64().expect("an amount"),
                time: text(&event["time"]).parse().expect("a time"),
            });
        }
    }
    charges.sort_by_key(|it| it.position);
    charges
}

/// The expected state of each bill.
pub(super) fn states(log: &[Charge], rules: Rules) -> BTreeMap<&str, Value> {
    let mut states = BTreeMap::<&str, Value>::new();
    for charge in log {
        let state = states.entry(charge.bill.as_str()).or_default();
        let total = state["total"].as_i64().unwrap_or(0) + charge.amount * rules.evolve_helper;
        *state = json!({"person": charge.person, "total": total});
        if let Some((_, bytes)) = PADDING_BYTES.iter().find(|it| it.0 == charge.person) {
            state["padding"] = "x".repeat(*bytes).into();
        }
    }
    states
}

/// The rows in the order of their keys, and the number of dead letters.
pub(super) fn rows(
    view: &'static str,
    log: &[Charge],
    skips: &Skips,
    rules: Rules,
) -> (Vec<Value>, u64) {
    let mut fold = Fold::new(view, skips, rules);
    let writes = log.iter().flat_map(|it| fold.apply(it, it.amount));
    let mut rows = BTreeMap::<String, Value>::new();
    rows.extend(writes);
    rows.retain(|_, row| !row.is_null());
    (rows.into_values().collect(), fold.parked.len() as u64)
}

/// The charges among those `is_reached` that are parked in a view, or wait behind one that is.
pub(super) fn held_back<'a>(
    view: &'static str,
    log: &'a [Charge],
    skips: &Skips,
    is_reached: impl Fn(&Charge) -> bool,
) -> Vec<&'a Charge> {
    let mut fold = Fold::new(view, skips, Rules::FIRST);
    let is_held = |charge: &&Charge| {
        fold.apply(charge, charge.amount);
        fold.parked.contains(&charge.bill)
    };
    let reached = log.iter().filter(|it| is_reached(it));
    reached.filter(is_held).collect()
}

/// The handler of one view under one version of the code.
pub(super) struct Fold<'a> {
    view: &'static str,
    skips: &'a Skips,
    factor: i64,
    /// By bill or by person.
    totals: BTreeMap<String, i64>,
    /// The bills with a dead letter.
    parked: BTreeSet<String>,
}

impl<'a> Fold<'a> {
    pub(super) fn new(view: &'static str, skips: &'a Skips, rules: Rules) -> Self {
        Self {
            view,
            skips,
            factor: rules.factor(view),
            totals: BTreeMap::new(),
            parked: BTreeSet::new(),
        }
    }

    /// The keys and rows that a charge writes if it is upcast to `amount`. Null deletes a row.
    pub(super) fn apply(&mut self, charge: &Charge, amount: i64) -> Vec<(String, Value)> {
        let (bill, person, sequence) = (&charge.bill, &charge.person, charge.sequence);
        let fails = amount == UNLUCKY && VIEWS.iter().any(|it| it.name == self.view && it.fails);
        if fails && !self.skips.contains(&(self.view, bill.clone(), sequence)) {
            self.parked.insert(bill.clone());
        }
        if fails || self.parked.contains(bill) {
            return Vec::new();
        }
        let id = match self.view {
            "person_totals" => person,
            _ => bill,
        };
        let total = self.totals.get(id).copied().unwrap_or(0) + amount * self.factor;
        self.totals.insert(id.clone(), total);
        let row = match self.view {
            "bill_states" => json!({"id": id, "person": person, "total": total}),
            "open_bills" if total == 0 => Value::Null,
            "open_bills" => json!({"id": id, "due": total, "charges": sequence}),
            "bill_lines" => {
                let line = |id: String| {
                    (
                        id.clone(),
                        json!({"id": id, "person": person, "running": total}),
                    )
                };
                return vec![line(id.clone()), line(format!("{id}/{sequence}"))];
            }
            _ => json!({"id": id, "total": total}),
        };
        vec![(id.clone(), row)]
    }
}
