//! The names that permissions can refer to, to warn of misspelt ones and of missing conditions.

use std::collections::BTreeMap;
use std::path::Path;

use phalanx_actors::projection::{ProjectionDefinition, ProjectionRegistry};
use phalanx_actors::runtime::inboxes::InboxRegistry;
use phalanx_actors::runtime::types::{TypeDescription, TypeRegistry};

use super::fields;
use super::pattern::Pattern;
use super::permission::{Condition, Grant};
use super::policy::{Policy, Role};

type Names = BTreeMap<&'static str, Vec<String>>;

/// The aggregate types with their commands, the views with their visible columns, the inboxes, and the prefixes of
/// own routes.
#[derive(Debug)]
pub(crate) struct Catalog {
    commands: Names,
    fields: Vec<CommandFields>,
    columns: Names,
    inboxes: Names,
    routes: Vec<String>,
}

#[derive(Debug)]
struct CommandFields {
    kind: &'static str,
    command: String,
    names: Vec<String>,
}

impl CommandFields {
    fn has(&self, name: &str) -> bool {
        self.names.iter().any(|own| own == name)
    }

    /// Nothing declares what a command's effects do, so this goes by the names of its fields.
    fn is_payment(&self) -> bool {
        let has_amount = self.names.iter().any(|name| name.starts_with("amount"));
        self.has("from") && self.has("to") && has_amount
    }
}

impl Catalog {
    pub(crate) fn new(
        types: &TypeRegistry,
        projections: &ProjectionRegistry,
        inboxes: &InboxRegistry,
        routes: Vec<String>,
    ) -> Self {
        let commands = |described: &TypeDescription| -> Vec<String> {
            let commands = described.commands.iter();
            commands.map(|command| command.name.to_string()).collect()
        };
        let mut fields = Vec::new();
        for described in types.iter() {
            for command in &described.commands {
                let declared = fields::declared(&command.schema).into_iter().flatten();
                fields.push(CommandFields {
                    kind: described.name,
                    command: command.name.clone(),
                    names: declared.map(|(name, _)| name.clone()).collect(),
                });
            }
        }
        let columns = |view: &ProjectionDefinition| -> Vec<String> {
            let columns = view.tables.iter().take(1).flat_map(|table| &table.columns);
            let visible = columns.filter(|column| !column.hidden);
            visible.map(|column| column.name.to_string()).collect()
        };
        Self {
            commands: types.iter().map(|t| (t.name, commands(t))).collect(),
            fields,
            columns: projections.iter().map(|p| (p.name, columns(p))).collect(),
            inboxes: inboxes.iter().map(|i| (i.name, Vec::new())).collect(),
            routes,
        }
    }

    /// One line for each permission that can match nothing or lacks a condition, and for each dubious token.
    pub(super) fn warnings(&self, file: &Path, policy: &Policy) -> Vec<String> {
        let mut warnings = policy.warnings.clone();
        for role in policy.roles.values() {
            for (grant, line) in role.grants.iter().zip(&role.lines) {
                let unknown = self.unknown(grant).or_else(|| self.unknown_field(grant));
                let unknown = unknown.map(|unknown| format!("this node has no {unknown}"));
                let found = unknown.or_else(|| self.open_payment(role, grant));
                warnings.extend(found.map(|warning| (*line, warning)));
            }
        }
        warnings.sort();
        let file = file.display();
        let lines = warnings.into_iter();
        lines
            .map(|(line, warning)| format!("{file}:{line}: {warning}"))
            .collect()
    }

    fn unknown(&self, grant: &Grant) -> Option<String> {
        let (names, what, name, member) = match grant {
            Grant::Command([kind, _, command], _) => {
                let command = command.constant().map(|command| ("command", command));
                (&self.commands, "aggregate type", kind, command)
            }
            Grant::Read([kind, _]) | Grant::History([kind, _]) | Grant::Events([kind, _]) => {
                (&self.commands, "aggregate type", kind, None)
            }
            Grant::Rows(view, filter) => {
                let column = Some(("column", filter.name.as_str()));
                (&self.columns, "view", view, column)
            }
            Grant::View(view) => (&self.columns, "view", view, None),
            Grant::Inbox(inbox) => (&self.inboxes, "inbox", inbox, None),
            Grant::Route(prefix) => {
                let unknown = prefix.as_ref().filter(|it| !self.routes.contains(*it));
                return unknown
                    .map(|prefix| format!("protected routes with the prefix `{prefix}`"));
            }
            Grant::Everything | Grant::Subscription(_) | Grant::Metrics | Grant::Operate => {
                return None;
            }
        };
        let name = name.constant()?;
        let Some(members) = names.get(name) else {
            return Some(format!("{what} `{name}`"));
        };
        let (what, member) = member?;
        let is_known = members.iter().any(|known| known == member);
        (!is_known).then(|| format!("{what} `{member}` of `{name}`"))
    }

    /// The commands that a grant may allow: those that it names, and that have the fields of its conditions.
    fn allowed(&self, parts: &[Pattern; 3], conditions: &[Condition]) -> Vec<&CommandFields> {
        let [kind, _, command] = parts;
        let may_be = |part: &Pattern, name: &str| part.constant().is_none_or(|own| own == name);
        let all = self.fields.iter();
        all.filter(|it| may_be(kind, it.kind) && may_be(command, &it.command))
            .filter(|it| conditions.iter().all(|condition| it.has(&condition.name)))
            .collect()
    }

    fn unknown_field(&self, grant: &Grant) -> Option<String> {
        let Grant::Command(parts, conditions) = grant else {
            return None;
        };
        if conditions.is_empty() || !self.allowed(parts, conditions).is_empty() {
            return None;
        }
        let names: Vec<&str> = conditions.iter().map(|it| it.name.as_str()).collect();
        let ([kind, _, command], names) = (parts, names.join("` and `"));
        Some(format!("command `{command}` of `{kind}` with `{names}`"))
    }

    /// A role that holds its callers to what is theirs is not meant to let them pay with others' money.
    fn open_payment(&self, role: &Role, grant: &Grant) -> Option<String> {
        let Grant::Command(parts, conditions) = grant else {
            return None;
        };
        if !role.is_personal() || conditions.iter().any(|it| it.name == "from") {
            return None;
        }
        let allowed = self.allowed(parts, conditions);
        let command = &allowed.into_iter().find(|it| it.is_payment())?.command;
        Some(format!(
            "the role {:?} may send `{command}` with anybody's account in `from`; add a condition such as \
             `?from={{subject}}`",
            role.name
        ))
    }
}
