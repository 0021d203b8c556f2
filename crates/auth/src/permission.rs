//! Permissions: what a role [grants](Grant), what a request [needs](Need), and when the two match.
//!
//! A role's grants consist of [patterns](Pattern), which each caller binds to [scopes](Scope). Only
//! bound grants allow anything.

use std::fmt;

use super::pattern::{BindError, Claims, PartKind, Pattern, PatternError, split};
use super::scope::Scope;

#[cfg(test)]
mod tests;

/// The query parameters of a view that are not columns. A row filter on one of them would filter nothing.
const NOT_COLUMNS: [&str; 9] = [
    "after",
    "checkpoints",
    "cursor",
    "evs_last_event_id",
    "lag",
    "lastEventId",
    "limit",
    "sort",
    "wait",
];

/// What a request asks to do. Names are percent-decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need<'a> {
    /// To send a command with any body, so a grant with conditions is not enough. Fields: type, id, command.
    Command(&'a str, &'a str, &'a str),
    /// To send a command whose body has not been checked yet. It is enough that some body would be allowed.
    SomeCommand(&'a str, &'a str, &'a str),
    /// To send at least one command; the request's items are checked later.
    AnyCommand,
    /// To run a named transaction with any body, so a grant with conditions is not enough.
    Transaction(&'a str),
    /// Like `SomeCommand`, for a named transaction.
    SomeTransaction(&'a str),
    /// To read or watch the present state: type, id.
    Read(&'a str, &'a str),
    /// To read events and past states. Fields: the type, and the id (`None` for all of the type's aggregates).
    History(&'a str, Option<&'a str>),
    /// To erase an aggregate and read the erasure's progress: type, id.
    Erase(&'a str, &'a str),
    /// To read all rows of a view.
    View(&'a str),
    /// To follow all events of an aggregate type. `None` means all types.
    Events(Option<&'a str>),
    /// To pull from a subscription and acknowledge.
    Subscription(&'a str),
    /// To send events to an inbox.
    Inbox(&'a str),
    /// To deploy a module, and to read its source.
    Deploy(&'a str),
    /// To call an application's own routes under a prefix.
    Route(&'a str),
    Metrics,
    Operate,
}

impl fmt::Display for Need<'_> {
    /// Formats the required permission as it is written in a policy file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Command(kind, id, command) | Self::SomeCommand(kind, id, command) => {
                write!(f, "command:{kind}/{id}/{command}")
            }
            Self::AnyCommand => f.write_str("command:TYPE/ID/COMMAND"),
            Self::Transaction(name) | Self::SomeTransaction(name) => {
                write!(f, "transaction:{name}")
            }
            Self::Read(kind, id) => write!(f, "read:{kind}/{id}"),
            Self::History(kind, id) => write!(f, "history:{kind}/{}", id.unwrap_or("*")),
            Self::Erase(kind, id) => write!(f, "erase:{kind}/{id}"),
            Self::View(view) => write!(f, "view:{view}"),
            Self::Events(kind) => write!(f, "events:{}", kind.unwrap_or("*")),
            Self::Subscription(name) => write!(f, "subscription:{name}"),
            Self::Inbox(name) => write!(f, "inbox:{name}"),
            Self::Deploy(name) => write!(f, "deploy:{name}"),
            Self::Route(prefix) => write!(f, "route:{prefix}"),
            Self::Metrics => f.write_str("metrics"),
            Self::Operate => f.write_str("operate"),
        }
    }
}

/// A field of a body or a column of a view, and the values that it may have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Condition<P = Pattern> {
    pub(super) name: String,
    pub(super) value: P,
}

/// One entry of a role's `allow`. `P` is [`Scope`] once bound to a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Grant<P = Pattern> {
    Everything,
    /// Allows a command whose body meets all conditions.
    Command([P; 3], Vec<Condition<P>>),
    /// Allows a transaction whose body meets all conditions. The commands that it sends need no further permission.
    Transaction(P, Vec<Condition<P>>),
    Read([P; 2]),
    History([P; 2]),
    Events([P; 2]),
    Erase([P; 2]),
    View(P),
    /// The rows of a view that meet the condition.
    Rows(P, Condition<P>),
    Subscription(P),
    Inbox(P),
    Deploy(P),
    /// Application routes under one prefix; `None` for all.
    Route(Option<String>),
    Metrics,
    Operate,
}

impl fmt::Display for Grant {
    /// Formats the grant in policy syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("*"),
            Self::Command([kind, id, command], conditions) => {
                write!(f, "command:{kind}/{id}/{command}")?;
                write_conditions(f, conditions)
            }
            Self::Transaction(name, conditions) => {
                write!(f, "transaction:{name}")?;
                write_conditions(f, conditions)
            }
            Self::Read([kind, id]) => write!(f, "read:{kind}/{id}"),
            Self::History([kind, id]) => write!(f, "history:{kind}/{id}"),
            Self::Events([kind, id]) if *id == Pattern::ANY => write!(f, "events:{kind}"),
            Self::Events([kind, id]) => write!(f, "events:{kind}/{id}"),
            Self::Erase([kind, id]) => write!(f, "erase:{kind}/{id}"),
            Self::View(view) => write!(f, "view:{view}"),
            Self::Rows(view, Condition { name, value }) => write!(f, "view:{view}?{name}={value}"),
            Self::Subscription(name) => write!(f, "subscription:{name}"),
            Self::Inbox(name) => write!(f, "inbox:{name}"),
            Self::Deploy(name) => write!(f, "deploy:{name}"),
            Self::Route(prefix) => write!(f, "route:{}", prefix.as_deref().unwrap_or("*")),
            Self::Metrics => f.write_str("metrics"),
            Self::Operate => f.write_str("operate"),
        }
    }
}

fn write_conditions(f: &mut fmt::Formatter<'_>, conditions: &[Condition]) -> fmt::Result {
    for (index, Condition { name, value }) in conditions.iter().enumerate() {
        let separator = if index == 0 { '?' } else { '&' };
        write!(f, "{separator}{name}={value}")?;
    }
    Ok(())
}

/// Why a permission is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum GrantError {
    #[error(
        "expected *, metrics, operate, or one of command:, transaction:, read:, history:, view:, \
         events:, erase:, subscription:, inbox:, deploy: and route:"
    )]
    Kind,
    #[error("expected {0}")]
    Form(&'static str),
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error(
        "conditions have the form ?FIELD=VALUE&FIELD=VALUE, each with a different top-level field"
    )]
    Conditions,
    #[error("a row filter has the form view:NAME?COLUMN=VALUE, with one column")]
    RowFilter,
    #[error("only command:, transaction: and view: take a condition after `?`")]
    NoConditions,
}

/// An application route prefix without its trailing slash; `None` if invalid.
pub fn route_prefix(text: &str) -> Option<&str> {
    let prefix = text.strip_suffix('/').unwrap_or(text);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._~-".contains(&byte);
    let is_segment = |it: &str| !matches!(it, "" | "." | "..") && it.bytes().all(is_allowed);
    let mut segments = prefix.strip_prefix('/')?.split('/');
    segments.all(is_segment).then_some(prefix)
}

fn parts<const N: usize>(
    text: &str,
    part_kinds: [PartKind; N],
    form: &'static str,
) -> Result<[Pattern; N], GrantError> {
    let texts = split(text, '/');
    if texts.len() != N {
        return Err(GrantError::Form(form));
    }
    let parts = texts.into_iter().zip(part_kinds);
    let parts = parts.map(|(text, part_kind)| Pattern::parse(text, part_kind));
    let parts = parts.collect::<Result<Vec<_>, _>>()?;
    parts.try_into().map_err(|_| GrantError::Form(form))
}

fn part(text: &str, part_kind: PartKind, form: &'static str) -> Result<Pattern, GrantError> {
    parts(text, [part_kind], form).map(|[part]| part)
}

/// The conditions of a command or a transaction.
fn conditions(query: &str) -> Result<Vec<Condition>, GrantError> {
    let is_name = |name: &str| {
        let is_allowed = |it: char| it.is_alphanumeric() || it == '_' || it == '-';
        !name.is_empty() && name.chars().all(is_allowed)
    };
    let mut conditions: Vec<Condition> = Vec::new();
    for pair in split(query, '&') {
        let (name, value) = pair.split_once('=').ok_or(GrantError::Conditions)?;
        if !is_name(name) || conditions.iter().any(|earlier| earlier.name == name) {
            return Err(GrantError::Conditions);
        }
        conditions.push(Condition {
            name: name.to_owned(),
            value: Pattern::parse(value, PartKind::Value)?,
        });
    }
    Ok(conditions)
}

fn row_filter(query: &str) -> Result<Condition, GrantError> {
    let is_column = |name: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        !name.is_empty() && name.bytes().all(is_allowed) && !NOT_COLUMNS.contains(&name)
    };
    match query.split_once('=') {
        Some((name, value)) if is_column(name) && split(query, '&').len() == 1 => Ok(Condition {
            name: name.to_owned(),
            value: Pattern::parse(value, PartKind::Value)?,
        }),
        _ => Err(GrantError::RowFilter),
    }
}

impl Grant {
    pub(super) fn parse(text: &str) -> Result<Self, GrantError> {
        use PartKind::{Id, Name};
        let (kind, rest) = match text.trim() {
            "*" => return Ok(Self::Everything),
            "metrics" => return Ok(Self::Metrics),
            "operate" => return Ok(Self::Operate),
            text => text.split_once(':').ok_or(GrantError::Kind)?,
        };
        let (path, query) = match split(rest, '?').as_slice() {
            [path] => (*path, None),
            [path, query] => (*path, Some(*query)),
            _ => return Err(GrantError::Form("at most one `?`")),
        };
        let grant = match kind {
            "command" => {
                let parts = parts(path, [Name, Id, Name], "command:TYPE/ID/COMMAND")?;
                let conditions = query.map(conditions).transpose()?;
                return Ok(Self::Command(parts, conditions.unwrap_or_default()));
            }
            "transaction" => {
                let name = part(path, Name, "transaction:NAME")?;
                let conditions = query.map(conditions).transpose()?;
                return Ok(Self::Transaction(name, conditions.unwrap_or_default()));
            }
            "view" => {
                let view = part(path, Name, "view:NAME")?;
                return Ok(match query {
                    Some(query) => Self::Rows(view, row_filter(query)?),
                    None => Self::View(view),
                });
            }
            "read" => Self::Read(parts(path, [Name, Id], "read:TYPE/ID")?),
            "history" => Self::History(parts(path, [Name, Id], "history:TYPE/ID")?),
            "events" if split(path, '/').len() == 1 => {
                Self::Events([Pattern::parse(path, Name)?, Pattern::ANY])
            }
            "events" => Self::Events(parts(path, [Name, Id], "events:TYPE or events:TYPE/ID")?),
            "erase" => Self::Erase(parts(path, [Name, Id], "erase:TYPE/ID")?),
            "subscription" => Self::Subscription(part(path, Id, "subscription:NAME")?),
            "inbox" => Self::Inbox(part(path, Name, "inbox:NAME")?),
            "deploy" => Self::Deploy(part(path, Name, "deploy:NAME")?),
            "route" if path.trim() == "*" => Self::Route(None),
            "route" => {
                let prefix = route_prefix(path.trim());
                let prefix = prefix.ok_or(GrantError::Form("route:/PREFIX or route:*"))?;
                Self::Route(Some(prefix.to_owned()))
            }
            _ => return Err(GrantError::Kind),
        };
        match query {
            Some(_) => Err(GrantError::NoConditions),
            None => Ok(grant),
        }
    }

    pub(super) fn patterns(&self) -> Vec<&Pattern> {
        match self {
            Self::Everything | Self::Route(_) | Self::Metrics | Self::Operate => Vec::new(),
            Self::Command(parts, conditions) => {
                let values = conditions.iter().map(|condition| &condition.value);
                parts.iter().chain(values).collect()
            }
            Self::Transaction(name, conditions) => {
                let values = conditions.iter().map(|condition| &condition.value);
                std::iter::once(name).chain(values).collect()
            }
            Self::Read(parts) | Self::History(parts) | Self::Events(parts) | Self::Erase(parts) => {
                parts.iter().collect()
            }
            Self::View(name)
            | Self::Subscription(name)
            | Self::Inbox(name)
            | Self::Deploy(name) => vec![name],
            Self::Rows(view, filter) => vec![view, &filter.value],
        }
    }

    /// The grant's conditions on the fields of a command or transaction. Other grants have none.
    pub(super) fn body_conditions(&self) -> &[Condition] {
        match self {
            Self::Command(_, conditions) | Self::Transaction(_, conditions) => conditions,
            _ => &[],
        }
    }

    pub(super) fn names_claim(&self, name: &str) -> bool {
        self.patterns().iter().any(|it| it.names_claim(name))
    }

    /// Substitutes the caller's subject and claims into the grant's patterns. Each pattern is handled separately, so
    /// if two patterns use the same list-valued claim, they may match different elements of the list.
    pub(super) fn bind(&self, subject: &str, claims: &Claims) -> Result<Grant<Scope>, BindError> {
        self.bind_with(|pattern| pattern.bind(subject, claims))
    }

    pub(super) fn bind_with(
        &self,
        bind: impl Fn(&Pattern) -> Result<Scope, BindError>,
    ) -> Result<Grant<Scope>, BindError> {
        let bind_condition = |condition: &Condition| {
            let name = condition.name.clone();
            bind(&condition.value).map(|value| Condition { name, value })
        };
        Ok(match self {
            Self::Everything => Grant::Everything,
            Self::Command([kind, id, command], conditions) => {
                let parts = [bind(kind)?, bind(id)?, bind(command)?];
                let conditions = conditions.iter().map(bind_condition);
                Grant::Command(parts, conditions.collect::<Result<_, _>>()?)
            }
            Self::Transaction(name, conditions) => {
                let conditions = conditions.iter().map(bind_condition);
                Grant::Transaction(bind(name)?, conditions.collect::<Result<_, _>>()?)
            }
            Self::Read([kind, id]) => Grant::Read([bind(kind)?, bind(id)?]),
            Self::History([kind, id]) => Grant::History([bind(kind)?, bind(id)?]),
            Self::Events([kind, id]) => Grant::Events([bind(kind)?, bind(id)?]),
            Self::Erase([kind, id]) => Grant::Erase([bind(kind)?, bind(id)?]),
            Self::View(view) => Grant::View(bind(view)?),
            Self::Rows(view, filter) => Grant::Rows(bind(view)?, bind_condition(filter)?),
            Self::Subscription(name) => Grant::Subscription(bind(name)?),
            Self::Inbox(name) => Grant::Inbox(bind(name)?),
            Self::Deploy(name) => Grant::Deploy(bind(name)?),
            Self::Route(prefix) => Grant::Route(prefix.clone()),
            Self::Metrics => Grant::Metrics,
            Self::Operate => Grant::Operate,
        })
    }
}

impl Grant<Scope> {
    pub(super) fn allows(&self, need: Need<'_>) -> bool {
        match (self, need) {
            (Self::Everything, _)
            | (Self::Command(..), Need::AnyCommand)
            | (Self::Metrics, Need::Metrics)
            | (Self::Operate, Need::Operate) => true,
            (_, Need::Command(..) | Need::Transaction(_)) => self
                .conditions(need)
                .is_some_and(|conditions| conditions.is_empty()),
            (_, Need::SomeCommand(..) | Need::SomeTransaction(_)) => {
                self.conditions(need).is_some()
            }
            (Self::Read([a, b]), Need::Read(kind, id))
            | (Self::Erase([a, b]), Need::Erase(kind, id)) => a.contains(kind) && b.contains(id),
            (Self::History([a, b]), Need::History(kind, id)) => a.contains(kind) && b.covers(id),
            (Self::Events([a, b]), Need::Events(kind)) => a.covers(kind) && b.is_all(),
            (Self::View(names), Need::View(name))
            | (Self::Inbox(names), Need::Inbox(name))
            | (Self::Deploy(names), Need::Deploy(name))
            | (Self::Subscription(names), Need::Subscription(name)) => names.contains(name),
            (Self::Route(own), Need::Route(prefix)) => own.as_ref().is_none_or(|own| own == prefix),
            _ => false,
        }
    }

    /// The conditions that the body must meet for this grant to allow the command or transaction in `need`.
    /// `None` if the grant does not cover `need` at all.
    pub(super) fn conditions(&self, need: Need<'_>) -> Option<&[Condition<Scope>]> {
        match (self, need) {
            (Self::Everything, _) => Some(&[]),
            (
                Self::Command([a, b, c], conditions),
                Need::Command(kind, id, command) | Need::SomeCommand(kind, id, command),
            ) if a.contains(kind) && b.contains(id) && c.contains(command) => {
                Some(conditions.as_slice())
            }
            (
                Self::Transaction(names, conditions),
                Need::Transaction(name) | Need::SomeTransaction(name),
            ) if names.contains(name) => Some(conditions.as_slice()),
            _ => None,
        }
    }

    /// The row filter, if this grant gives filtered access to `view`.
    pub(super) fn row_filter(&self, view: &str) -> Option<&Condition<Scope>> {
        match self {
            Self::Rows(views, filter) if views.contains(view) => Some(filter),
            _ => None,
        }
    }
}
