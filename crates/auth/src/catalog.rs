//! The names that permissions can refer to. Used to warn about typos and missing conditions.

use std::collections::BTreeMap;
use std::path::Path;

use phalanx_actors::projection::ColumnKind;
use phalanx_actors::runtime::types::{TypeDescription, TypeRegistry};
use phalanx_actors::views::{ProjectionDefinition, ProjectionRegistry};
use phalanx_base::claim_source::ClaimSource;
use serde_json::Value;

use super::permission::Grant;
use super::policy::{Policy, Role};
use super::{fields, overlap};

type Names = BTreeMap<&'static str, Vec<String>>;

/// The names that permissions can refer to: aggregate types and their commands, transactions, views and their visible
/// columns, inboxes, and the prefixes of application routes.
#[derive(Debug)]
pub struct Catalog {
    commands: Names,
    /// The aggregate types that have a `present` function.
    presented: Vec<&'static str>,
    transactions: Names,
    bodies: Vec<Body>,
    views: ProjectionRegistry,
    columns: Names,
    inboxes: Names,
    routes: Vec<String>,
}

/// The fields of a command or a transaction.
#[derive(Debug)]
struct Body {
    /// The aggregate type; `None` for a transaction.
    kind: Option<&'static str>,
    name: String,
    fields: Vec<String>,
}

impl Body {
    fn new(kind: Option<&'static str>, name: &str, schema: &Value) -> Self {
        let declared = fields::declared(schema).into_iter().flatten();
        Self {
            kind,
            name: name.to_owned(),
            fields: declared.map(|(name, _)| name.clone()).collect(),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|own| own == name)
    }

    /// Whether this looks like a payment between accounts. It is a guess from the field names, because commands do not
    /// declare what they do.
    fn is_payment(&self) -> bool {
        let has_amount = self.fields.iter().any(|name| name.starts_with("amount"));
        self.has("from") && self.has("to") && has_amount
    }
}

impl Catalog {
    pub fn new(
        types: &TypeRegistry,
        projections: &ProjectionRegistry,
        routes: Vec<String>,
    ) -> Self {
        let commands = |described: &TypeDescription| -> Vec<String> {
            let commands = described.commands.iter();
            commands.map(|command| command.name.to_string()).collect()
        };
        let mut bodies = Vec::new();
        for described in types.iter() {
            for command in &described.commands {
                bodies.push(Body::new(
                    Some(described.name),
                    &command.name,
                    &command.schema,
                ));
            }
        }
        bodies.extend(
            types
                .transactions()
                .map(|t| Body::new(None, t.name, &t.schema)),
        );
        let columns = |view: &ProjectionDefinition| -> Vec<String> {
            let columns = view.tables.iter().take(1).flat_map(|table| &table.columns);
            let visible = columns.filter(|column| !column.hidden);
            visible.map(|column| column.name.to_string()).collect()
        };
        Self {
            commands: types.iter().map(|t| (t.name, commands(t))).collect(),
            presented: (types.iter().map(|t| t.name))
                .filter(|name| types.presents(name) == Some(true))
                .collect(),
            transactions: types.transactions().map(|t| (t.name, Vec::new())).collect(),
            bodies,
            views: projections.clone(),
            columns: projections.iter().map(|p| (p.name, columns(p))).collect(),
            inboxes: types
                .inboxes()
                .iter()
                .map(|i| (i.name, Vec::new()))
                .collect(),
            routes,
        }
    }

    /// Adds a warning for each permission that matches nothing, lacks a condition or is refused for `present`. Returns all
    /// warnings, sorted by their line in the policy file.
    pub(super) fn warnings(
        &self,
        file: &Path,
        policy: &Policy,
        mut warnings: Vec<(usize, String)>,
    ) -> Vec<String> {
        for role in policy.roles.values() {
            for (grant, line) in role.grants.iter().zip(&role.lines) {
                let unknown = self.unknown(grant).or_else(|| self.unknown_field(grant));
                let unknown = unknown.map(|unknown| format!("this node has no {unknown}"));
                let found = unknown.or_else(|| self.unrestricted_payment(role, grant));
                let found = found.into_iter().chain(self.raw_events(role, grant));
                warnings.extend(found.map(|warning| (*line, warning)));
            }
        }
        let overlaps = overlap::find(policy).into_iter();
        warnings.extend(overlaps.map(|it| (it.line, it.description)));
        for (line, claim) in policy.claims.values() {
            warnings.extend(self.claim_warning(claim).map(|warning| (*line, warning)));
        }
        warnings.sort();
        let file = file.display();
        let lines = warnings.into_iter();
        lines
            .map(|(line, warning)| format!("{file}:{line}: {warning}"))
            .collect()
    }

    fn claim_warning(&self, claim: &ClaimSource) -> Option<String> {
        let ClaimSource {
            name,
            view,
            principal,
            ..
        } = claim;
        let definition = self.views.iter().find(|it| it.name == view);
        if let Err(cause) = claim.check(definition.map(|it| &**it)) {
            return Some(format!(
                "the claim `{name}` cannot be read from the view `{view}`: {cause}"
            ));
        }
        let table = definition?.tables.first()?;
        let leading = table.indexes.iter().filter_map(|index| index.first());
        let is_indexed = table.kind(principal) == ColumnKind::List
            || leading.chain([&table.key]).any(|it| it == principal);
        (!is_indexed).then(|| {
            format!(
                "each lookup of the claim `{name}` scans the view `{view}`; index `{principal}`"
            )
        })
    }

    fn unknown(&self, grant: &Grant) -> Option<String> {
        let (names, what, name, member) = match grant {
            Grant::Command([kind, _, command], _) => {
                let command = command.constant().map(|command| ("command", command));
                (&self.commands, "aggregate type", kind, command)
            }
            Grant::Transaction(name, _) => (&self.transactions, "transaction", name, None),
            Grant::Read([kind, _])
            | Grant::History([kind, _])
            | Grant::Events([kind, _])
            | Grant::Erase([kind, _]) => (&self.commands, "aggregate type", kind, None),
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
            Grant::Everything
            | Grant::Subscription(_)
            | Grant::Deploy(_)
            | Grant::Metrics
            | Grant::Operate => {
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

    /// The commands or transactions that match a grant and have every field in its conditions.
    fn allowed(&self, grant: &Grant) -> Vec<&Body> {
        let is_named = |body: &Body| match (grant, body.kind) {
            (Grant::Command([kinds, _, names], _), Some(kind)) => {
                kinds.may_be(kind) && names.may_be(&body.name)
            }
            (Grant::Transaction(names, _), None) => names.may_be(&body.name),
            _ => false,
        };
        let has_fields = |body: &Body| grant.body_conditions().iter().all(|it| body.has(&it.name));
        let all = self.bodies.iter();
        all.filter(|body| is_named(body) && has_fields(body))
            .collect()
    }

    fn unknown_field(&self, grant: &Grant) -> Option<String> {
        let what = match grant {
            Grant::Command([kind, _, command], _) => format!("command `{command}` of `{kind}`"),
            Grant::Transaction(name, _) => format!("transaction `{name}`"),
            _ => return None,
        };
        let names: Vec<&str> = grant
            .body_conditions()
            .iter()
            .map(|it| it.name.as_str())
            .collect();
        let is_unknown = !names.is_empty() && self.allowed(grant).is_empty();
        is_unknown.then(|| format!("{what} with `{}`", names.join("` and `")))
    }

    /// Warns if a role that restricts callers to their own data lets them pay from any account.
    fn unrestricted_payment(&self, role: &Role, grant: &Grant) -> Option<String> {
        if !role.is_personal() || grant.body_conditions().iter().any(|it| it.name == "from") {
            return None;
        }
        let allowed = self.allowed(grant);
        let command = &allowed.into_iter().find(|it| it.is_payment())?.name;
        Some(format!(
            "the role {:?} may send `{command}` with any account in `from`; add a condition such as \
             `?from={{subject}}`",
            role.name
        ))
    }

    /// Warns of each type with `present` whose events the grant names, unless the role's `history:` covers the same
    /// aggregates. Requests for those events are refused.
    fn raw_events(&self, role: &Role, grant: &Grant) -> Vec<String> {
        let Grant::Events([kinds, ids]) = grant else {
            return Vec::new();
        };
        let has_history = |kind: &str| {
            role.grants.iter().any(|other| match other {
                Grant::History([own_kinds, own_ids]) => {
                    (own_kinds.covers(kinds) || own_kinds.constant() == Some(kind))
                        && own_ids.covers(ids)
                }
                other => *other == Grant::Everything,
            })
        };
        let refused = (self.presented.iter()).filter(|it| kinds.may_be(it) && !has_history(it));
        let warnings = refused.map(|kind| {
            format!(
                "`{grant}` gives the role {:?} 403 for the events of `{kind}`, which has `present`; remove that \
                 permission, or add `history:{kind}/{ids}` if the role may see raw data",
                role.name
            )
        });
        warnings.collect()
    }
}
