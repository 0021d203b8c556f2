//! Finds a field of a JSON value that a type would ignore without an error.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{Member, Node, Shape, trace};

/// Which unknown fields count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unread {
    Any,
    /// Those that were probably renamed after the JSON was written, because their object also lacks a declared field. A
    /// mere removal does not count.
    Renamed,
}

/// Returns a field of `body` that `T` does not read. If `T` is an enum, `variant` names the variant whose fields `body`
/// holds.
pub fn in_body<T: DeserializeOwned + 'static>(
    variant: Option<&str>,
    body: &[u8],
    which: Unread,
) -> Option<String> {
    let mut json: Value = serde_json::from_slice(body).ok()?;
    if let Some(variant) = variant {
        json = Map::from_iter([(variant.to_owned(), json)]).into();
    }
    in_value::<T>(&json, which)
}

/// Returns a field of `json` that `T` does not read.
pub(crate) fn in_value<T: DeserializeOwned + 'static>(
    json: &Value,
    which: Unread,
) -> Option<String> {
    find(&Node::root(&trace::cached::<T>().shape), json, which)
}

fn find(node: &Node<'_>, json: &Value, which: Unread) -> Option<String> {
    let below = |shape: &Shape, json: &Value| find(&node.child(shape).ok()?, json, which);
    match (node.shape, json) {
        (Shape::Option(inner), _) => below(inner, json),
        (Shape::List(inner), Value::Array(items)) => items.iter().find_map(|it| below(inner, it)),
        (Shape::Map(_, inner), Value::Object(map)) => map.values().find_map(|it| below(inner, it)),
        (Shape::Tuple(shapes), Value::Array(items)) => {
            let mut elements = shapes.iter().zip(items);
            elements.find_map(|(shape, item)| below(shape, item))
        }
        (Shape::Struct(members) | Shape::Enum(members), Value::Object(object)) => {
            let is_sent = |member: &Member| member.names.iter().any(|it| object.contains_key(it));
            let counts = matches!(node.shape, Shape::Struct(_))
                && (which == Unread::Any || !members.iter().all(is_sent));
            object.iter().find_map(|(name, value)| {
                match members.iter().find(|it| it.names.contains(name)) {
                    Some(member) => below(&member.shape, value),
                    None => (counts && !value.is_null()).then(|| name.clone()),
                }
            })
        }
        _ => None,
    }
}
