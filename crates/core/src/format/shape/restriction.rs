//! Distinguishes types with the same encoding: a timestamp from a string, `NonZeroU32` from `u32`, a set from a
//! list.

use serde::{Deserialize, Serialize};

use super::Shape;

/// The name that is recorded for all set types, such as `HashSet` and `BTreeSet`.
const SET: &str = "Set";

/// A primitive that rejects some values, or a list that is read as a set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restriction {
    pub(crate) shape: Shape,
    /// The name of the Rust type that parses the primitive, without its module path. `None` if the primitive is read
    /// unchanged and validated afterwards, as with `#[serde(try_from)]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// A bit mask of the [sample values](super::probe::sample_count) that the type fails to deserialize.
    #[serde(default)]
    pub(crate) refused: u16,
}

impl Restriction {
    /// The shape of a primitive that is read as `rust_type`.
    pub(super) fn of_primitive(shape: Shape, rust_type: &str, refused: u16) -> Shape {
        if refused == 0 {
            return shape;
        }
        let name = Some(without_modules(rust_type)).filter(|name| *name != shape.to_string());
        Shape::Restricted(Box::new(Self {
            shape,
            name,
            refused,
        }))
    }

    /// The shape of a list that is read as `rust_type`.
    pub(super) fn of_list(shape: Shape, rust_type: &str) -> Shape {
        let collection = rust_type.split('<').next().unwrap_or_default();
        if !collection.ends_with(SET) {
            return shape;
        }
        Shape::Restricted(Box::new(Self {
            shape,
            name: Some(SET.to_owned()),
            refused: 0,
        }))
    }
}

/// Strips module paths, so that a library can move its types: `core::num::NonZero<u32>` becomes `NonZero<u32>`.
fn without_modules(rust_type: &str) -> String {
    let paths = rust_type.split_inclusive(['<', ',']);
    paths.filter_map(|path| path.rsplit("::").next()).collect()
}
