//! Decides whether a type correctly reads values stored in another shape.
//!
//! Fields and variants are matched by name, in any order. A type may add variants, and may add fields that
//! have a default. Any other difference is refused, because it would lose or change a value.

use super::{Member, Shape};

/// Why stored values cannot be read. Paths name a field or a variant, as in `lines[].price`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Mismatch {
    #[error(
        "{} is stored as {stored}, but the code now declares {declared}",
        subject(path)
    )]
    Type {
        path: String,
        stored: String,
        declared: String,
    },
    #[error(
        "stored events have `{0}`, but the code no longer declares it (if it was renamed, add `#[serde(alias)]`)"
    )]
    Missing(String),
    #[error("the field `{0}` is missing from stored events, and has no `#[serde(default)]`")]
    Required(String),
    #[error("{} now has a stricter type, which may reject values that are already stored", subject(.0))]
    Stricter(String),
    #[error(
        "the event's fields have changed, and compatibility cannot be checked: the structure of one field's type \
         cannot be determined from its `Deserialize` implementation"
    )]
    Untraceable,
}

fn subject(path: &str) -> String {
    match path {
        "" => "it".to_owned(),
        path => format!("`{path}`"),
    }
}

/// Checks that the `declared` shape can read values of the `stored` shape. Returns the names of the fields
/// and variants that only `declared` has.
///
/// # Errors
/// The first incompatible difference.
pub(crate) fn check(stored: &Shape, declared: &Shape) -> Result<Vec<String>, Mismatch> {
    let mut added = Vec::new();
    compare(stored, declared, "", &mut added)?;
    if stored != declared && stored.contains(|shape| *shape == Shape::Unknown) {
        return Err(Mismatch::Untraceable);
    }
    Ok(added)
}

pub(super) fn join(path: &str, name: &str) -> String {
    match path {
        "" => name.to_owned(),
        path => format!("{path}.{name}"),
    }
}

fn compare(
    stored: &Shape,
    declared: &Shape,
    path: &str,
    added: &mut Vec<String>,
) -> Result<(), Mismatch> {
    let other_type = || Mismatch::Type {
        path: path.to_owned(),
        stored: stored.to_string(),
        declared: declared.to_string(),
    };
    let ((stored_name, was_refused), (name, refused)) = (limits(stored), limits(declared));
    if stored_name != name {
        return Err(other_type());
    }
    match (stored.unrestricted(), declared.unrestricted()) {
        (Shape::Option(stored), Shape::Option(declared)) => compare(stored, declared, path, added),
        (Shape::List(stored), Shape::List(declared)) => {
            compare(stored, declared, &format!("{path}[]"), added)
        }
        (Shape::Map(stored_key, stored), Shape::Map(declared_key, declared)) => {
            compare(stored_key, declared_key, &join(path, "(key)"), added)?;
            compare(stored, declared, &format!("{path}[]"), added)
        }
        (Shape::Tuple(stored), Shape::Tuple(declared)) if stored.len() == declared.len() => {
            let mut pairs = stored.iter().zip(declared).enumerate();
            pairs.try_for_each(|(index, (stored, declared))| {
                compare(stored, declared, &join(path, &index.to_string()), added)
            })
        }
        (Shape::Struct(stored), Shape::Struct(declared)) => {
            compare_members(stored, declared, path, added)?;
            for field in declared {
                let old = stored.iter().find(|old| field.covers(old));
                if old.is_none() && !field.has_default {
                    return Err(Mismatch::Required(join(path, &field.name())));
                }
                let is_new = |name: &&String| old.is_none_or(|old| !old.names.contains(name));
                added.extend(field.names.iter().filter(is_new).cloned());
            }
            Ok(())
        }
        (Shape::Enum(stored), Shape::Enum(declared))
        | (Shape::Tagged(stored), Shape::Tagged(declared)) => {
            let is_new = |name: &&String| !stored.iter().any(|old| old.names.contains(name));
            let names = declared.iter().flat_map(|variant| &variant.names);
            added.extend(names.filter(is_new).cloned());
            compare_members(stored, declared, path, added)
        }
        (stored, declared) if stored != declared => Err(other_type()),
        _ if refused & !was_refused != 0 => Err(Mismatch::Stricter(path.to_owned())),
        _ => Ok(()),
    }
}

/// For a type that accepts only some values, returns its name and a bit mask of the test values that it rejects.
fn limits(shape: &Shape) -> (Option<&str>, u16) {
    match shape {
        Shape::Restricted(restriction) => (restriction.name.as_deref(), restriction.refused),
        _ => (None, 0),
    }
}

fn compare_members(
    stored: &[Member],
    declared: &[Member],
    path: &str,
    added: &mut Vec<String>,
) -> Result<(), Mismatch> {
    stored.iter().try_for_each(|old| {
        let path = join(path, &old.name());
        match declared.iter().find(|new| new.covers(old)) {
            Some(new) => compare(&old.shape, &new.shape, &path, added),
            None => Err(Mismatch::Missing(path)),
        }
    })
}
