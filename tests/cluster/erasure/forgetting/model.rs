//! The model: who holds each value, who has ever used it, and what a purge must therefore remove.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A user's declared unique value. A user has at most one.
    Email,
    /// A value that a user claims through an effect. A user may have several.
    Handle,
    /// The address that a sample customer, which is written in Rust, claims. A customer has at most one.
    Address,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Value(pub(super) Kind, pub(super) usize);

impl Value {
    pub(super) fn text(self) -> String {
        match self {
            Self(Kind::Email, number) => format!("email-{number}@example.com"),
            Self(Kind::Handle, number) => format!("handle-{number}"),
            Self(Kind::Address, number) => format!("address-{number}@example.com"),
        }
    }

    /// The id of the value's claim is this hash in hexadecimal. It is part of the stored format.
    pub(super) fn hash(self) -> Vec<u8> {
        let namespace = match self.0 {
            Kind::Email => "user/email",
            Kind::Handle => "handle",
            Kind::Address => "customer-email",
        };
        let mut input = (namespace.len() as u64).to_le_bytes().to_vec();
        input.extend_from_slice(namespace.as_bytes());
        input.extend_from_slice(self.text().as_bytes());
        digest(&SHA256, &input).as_ref().to_vec()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    User,
    /// A user whose `erase` leaves its handles claimed.
    Keeper,
    Customer,
}

/// An aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Person(pub(super) Role, pub(super) usize);

impl Person {
    pub(super) fn is_customer(self) -> bool {
        self.0 == Role::Customer
    }

    pub(super) fn can_take(self, kind: Kind) -> bool {
        self.is_customer() == (kind == Kind::Address)
    }

    pub(super) fn aggregate_type(self) -> &'static str {
        if self.is_customer() {
            "customer"
        } else {
            "user"
        }
    }

    /// No id is a part of another.
    pub(super) fn id(self) -> String {
        format!("person{:03}x", self.1)
    }

    pub(super) fn aggregate(self) -> String {
        format!("{}/{}", self.aggregate_type(), self.id())
    }

    /// Stands for personal data in its events and its state.
    pub(super) fn payload(self) -> String {
        format!("payload{:03}x", self.1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    Taken,
    Erased,
}

impl Outcome {
    /// Parses `accepted`, or the code of a rejection.
    pub(super) fn parse(code: &str) -> Option<Self> {
        match code {
            "accepted" => Some(Self::Accepted),
            "value-taken" => Some(Self::Taken),
            "aggregate-erased" => Some(Self::Erased),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) erased: BTreeSet<Person>,
    /// An erased [`Role::Keeper`] still holds its handles.
    holders: BTreeMap<Value, Person>,
    /// Everyone who has, had or tried to take each value.
    pub(super) users: BTreeMap<Value, BTreeSet<Person>>,
    /// Payloads and ordinary keys, each with the aggregates whose records may hold it.
    pub(super) markers: Vec<(String, Vec<Person>)>,
}

impl Model {
    pub(super) fn take(&mut self, person: Person, value: Value) -> Outcome {
        if self.erased.contains(&person) {
            return Outcome::Erased;
        }
        self.users.entry(value).or_default().insert(person);
        if self.holders.get(&value).is_some_and(|it| *it != person) {
            return Outcome::Taken;
        }
        if value.0 != Kind::Handle {
            self.holders
                .retain(|held, holder| *holder != person || held.0 != value.0);
        }
        self.holders.insert(value, person);
        Outcome::Accepted
    }

    pub(super) fn give_up(&mut self, value: Value) {
        self.holders.remove(&value);
    }

    pub(super) fn erase(&mut self, person: Person) {
        self.erased.insert(person);
        let is_kept = |value: &Value| person.0 == Role::Keeper && value.0 == Kind::Handle;
        self.holders
            .retain(|value, holder| *holder != person || is_kept(value));
    }

    pub(super) fn values_of(&self, person: Person) -> Vec<Value> {
        let held = self.holders.iter().filter(|(_, holder)| **holder == person);
        held.map(|(value, _)| *value).collect()
    }

    /// Whether a purge must remove the value's hash altogether.
    pub(super) fn is_abandoned(&self, value: Value) -> bool {
        !self.holders.contains_key(&value) && self.users[&value].is_subset(&self.erased)
    }
}
