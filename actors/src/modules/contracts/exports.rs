//! Lists the exports of a module, and those of the Rust program.

use serde_json::{Value, json};

use super::{Form, Item, Kind, PROGRAM, Part, claim_name, schemas};
use crate::api::projection::Table;
use crate::modules::manifest::{Manifest, Variant};
use crate::runtime::types::{TypeDescription, TypeRegistry, VariantDescription};
use crate::views::ProjectionRegistry;

/// The program exports something that it does not have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the program has no `{path}` to export; name a part as a contract does, such as `aggregates.account`, \
     `aggregates.account.commands.Deposit` or `views.accounts`"
)]
#[non_exhaustive]
pub struct UnknownExport {
    /// The path that names nothing.
    pub path: &'static str,
}

/// Collects everything that an owner could export.
struct Offers<'a> {
    owner: &'a str,
    items: Vec<Item>,
}

impl Offers<'_> {
    fn add(&mut self, part: Part<'_>, form: Option<Form>, rejections: Vec<String>) {
        self.items.push(Item {
            module: self.owner.to_owned(),
            kind: part.kind,
            subject: part.subject.to_owned(),
            member: part.member.to_owned(),
            forms: Vec::from_iter(form),
            fields: None,
            rejections,
            is_optional: false,
            replaced_by: Vec::new(),
            replaces: None,
        });
    }

    fn name(&mut self, kind: Kind, subject: &str) {
        self.add(Part::new(kind, subject), None, Vec::new());
    }

    fn body(&mut self, part: Part<'_>, schema: &Value, rejections: &[VariantDescription]) {
        let form = Form {
            version: None,
            schema: schemas::closed(schema),
        };
        let codes = rejections.iter().map(|it| it.name.clone());
        self.add(part, Some(form), codes.collect());
    }

    fn data(&mut self, part: Part<'_>, version: Option<u16>, schema: Value) {
        self.add(part, Some(Form { version, schema }), Vec::new());
    }

    /// All of an aggregate type but its commands, of which its description lacks the internal ones.
    fn aggregate(&mut self, described: &TypeDescription, state: Value, is_erasable: bool) {
        for event in &described.events {
            let part = Part::member(Kind::Event, described.name, &event.name);
            self.data(part, Some(event.version), event.schema.clone());
        }
        self.data(Part::new(Kind::State, described.name), None, state);
        if is_erasable {
            self.name(Kind::Erase, described.name);
        }
    }

    fn view(&mut self, name: &str, tables: &[Table]) {
        if let Some(table) = tables.first() {
            self.data(Part::new(Kind::View, name), None, schemas::of_rows(table));
        }
    }
}

/// A module's exports. `types`, `transactions` and `views` describe those of the manifest, in its order.
pub(in crate::modules) fn of_module(
    owner: &str,
    manifest: &Manifest,
    types: &[&TypeDescription],
    transactions: &[&[VariantDescription]],
    views: &[&[Table]],
) -> Vec<Item> {
    let mut offers = Offers {
        owner,
        items: Vec::new(),
    };
    for (aggregate, described) in manifest.aggregates.iter().zip(types) {
        for Variant { name, schema, .. } in &aggregate.commands {
            let part = Part::member(Kind::Command, &aggregate.name, name);
            offers.body(part, schema, &described.rejections);
        }
        let state = schemas::of_state(&aggregate.state, &aggregate.initial);
        offers.aggregate(described, state, aggregate.is_erasable);
    }
    for (transaction, rejections) in manifest.transactions.iter().zip(transactions) {
        let Variant { name, schema, .. } = &transaction.body;
        offers.body(Part::new(Kind::Transaction, name), schema, rejections);
    }
    for call in &manifest.calls {
        let Variant { name, schema, .. } = &call.input;
        offers.body(Part::new(Kind::Call, name), schema, &[]);
    }
    for (view, tables) in manifest.views.iter().zip(views) {
        offers.view(&view.reader.name, tables);
    }
    for claim in &manifest.claims {
        offers.name(Kind::Claim, claim);
    }
    if manifest.is_unbounded() {
        return offers.items;
    }
    let exported = offers.items.into_iter().filter_map(|mut item| {
        let mut exports = manifest.exports.iter();
        let export = exports.find(|it| it.part() == item.part())?;
        if let Some(fields) = export.fields.clone().filter(|_| item.kind == Kind::State) {
            item.keep_fields(fields);
        }
        Some(item)
    });
    exported.collect()
}

/// The exports of the Rust program.
pub(in crate::modules) fn of_program(
    types: &TypeRegistry,
    views: &ProjectionRegistry,
) -> Vec<Item> {
    if types.exported_paths().is_empty() {
        return Vec::new();
    }
    let mut offers = Offers {
        owner: PROGRAM,
        items: Vec::new(),
    };
    for described in types.iter() {
        for command in &described.commands {
            let part = Part::member(Kind::Command, described.name, &command.name);
            offers.body(part, &command.schema, &described.rejections);
        }
        let is_erasable = types.is_erasable(described.name);
        offers.aggregate(described, described.state.clone(), is_erasable);
    }
    for transaction in types.transactions() {
        let part = Part::new(Kind::Transaction, transaction.name);
        offers.body(part, &transaction.schema, &transaction.rejections);
    }
    for call in types.call_names() {
        offers.body(Part::new(Kind::Call, call), &json!({}), &[]);
    }
    for view in views.iter() {
        offers.view(view.name, &view.tables);
    }
    for claim in exported_claims(types) {
        offers.name(Kind::Claim, claim);
    }
    let paths = types.exported_paths();
    (offers.items).retain(|item| paths.iter().any(|path| is_under(item, path)));
    offers.items
}

/// The subjects of the Rust program. It declares no claims, so only those that it exports are known.
pub(in crate::modules) fn program_subjects(
    types: &TypeRegistry,
    views: &ProjectionRegistry,
) -> Vec<Part<'static>> {
    let aggregates = types.iter().map(|it| Part::new(Kind::Aggregate, it.name));
    let transactions = (types.transactions()).map(|it| Part::new(Kind::Transaction, it.name));
    let calls = (types.call_names().into_iter()).map(|it| Part::new(Kind::Call, it));
    let views = views.iter().map(|it| Part::new(Kind::View, it.name));
    let claims = exported_claims(types).map(|it| Part::new(Kind::Claim, it));
    (aggregates.chain(transactions).chain(calls))
        .chain(views)
        .chain(claims)
        .collect()
}

fn exported_claims(types: &TypeRegistry) -> impl Iterator<Item = &'static str> {
    let paths = types.exported_paths().iter().copied();
    let names = paths.filter_map(|it| it.strip_prefix("claims."));
    names.filter(|it| !it.is_empty() && claim_name(it) == *it)
}

fn is_under(item: &Item, path: &str) -> bool {
    let keys: Vec<&str> = path.split('.').collect();
    item.part().keys().starts_with(&keys)
}

impl TypeRegistry {
    /// Checks that each path given to [`Self::export`] names a part of this program.
    ///
    /// # Errors
    /// The first path that does not.
    pub fn check_exports(&self, views: &ProjectionRegistry) -> Result<(), UnknownExport> {
        let items = of_program(self, views);
        let mut paths = self.exported_paths().iter().copied();
        let unknown = paths.find(|path| !items.iter().any(|item| is_under(item, path)));
        unknown.map_or(Ok(()), |path| Err(UnknownExport { path }))
    }

    /// Whether the program has an aggregate type that it does not export whole.
    #[must_use]
    pub fn has_private_types(&self) -> bool {
        let is_exported = |name: &str| {
            let mut paths = self.exported_paths().iter();
            paths.any(|it| *it == "aggregates" || it.strip_prefix("aggregates.") == Some(name))
        };
        self.iter().any(|it| !is_exported(it.name))
    }
}
