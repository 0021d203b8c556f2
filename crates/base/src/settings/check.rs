//! Checks a tree of raw values for unknown keys, wrong shapes and wrong types, in one pass.
//!
//! Ranges are checked by [`super::rules`] after all layers are merged.
//!
//! Invariant: a `Layer` stores only values of the right type.

use std::collections::{BTreeMap, BTreeSet};

use figment::error::Kind;
use figment::value::{Dict, Value};

use super::error::{Problem, ProblemKind};
use super::origin::Origin;
use super::rules;
use super::schema::{ANY_NAME, HIDDEN, Schema, Shape, from_dict, is_secret, join};
use super::sections::auth::IssuerSettings;
use super::tree::{Node, Tree, to_toml};

/// The values and problems found in one source of settings: the file or the environment.
#[derive(Debug, Default)]
pub(crate) struct Layer {
    /// The accepted values, nested as in the file.
    pub(super) values: Dict,
    /// The origin of every accepted key, including those inside `[[...]]` blocks.
    pub(super) origins: BTreeMap<String, Origin>,
    /// The keys whose values were refused.
    pub(super) refused: BTreeSet<String>,
    pub(super) problems: Vec<Problem>,
    /// Probable mistakes that do not prevent startup.
    pub(super) warnings: Vec<String>,
}

/// Wraps a section in its parent sections, so that a single value can be checked by deserializing it.
type Wrap<'a> = &'a dyn Fn(Dict) -> Dict;

impl Layer {
    /// Checks the top-level entries of a settings tree, and merges the valid values into this layer.
    pub(super) fn add(&mut self, entries: Vec<(String, Tree)>, schema: &Schema) {
        let mut values = std::mem::take(&mut self.values);
        let found = self.section("", entries, &schema.example, schema, &|root| root);
        merge(&mut values, found);
        self.values = values;
    }

    fn section(
        &mut self,
        path: &str,
        entries: Vec<(String, Tree)>,
        known: &Dict,
        schema: &Schema,
        wrap: Wrap<'_>,
    ) -> Dict {
        let mut accepted = Dict::new();
        for (name, tree) in entries {
            let key = join(path, &name);
            let Some(known) = known.get(&name).or_else(|| known.get(ANY_NAME)) else {
                let node = match &tree.node {
                    Node::List(trees) => trees.first().map(|first| &first.node),
                    node => Some(node),
                };
                let shape = if matches!(node, Some(Node::Leaf(_))) {
                    Shape::Value
                } else {
                    Shape::Section
                };
                let nearest = schema.nearest(&key, shape);
                self.refuse(&key, tree.origin, ProblemKind::UnknownKey { nearest });
                continue;
            };
            let wrap_value = |value: Value| wrap(Dict::from([(name.clone(), value)]));
            if let Some(value) = self.value(key, tree, known, schema, &wrap_value) {
                accepted.insert(name, value);
            }
        }
        accepted
    }

    /// Checks a known key's value; `None` if refused.
    fn value(
        &mut self,
        key: String,
        Tree { origin, node }: Tree,
        known: &Value,
        schema: &Schema,
        wrap: &dyn Fn(Value) -> Dict,
    ) -> Option<Value> {
        let expected = match (known, node) {
            (Value::Dict(_, known), Node::Section(entries)) => {
                let wrap_section = |inner: Dict| wrap(inner.into());
                let inner = self.section(&key, entries, known, schema, &wrap_section);
                return Some(inner.into());
            }
            (Value::Array(_, known), Node::List(trees)) if !is_block_list(known) => {
                let list = self.plain_list(&key, &origin, trees, schema, wrap)?;
                return Some(self.accept(key, origin, list));
            }
            (Value::Array(_, known), Node::List(trees)) => {
                let wrap_list = |list: Vec<Value>| wrap(list.into());
                let list = self.list(&key, trees, known.first(), schema, &wrap_list)?;
                return Some(self.accept(key, origin, list.into()));
            }
            (Value::Array(_, known), Node::Leaf(_) | Node::Section(_)) if !is_block_list(known) => {
                "a list of values in brackets, separated by commas"
            }
            (Value::Array(..), Node::Leaf(_) | Node::Section(_)) => {
                "a list of blocks, each headed by its name in double brackets"
            }
            (Value::Dict(..), Node::Leaf(_) | Node::List(_)) => "a section",
            (_, Node::Leaf(value)) => {
                if let Err(error) = from_dict(wrap(value.clone())) {
                    self.refuse(&key, origin, bad_value(&key, &value, &error, schema));
                    return None;
                }
                return Some(self.accept(key, origin, value));
            }
            (_, Node::Section(_) | Node::List(_)) => "a single value",
        };
        self.refuse(&key, origin, ProblemKind::WrongShape { expected });
        None
    }

    /// Checks a list of scalars. Each item is checked separately, so that the error names the bad one.
    fn plain_list(
        &mut self,
        key: &str,
        origin: &Origin,
        trees: Vec<Tree>,
        schema: &Schema,
        wrap: &dyn Fn(Value) -> Dict,
    ) -> Option<Value> {
        let mut list = Vec::new();
        for Tree { node, .. } in trees {
            let Node::Leaf(value) = node else {
                let expected = "a list of single values";
                self.refuse(key, origin.clone(), ProblemKind::WrongShape { expected });
                return None;
            };
            let alone = wrap(vec![value.clone()].into());
            if let Err(error) = from_dict(alone) {
                let kind = bad_value(key, &value, &error, schema);
                self.refuse(key, origin.clone(), kind);
                return None;
            }
            list.push(value);
        }
        Some(list.into())
    }

    /// Checks a list of `[[...]]` blocks (a TOML array of tables). A problem in any block refuses the whole list.
    fn list(
        &mut self,
        path: &str,
        trees: Vec<Tree>,
        known: Option<&Value>,
        schema: &Schema,
        wrap: &dyn Fn(Vec<Value>) -> Dict,
    ) -> Option<Vec<Value>> {
        let known = known.and_then(Value::as_dict)?;
        let problems_before = self.problems.len();
        let mut list = Vec::new();
        for (index, Tree { origin, node }) in trees.into_iter().enumerate() {
            let key = format!("{path}[{index}]");
            let Node::Section(entries) = node else {
                self.refuse(
                    &key,
                    origin,
                    ProblemKind::WrongShape {
                        expected: "a block of keys",
                    },
                );
                continue;
            };
            for name in known
                .keys()
                .filter(|name| !entries.iter().any(|(given, _)| given == *name))
                .filter(|name| !is_optional(path, name))
            {
                self.refuse(&join(&key, name), origin.clone(), ProblemKind::MissingKey);
            }
            let wrap_block = |inner: Dict| {
                let mut block = known.clone();
                block.extend(inner);
                wrap(vec![block.into()])
            };
            list.push(
                self.section(&key, entries, known, schema, &wrap_block)
                    .into(),
            );
        }
        if self.problems.len() == problems_before {
            return Some(list);
        }
        self.refused.insert(path.to_owned());
        None
    }

    fn accept(&mut self, key: String, origin: Origin, value: Value) -> Value {
        self.origins.insert(key, origin);
        value
    }

    /// Records a problem with `key`. Validation rules that involve this key are then not reported.
    pub(super) fn refuse(&mut self, key: &str, origin: Origin, kind: ProblemKind) {
        self.refused.insert(key.to_owned());
        self.problems.push(Problem {
            key: key.to_owned(),
            origin,
            kind,
        });
    }
}

/// Whether the key `name` is optional in the blocks of `list`.
fn is_optional(list: &str, name: &str) -> bool {
    list == "auth.issuers" && !IssuerSettings::REQUIRED_KEYS.contains(&name)
}

/// Whether a list consists of blocks of keys, and not of single values.
pub(crate) fn is_block_list(known: &[Value]) -> bool {
    known.first().is_none_or(|first| first.as_dict().is_some())
}

fn bad_value(key: &str, value: &Value, error: &figment::Error, schema: &Schema) -> ProblemKind {
    let reason = match rules::range_of(key) {
        Some((least, most)) => format!("expected a whole number from {least} to {most}"),
        None => match &error.kind {
            Kind::UnknownVariant(_, variants) => format!("expected {}", variants.join(" or ")),
            kind => kind.to_string(),
        },
    };
    ProblemKind::BadValue {
        found: if is_secret(key) {
            HIDDEN.to_owned()
        } else {
            to_toml(value).to_string()
        },
        reason,
        default: schema.default_text(key),
    }
}

/// Merges sections recursively. For other values, `from` overwrites `into`.
pub(super) fn merge(into: &mut Dict, from: Dict) {
    for (name, value) in from {
        match (into.get_mut(&name), value) {
            (Some(Value::Dict(_, old)), Value::Dict(_, new)) => merge(old, new),
            (_, value) => {
                into.insert(name, value);
            }
        }
    }
}
