//! Builds the contract that fits both a module's active version and its next one.

use phalanx_actors::modules::Module;
use phalanx_actors::modules::contracts::{Item, Kind};
use serde_json::Value;

/// A contract that announces a change.
#[derive(Debug, Default)]
pub struct NextContract {
    pub items: Vec<Item>,
    /// Why it leaves out something that both versions export.
    pub warnings: Vec<String>,
}

impl NextContract {
    /// `active` is the contract of the active version. Of what only one version exports, the result has just the events.
    pub fn new(active: &[Item], next: &Module) -> Self {
        let coming = Vec::from_iter(next.exports().iter().map(Item::published));
        let mut added = coming.clone();
        added.retain(|new| new.kind == Kind::Event && !has(active, new));
        let mut contract = Self::default();
        for old in active {
            let mut item = old.clone();
            match coming.iter().find(|it| it.part() == old.part()) {
                Some(new) => match unsendable(old, new) {
                    None => merge(&mut item, new.clone()),
                    Some(path) => {
                        contract.warnings.push(format!(
                            "the contract leaves out {}, because no body fits both versions at `{path}`; add a field as \
                             optional before you require it",
                            old.part()
                        ));
                        continue;
                    }
                },
                None if old.kind == Kind::Event => {
                    item.is_optional = true;
                    item.replaced_by = successors(old, next, &added);
                }
                None => continue,
            }
            contract.items.push(item);
        }
        for mut new in added {
            let replaced = (contract.items.iter())
                .filter(|old| old.subject == new.subject && old.replaced_by.contains(&new.member));
            new.replaces = Some(replaced.map(|old| old.member.clone()).collect());
            new.is_optional = true;
            contract.items.push(new);
        }
        contract
    }
}

fn has(items: &[Item], wanted: &Item) -> bool {
    items.iter().any(|it| it.part() == wanted.part())
}

fn merge(item: &mut Item, mut new: Item) {
    let common = match (item.fields.clone(), new.fields.clone()) {
        (Some(mut old), Some(new)) => {
            old.retain(|it| new.contains(it));
            Some(old)
        }
        (old, new) => old.or(new),
    };
    if let Some(fields) = common {
        item.keep_fields(fields.clone());
        new.keep_fields(fields);
    }
    new.forms.retain(|it| !item.forms.contains(it));
    item.forms.append(&mut new.forms);
    new.rejections.retain(|it| !item.rejections.contains(it));
    item.rejections.append(&mut new.rejections);
}

/// The exported events that replace a retired one. If the text of its `replace` names none, any new one may.
fn successors(event: &Item, next: &Module, added: &[Item]) -> Vec<String> {
    let aggregate = next.manifest().aggregate(&event.subject);
    let declared = aggregate.and_then(|it| it.event(&event.member));
    let Some(retired) = declared.filter(|it| it.is_retired) else {
        return Vec::new();
    };
    let replaces = |it: &&Item| match retired.replaced_by.is_empty() {
        true => has(added, it),
        false => retired.replaced_by.contains(&it.member),
    };
    let exports = next.exports().iter();
    let events = exports.filter(|it| it.kind == Kind::Event && it.subject == event.subject);
    let successors = events.filter(replaces);
    successors.map(|it| it.member.clone()).collect()
}

/// The path of a field because of which no body fits both versions.
fn unsendable(old: &Item, new: &Item) -> Option<String> {
    let (one, other) = (&old.forms.first()?.schema, &new.forms.first()?.schema);
    let refused = refused_field(one, other).or_else(|| refused_field(other, one));
    refused.filter(|_| old.is_sent())
}

/// A field that `one` requires, and that `other` does not declare, or declares with another type.
fn refused_field(one: &Value, other: &Value) -> Option<String> {
    let mut required = one["required"].as_array()?.iter().filter_map(Value::as_str);
    required.find_map(|name| {
        let (own, others) = (&one["properties"][name], &other["properties"][name]);
        let is_undeclared = others.is_null() && other["additionalProperties"] == false;
        let [own_type, other_type] = [own, others].map(|it| match it["type"].as_str() {
            Some("integer") => Some("number"),
            named => named,
        });
        let is_retyped = own_type.zip(other_type).is_some_and(|(a, b)| a != b);
        let rest = match is_undeclared || is_retyped {
            true => String::new(),
            false => refused_field(own, others)?,
        };
        Some(format!("/{name}{rest}"))
    })
}
