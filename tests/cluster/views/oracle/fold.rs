//! What the states and views of the bills must be, computed from exported events and the rules alone.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::rules::Rules;
use crate::views::bills::UNLUCKY;

pub(super) struct View {
    pub(super) name: &'static str,
    pub(super) is_scoped: bool,
    /// Whether its handler fails at [`UNLUCKY`].
    pub(super) fails: bool,
}

/// Those whose rows do not depend on the order of shards.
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

/// The view, the bill and the sequence number.
pub(super) type Skips = BTreeSet<(&'static str, String, u64)>;

pub(super) struct Expected<'a> {
    pub(super) states: BTreeMap<String, Value>,
    /// The sequence number, the person and the amount of each charge, by bill.
    charges: BTreeMap<String, Vec<(u64, String, i64)>>,
    skips: &'a Skips,
    rules: Rules,
}

impl<'a> Expected<'a> {
    pub(super) fn of(export: &str, skips: &'a Skips, rules: Rules) -> Self {
        let mut charges: BTreeMap<String, Vec<(u64, String, i64)>> = BTreeMap::new();
        let mut lengths = BTreeMap::<String, u64>::new();
        for line in export.lines() {
            let event: Value = serde_json::from_str(line).expect("an event");
            let sequence = lengths.entry(event["source"].to_string()).or_default();
            *sequence += 1;
            if event["type"] == "Charged" {
                let id = event["subject"].as_str().expect("an id");
                let (person, amount) = (&event["data"]["person"], &event["data"]["amount"]);
                let charge = (
                    *sequence,
                    person.as_str().expect("a person").to_owned(),
                    amount.as_i64().expect("an amount"),
                );
                charges.entry(id.to_owned()).or_default().push(charge);
            }
        }
        let state = |charges: &[(u64, String, i64)]| {
            let total: i64 = charges.iter().map(|(.., amount)| amount).sum();
            json!({"person": charges.last().expect("a charge").1, "total": total * rules.evolve_helper})
        };
        let states = charges
            .iter()
            .map(|(id, it)| (id.clone(), state(it)))
            .collect();
        Self {
            states,
            charges,
            skips,
            rules,
        }
    }

    pub(super) fn first_amount(&self, bill: &str) -> i64 {
        self.charges[bill][0].2
    }

    /// The rows in the order of their keys, and the number of dead letters.
    pub(super) fn view(&self, name: &'static str) -> (Vec<Value>, u64) {
        let fails = VIEWS.iter().any(|it| it.name == name && it.fails);
        let rules = self.rules;
        let factor = match name {
            "bill_states" => rules.evolve_helper,
            "open_bills" => rules.evolve_helper * rules.row_helper,
            "bill_lines" => rules.lines_helper * rules.lines_handler,
            _ => rules.totals_helper * rules.totals_handler,
        };
        let (mut rows, mut letters) = (BTreeMap::<String, Value>::new(), 0);
        for (id, charges) in &self.charges {
            let mut total = 0;
            for (sequence, person, amount) in charges {
                if fails && *amount == UNLUCKY {
                    if self.skips.contains(&(name, id.clone(), *sequence)) {
                        continue;
                    }
                    letters += 1;
                    break;
                }
                let amount = amount * factor;
                total += amount;
                let line = json!({"person": person, "running": total});
                let (key, row) = match name {
                    "bill_states" => (id, json!({"person": person, "total": total})),
                    "open_bills" if total == 0 => (id, Value::Null),
                    "open_bills" => (id, json!({"due": total, "charges": sequence})),
                    "bill_totals" => (id, json!({"total": total})),
                    "bill_lines" => {
                        rows.insert(format!("{id}/{sequence}"), line.clone());
                        (id, line)
                    }
                    _ => {
                        let before = rows.get(person).and_then(|it| it["total"].as_i64());
                        (person, json!({"total": before.unwrap_or(0) + amount}))
                    }
                };
                rows.insert(key.clone(), row);
            }
        }
        rows.retain(|_, row| !row.is_null());
        let keyed = |(id, mut row): (String, Value)| {
            row["id"] = id.into();
            row
        };
        (rows.into_iter().map(keyed).collect(), letters)
    }
}
