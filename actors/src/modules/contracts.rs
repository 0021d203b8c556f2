//! What modules and the Rust program export to each other. A *contract* is the list of an owner's exports, and an
//! import is a copy of one of its items.

mod exports;
#[doc(hidden)]
pub mod listings;
mod made;
mod reach;
mod schemas;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::exports::UnknownExport;
pub(super) use self::exports::{of_module, of_program, program_subjects};
pub use self::reach::NotImported;
pub(super) use self::reach::{claim_name, compile_bodies, visible_state};
use crate::api::aggregate::Aggregate as _;
use crate::api::effects::claims::Claim;
use crate::format::effects::JsonCommand;
use crate::format::erasure::ERASE_COMMAND;
use crate::hidden::CALL_TYPE;

/// The name of the Rust program's contract.
pub const PROGRAM: &str = "rust";

/// What an item of a contract gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Kind {
    /// Sending a command.
    Command,
    /// Handling an event.
    Event,
    /// Reading an aggregate's state.
    State,
    /// Erasing an aggregate.
    Erase,
    /// Linking to a view.
    View,
    /// Sending a transaction.
    Transaction,
    /// Making a call.
    Call,
    /// Claiming and releasing values.
    Claim,
    /// What comes with any item of an aggregate type: hearing of its erasures, and naming it as a participant.
    #[serde(skip)]
    Aggregate,
}

/// Something that a module may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part<'a> {
    /// The kind of use.
    pub kind: Kind,
    /// The name of the aggregate type, view, transaction, call or claim. Such a *subject* has one owner.
    pub subject: &'a str,
    /// The name of a command or an event, and otherwise empty.
    pub member: &'a str,
}

impl<'a> Part<'a> {
    /// A part that is neither a command nor an event.
    #[must_use]
    pub fn new(kind: Kind, subject: &'a str) -> Self {
        Self::member(kind, subject, "")
    }

    /// A command or an event of the aggregate type `subject`.
    #[must_use]
    pub fn member(kind: Kind, subject: &'a str, member: &'a str) -> Self {
        Self {
            kind,
            subject,
            member,
        }
    }

    /// What is used by sending `command` to an aggregate of the type `target`. `None` for a claim, whose id hides its
    /// name.
    #[must_use]
    pub fn sent(target: &'a str, command: &'a JsonCommand) -> Option<Self> {
        let name = command.name.as_str();
        Some(match command.transaction() {
            Some(transaction) => Self::new(Kind::Transaction, transaction),
            None if target == Claim::TYPE => return None,
            None if target == CALL_TYPE => Self::new(Kind::Call, name),
            None if name == ERASE_COMMAND => Self::new(Kind::Erase, target),
            None => Self::member(Kind::Command, target, name),
        })
    }

    /// What kind of thing the subject is.
    #[must_use]
    pub fn noun(self) -> &'static str {
        match self.kind {
            Kind::Command | Kind::Event | Kind::State | Kind::Erase | Kind::Aggregate => {
                "aggregate type"
            }
            Kind::View => "view",
            Kind::Transaction => "transaction",
            Kind::Call => "call",
            Kind::Claim => "claim",
        }
    }

    /// Whether both parts belong to the same subject.
    #[must_use]
    pub fn shares_subject(self, other: Part<'_>) -> bool {
        self.subject == other.subject && self.noun() == other.noun()
    }

    /// The keys that lead to this part in a contract file.
    #[must_use]
    pub fn keys(self) -> Vec<&'a str> {
        let (subject, member) = (self.subject, self.member);
        match self.kind {
            Kind::Command => vec!["aggregates", subject, "commands", member],
            Kind::Event => vec!["aggregates", subject, "events", member],
            Kind::State => vec!["aggregates", subject, "state"],
            Kind::Erase => vec!["aggregates", subject, "erase"],
            Kind::Aggregate => vec!["aggregates", subject],
            Kind::View => vec!["views", subject],
            Kind::Transaction => vec!["transactions", subject],
            Kind::Call => vec!["calls", subject],
            Kind::Claim => vec!["claims", subject],
        }
    }

    /// The JavaScript expression for this part of `owner`'s contract.
    #[must_use]
    pub fn path_in(self, owner: &str) -> String {
        let mut path = owner.to_owned();
        for key in self.keys() {
            match key.contains('-') || key.starts_with(|it: char| it.is_ascii_digit()) {
                true => path.extend(["[\"", key, "\"]"]),
                false => path.extend([".", key]),
            }
        }
        path
    }

    /// Whether `item` gives this part.
    fn is_in(self, item: &Item) -> bool {
        match self.kind {
            Kind::Aggregate => self.shares_subject(item.part()),
            _ => self == item.part(),
        }
    }
}

impl fmt::Display for Part<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (subject, member) = (self.subject, self.member);
        match self.kind {
            Kind::Command => write!(f, "the command `{member}` of `{subject}`"),
            Kind::Event => write!(f, "the event `{member}` of `{subject}`"),
            Kind::State => write!(f, "the state of `{subject}`"),
            Kind::Erase => write!(f, "the erasure of `{subject}`"),
            _ => write!(f, "the {} `{subject}`", self.noun()),
        }
    }
}

/// One export. Manifests store imports in this form, so every new field needs a default.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct Item {
    /// The owner.
    pub module: String,
    /// What it gives.
    pub kind: Kind,
    /// The name of the aggregate type, view, transaction, call or claim.
    pub subject: String,
    /// The name of a command or an event.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub member: String,
    /// The form of its body, data, state or row. A contract that announces a change has the next form too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forms: Vec<Form>,
    /// The fields of a state, unless all are given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fields: Option<Vec<String>>,
    /// The codes with which the receiver may reject a body.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rejections: Vec<String>,
    /// Whether the owner need not export this event, because it is about to begin or to stop.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_optional: bool,
    /// The events that are about to take this one's place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced_by: Vec<String>,
    /// Set if this event is about to begin: the events whose place it takes, which may be none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Vec<String>>,
}

/// One form of an export's data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Form {
    /// An event's version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u16>,
    /// Its JSON Schema.
    pub schema: Value,
}

impl Item {
    /// What it gives.
    #[must_use]
    pub fn part(&self) -> Part<'_> {
        Part::member(self.kind, &self.subject, &self.member)
    }

    /// Whether its data goes to the owner, and does not come from there.
    #[must_use]
    pub fn is_sent(&self) -> bool {
        matches!(self.kind, Kind::Command | Kind::Transaction | Kind::Call)
    }

    /// The item as an importer gets it. Whatever the owner gives may gain fields.
    #[must_use]
    pub fn published(&self) -> Self {
        let mut item = self.clone();
        if !self.is_sent() {
            for form in &mut item.forms {
                schemas::open(&mut form.schema);
            }
        }
        item
    }

    /// Restricts a state to these fields.
    pub fn keep_fields(&mut self, fields: Vec<String>) {
        for form in &mut self.forms {
            form.schema = schemas::pick(&form.schema, &fields);
        }
        self.fields = Some(fields);
    }
}

#[derive(Debug, Clone)]
struct Subject {
    owner: String,
    is_compiled: bool,
    exports: Vec<Item>,
}

/// Who owns each subject of a revision, and what of it is exported.
#[derive(Debug, Clone, Default)]
pub struct Contracts(BTreeMap<&'static str, BTreeMap<String, Subject>>);

impl Contracts {
    /// Adds the subjects and the exports of a module, or without one, of the Rust program.
    pub(super) fn add(&mut self, module: Option<&str>, subjects: &[Part<'_>], exports: &[Item]) {
        for part in subjects {
            let exports = exports.iter().filter(|it| part.shares_subject(it.part()));
            let subject = Subject {
                owner: module.unwrap_or(PROGRAM).to_owned(),
                is_compiled: module.is_none(),
                exports: exports.cloned().collect(),
            };
            let named = self.0.entry(part.noun()).or_default();
            named.insert(part.subject.to_owned(), subject);
        }
    }

    fn subject(&self, part: Part<'_>) -> Option<&Subject> {
        self.0.get(part.noun())?.get(part.subject)
    }

    /// The owner of a part's subject; `None` if nobody defines that.
    #[must_use]
    pub fn owner(&self, part: Part<'_>) -> Option<&str> {
        self.subject(part).map(|it| it.owner.as_str())
    }

    /// The export that gives a part.
    #[must_use]
    pub fn export(&self, part: Part<'_>) -> Option<&Item> {
        let exports = &self.subject(part)?.exports;
        exports.iter().find(|it| part.is_in(it))
    }

    pub(super) fn is_compiled(&self, part: Part<'_>) -> bool {
        self.subject(part).is_some_and(|it| it.is_compiled)
    }
}
