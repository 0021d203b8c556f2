//! The schema of a body, of an event's data or of a state's field: a `note`, and a `value` whose rules are drawn.
//!
//! The model compares no keywords. It tries a few values, which tell all these schemas apart.

use std::fmt;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Required,
    Optional,
    Undeclared,
}

pub(super) const IN_BODIES: &[Presence] =
    &[Presence::Required, Presence::Optional, Presence::Undeclared];
pub(super) const IN_DATA: &[Presence] = &[Presence::Required, Presence::Optional];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Integer,
    Number,
    Enum,
    Text,
}

const KINDS: [Kind; 4] = [Kind::Integer, Kind::Number, Kind::Enum, Kind::Text];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    presence: Presence,
    kind: Kind,
    /// Whether it also allows 0, or `b`.
    has_low: bool,
    /// Whether it also allows 3, or `c`.
    has_high: bool,
}

/// The values that pass a test. `null` stands for a missing field.
pub(super) fn values_where(passes: impl Fn(&Value) -> bool) -> Vec<Value> {
    let all = json!([null, 1, "a", 2, 1.5, 0, "b", 3, "c", "unlisted"]);
    let all = all.as_array().unwrap().iter();
    all.filter(|it| passes(it)).cloned().collect()
}

impl Shape {
    pub(super) fn draw(rng: &mut StdRng, presences: &[Presence]) -> Self {
        Self {
            presence: *presences.choose(rng).unwrap(),
            kind: *KINDS.choose(rng).unwrap(),
            has_low: rng.random_bool(0.5),
            has_high: rng.random_bool(0.5),
        }
    }

    /// Changes one rule, so that other values are allowed.
    pub(super) fn changed(self, rng: &mut StdRng, presences: &[Presence]) -> Self {
        loop {
            let (drawn, mut next) = (Self::draw(rng, presences), self);
            match rng.random_range(0..4) {
                0 => next.presence = drawn.presence,
                1 => next.kind = drawn.kind,
                2 => next.has_low = drawn.has_low,
                _ => next.has_high = drawn.has_high,
            }
            if next.values() != self.values() {
                return next;
            }
        }
    }

    /// A change for which a stored event needs no new version.
    pub(super) fn widened(mut self, rng: &mut StdRng) -> Self {
        match rng.random_bool(0.5) {
            true => self.has_low = true,
            false => self.has_high = true,
        }
        self
    }

    fn bounds(self) -> (u8, u8) {
        (1 - u8::from(self.has_low), 2 + u8::from(self.has_high))
    }

    fn listed(self) -> Vec<Value> {
        let all = [("a", true), ("b", self.has_low), ("c", self.has_high)];
        let listed = all.into_iter().filter(|(_, is_listed)| *is_listed);
        listed.map(|(text, _)| json!(text)).collect()
    }

    pub(super) fn allows(self, value: &Value) -> bool {
        if value.is_null() {
            return self.presence != Presence::Required;
        }
        let (min, max) = self.bounds();
        let bounds = f64::from(min)..=f64::from(max);
        let is_within = value.as_f64().is_some_and(|it| bounds.contains(&it));
        let is_of_kind = match self.kind {
            Kind::Integer => is_within && value.is_i64(),
            Kind::Number => is_within,
            Kind::Enum => self.listed().contains(value),
            Kind::Text => value.is_string(),
        };
        is_of_kind && self.presence != Presence::Undeclared
    }

    pub(super) fn allows_all(self, values: &[Value]) -> bool {
        values.iter().all(|it| self.allows(it))
    }

    pub(super) fn values(self) -> Vec<Value> {
        values_where(|it| self.allows(it))
    }

    /// A value that stays the same when the shape is widened.
    pub(super) fn sample(self) -> Value {
        match self.kind {
            Kind::Integer | Kind::Number => json!(1),
            Kind::Enum | Kind::Text => json!("a"),
        }
    }

    pub(super) fn schema(self) -> Value {
        let (min, max) = self.bounds();
        let value = match self.kind {
            Kind::Integer => json!({"type": "integer", "minimum": min, "maximum": max}),
            Kind::Number => json!({"type": "number", "minimum": min, "maximum": max}),
            Kind::Enum => json!({"type": "string", "enum": self.listed()}),
            Kind::Text => json!({"type": "string"}),
        };
        let mut properties = json!({"note": {"type": "string"}});
        if self.presence != Presence::Undeclared {
            properties["value"] = value;
        }
        let required = match self.presence {
            Presence::Required => json!(["note", "value"]),
            Presence::Optional | Presence::Undeclared => json!(["note"]),
        };
        json!({"type": "object", "properties": properties, "required": required})
    }
}

impl fmt::Debug for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Value::from(self.values()))
    }
}
