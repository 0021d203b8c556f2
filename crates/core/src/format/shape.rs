//! The shape of a type: the fields, variants and primitives that its `Deserialize` asks for, in order.
//!
//! bincode stores neither names nor types, so only the shape that wrote some bytes says what they mean.
//! Newtypes and boxes leave no trace in the bytes, and none in a shape.
//!
//! Shapes are stored as JSON in the [catalog](super::catalog): never rename a variant or a field.

pub(crate) mod compare;
pub(crate) mod default_value;
pub mod defaults;
pub mod outline;
mod probe;
pub(crate) mod reader;
mod restriction;
pub mod trace;
pub mod unread;
pub(crate) mod writer;

use std::fmt;

use serde::de::Error as _;
use serde::de::value::Error;
use serde::{Deserialize, Serialize};

use self::restriction::Restriction;

/// The nesting limit when translating a value between shapes.
const MAX_VALUE_DEPTH: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shape {
    Unit,
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Char,
    String,
    Bytes,
    /// A type that needs a self-describing format, and so is always stored as MessagePack: a struct with
    /// `flatten`, an untagged or internally tagged enum, or `serde_json::Value`.
    Any,
    /// The type could not be traced.
    Unknown,
    Option(Box<Shape>),
    List(Box<Shape>),
    Map(Box<Shape>, Box<Shape>),
    Tuple(Vec<Shape>),
    Struct(Vec<Member>),
    Enum(Vec<Member>),
    /// An adjacently tagged enum. bincode cannot read it, so it is only ever stored as MessagePack.
    Tagged(Vec<Member>),
    /// A recursive type: refers to the enclosing shape this many levels up.
    Recursive(usize),
    Restricted(Box<Restriction>),
}

/// A field or a variant.
#[derive(Debug, Clone, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its name and aliases. serde does not report which of them is the primary name.
    pub names: Vec<String>,
    pub(crate) shape: Shape,
    /// Whether this binary can deserialize the struct without this field. Says nothing about stored bytes.
    #[serde(skip)]
    pub has_default: bool,
    /// Whether the field must never be omitted from a stored event, because the catalog cannot record its default.
    #[serde(skip)]
    pub(crate) must_be_stored: bool,
    /// The field's Rust type, if its shape is [opaque](Shape::is_opaque).
    #[serde(skip)]
    pub(crate) opaque_type: Option<&'static str>,
}

impl PartialEq for Member {
    fn eq(&self, other: &Self) -> bool {
        self.names == other.names && self.shape == other.shape
    }
}

impl Member {
    /// Whether `self` has every name and alias that `stored` has.
    pub(crate) fn covers(&self, stored: &Self) -> bool {
        stored.names.iter().all(|name| self.names.contains(name))
    }

    pub(crate) fn name(&self) -> String {
        self.names.join("|")
    }
}

impl Shape {
    /// Whether `wanted` returns true for this shape or any nested one.
    pub(crate) fn contains(&self, wanted: fn(&Self) -> bool) -> bool {
        let within = |shape: &Self| shape.contains(wanted);
        wanted(self)
            || match self {
                Self::Option(inner) | Self::List(inner) => within(inner),
                Self::Restricted(restriction) => within(&restriction.shape),
                Self::Map(key, value) => within(key) || within(value),
                Self::Tuple(elements) => elements.iter().any(within),
                Self::Struct(members) | Self::Enum(members) | Self::Tagged(members) => {
                    members.iter().any(|member| within(&member.shape))
                }
                _ => false,
            }
    }

    /// The names of each field and variant within this shape that has aliases.
    pub fn aliases(&self) -> Vec<&[String]> {
        match self.unrestricted() {
            Self::Option(inner) | Self::List(inner) | Self::Map(_, inner) => inner.aliases(),
            Self::Tuple(elements) => elements.iter().flat_map(Self::aliases).collect(),
            Self::Struct(members) | Self::Enum(members) => {
                let own = members.iter().map(|member| &member.names[..]);
                let nested = members.iter().flat_map(|member| member.shape.aliases());
                own.filter(|names| names.len() > 1).chain(nested).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether any part is `Any` or `Unknown`.
    pub(crate) fn is_opaque(&self) -> bool {
        self.contains(|shape| matches!(shape, Self::Any | Self::Unknown))
    }

    /// This shape without its `Restricted` wrapper, if it has one.
    fn unrestricted(&self) -> &Self {
        match self {
            Self::Restricted(restriction) => &restriction.shape,
            shape => shape,
        }
    }
}

/// Close to Rust's notation. Enums are not spelled out, because they may have hundreds of variants.
impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unit => f.write_str("()"),
            Self::String => f.write_str("String"),
            Self::Any => f.write_str("a self-describing value"),
            Self::Unknown => f.write_str("an untraceable type"),
            Self::Option(inner) => write!(f, "Option<{inner}>"),
            Self::List(inner) => write!(f, "Vec<{inner}>"),
            Self::Map(key, value) => write!(f, "Map<{key}, {value}>"),
            Self::Tuple(elements) => {
                let elements: Vec<_> = elements.iter().map(Self::to_string).collect();
                write!(f, "({})", elements.join(", "))
            }
            Self::Struct(fields) if fields.is_empty() => f.write_str("{}"),
            Self::Struct(fields) => {
                let field = |field: &Member| format!("{}: {}", field.name(), field.shape);
                let fields: Vec<_> = fields.iter().map(field).collect();
                write!(f, "{{ {} }}", fields.join(", "))
            }
            Self::Enum(_) => f.write_str("an enum"),
            Self::Tagged(_) => f.write_str("an adjacently tagged enum"),
            Self::Recursive(_) => f.write_str("a recursive type"),
            Self::Restricted(restriction) => match (&restriction.name, &restriction.shape) {
                (Some(name), Self::List(inner)) => write!(f, "{name}<{inner}>"),
                (Some(name), _) => f.write_str(name),
                (None, shape) => shape.fmt(f),
            },
            primitive => f.write_str(&format!("{primitive:?}").to_lowercase()),
        }
    }
}

/// A shape with links to its enclosing shapes, for a traversal. [`Shape::Recursive`] and [`Shape::Restricted`]
/// are resolved when a node is created, so `shape` is never one of them.
#[derive(Debug, Clone, Copy)]
struct Node<'a> {
    shape: &'a Shape,
    parent: Option<&'a Node<'a>>,
    depth: usize,
}

impl<'a> Node<'a> {
    fn root(shape: &'a Shape) -> Self {
        Self {
            shape: shape.unrestricted(),
            parent: None,
            depth: 0,
        }
    }

    /// The node of a shape directly within this one.
    fn child(&'a self, shape: &'a Shape) -> Result<Self, Error> {
        let depth = self.depth + 1;
        if depth > MAX_VALUE_DEPTH {
            return Err(Error::custom("the value is nested too deeply"));
        }
        let Shape::Recursive(levels) = shape else {
            let parent = Some(self);
            return Ok(Self {
                shape: shape.unrestricted(),
                parent,
                depth,
            });
        };
        let mut above = std::iter::successors(Some(self), |node| node.parent);
        let ancestor = levels.checked_sub(1).and_then(|skipped| above.nth(skipped));
        let ancestor = ancestor.ok_or_else(|| {
            Error::custom("the recorded field layout has an invalid recursive reference")
        })?;
        Ok(Self { depth, ..*ancestor })
    }
}

#[cfg(test)]
mod tests;
