//! Checks a tree of raw values for unknown keys, wrong shapes and wrong types, in one pass.
//!
//! Ranges are checked by [`super::rules`] after all layers are merged.
//!
//! Invariant: a `Layer` stores only values of the right type.

use std::collections::{BTreeMap, BTreeSet};

use figment::error::Kind;
use figment::value::{Dict, Value};

use super::Settings;
use super::declaration::{Key, Section, Setting as _, Type, join};
use super::error::{Problem, ProblemKind};
use super::origin::Origin;
use super::schema::{self, HIDDEN, Shape, from_dict};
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
    pub(super) fn add(&mut self, entries: Vec<(String, Tree)>) {
        let mut values = std::mem::take(&mut self.values);
        let found = self.section("", entries, Settings::TYPE, &|root| root);
        merge(&mut values, found);
        self.values = values;
    }

    fn section(
        &mut self,
        path: &str,
        entries: Vec<(String, Tree)>,
        section: Type,
        wrap: Wrap<'_>,
    ) -> Dict {
        let mut accepted = Dict::new();
        for (name, tree) in entries {
            let key = join(path, &name);
            let Some((holds, declared)) = section.child(&name) else {
                let node = match &tree.node {
                    Node::List(trees) => trees.first().map(|first| &first.node),
                    node => Some(node),
                };
                let shape = if matches!(node, Some(Node::Leaf(_))) {
                    Shape::Value
                } else {
                    Shape::Section
                };
                let nearest = schema::nearest(&key, &|_, known| known == shape);
                self.refuse(&key, tree.origin, ProblemKind::UnknownKey { nearest });
                continue;
            };
            let wrap_value = |value: Value| wrap(Dict::from([(name.clone(), value)]));
            if let Some(value) = self.value(key, tree, holds, declared, &wrap_value) {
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
        holds: Type,
        declared: Option<&Key>,
        wrap: &dyn Fn(Value) -> Dict,
    ) -> Option<Value> {
        let expected = match (holds, node) {
            (Type::Section(_) | Type::Named(_), Node::Section(entries)) => {
                let wrap_section = |inner: Dict| wrap(inner.into());
                let inner = self.section(&key, entries, holds, &wrap_section);
                return Some(inner.into());
            }
            (Type::List(Type::Section(block)), Node::List(trees)) => {
                let wrap_block = |inner: Dict| wrap(vec![Value::from(inner)].into());
                let list = self.blocks(&key, trees, *block, &wrap_block)?;
                return Some(self.accept(key, origin, list.into()));
            }
            (Type::List(item), Node::List(trees)) => {
                let list = self.plain_list(&key, &origin, trees, *item, wrap)?;
                return Some(self.accept(key, origin, list));
            }
            (Type::List(Type::Section(_)), _) => {
                "a list of blocks, each headed by its name in double brackets"
            }
            (Type::List(_), _) => "a list of values in brackets, separated by commas",
            (Type::Section(_) | Type::Named(_), _) => "a section",
            (_, Node::Leaf(value)) => {
                if let Err(error) = from_dict(wrap(value.clone())) {
                    let kind = bad_value(&key, holds, declared, &value, &error);
                    self.refuse(&key, origin, kind);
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
        item: Type,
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
                let kind = bad_value(key, item, None, &value, &error);
                self.refuse(key, origin.clone(), kind);
                return None;
            }
            list.push(value);
        }
        Some(list.into())
    }

    /// Checks a list of `[[...]]` blocks (a TOML array of tables). A problem in any block refuses the whole list.
    fn blocks(
        &mut self,
        path: &str,
        trees: Vec<Tree>,
        block: Section,
        wrap: Wrap<'_>,
    ) -> Option<Vec<Value>> {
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
            let is_given = |name: &str| entries.iter().any(|(given, _)| given == name);
            for missing in (block.keys.iter()).filter(|it| it.is_required && !is_given(it.name)) {
                let key = join(&key, missing.name);
                self.refuse(&key, origin.clone(), ProblemKind::MissingKey);
            }
            list.push(
                self.section(&key, entries, Type::Section(block), wrap)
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

fn bad_value(
    key: &str,
    holds: Type,
    declared: Option<&Key>,
    value: &Value,
    error: &figment::Error,
) -> ProblemKind {
    let reason = match declared.and_then(|key| key.range.as_ref()) {
        Some(range) => format!(
            "expected a whole number from {} to {}",
            range.start(),
            range.end()
        ),
        None => match &error.kind {
            Kind::UnknownVariant(_, variants) => format!("expected {}", variants.join(" or ")),
            kind => kind.to_string(),
        },
    };
    ProblemKind::BadValue {
        found: match holds {
            Type::Secret => HIDDEN.to_owned(),
            _ => to_toml(value).to_string(),
        },
        reason,
        default: schema::default_text(key),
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
