//! Notices that serde skips a field, which is then lost whenever its value is written and read back.

use std::any::type_name;
use std::fmt::Debug;

use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::per_type;
use crate::format::payload::debug_eq;
use crate::format::shape::trace;
use crate::format::shape::unread::{self, Unread};

/// A type would lose a field.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("`{0}` has a field that serde does not write or read, as with #[serde(skip)]")]
pub struct SkippedField(&'static str);

/// Why a command or transaction does not read back from its JSON.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum CopyError {
    /// serde skips a field.
    #[error(transparent)]
    Skipped(#[from] SkippedField),
    /// The copy of a value of this type has fewer fields.
    #[error(
        "`{0}` loses a field when it is read, as with `Some(None)`, or an untagged enum of which an earlier variant \
         fits too; give each case a variant that serde can tell apart"
    )]
    Lost(&'static str),
}

/// Checks that no struct within `T` has a skipped field, as far as its size shows.
pub(crate) fn check_type<T: DeserializeOwned + 'static>() -> Result<(), SkippedField> {
    let first = trace::cached::<T>().skipping.first();
    first.map_or(Ok(()), |(_, name)| Err(SkippedField(name)))
}

/// Like [`check_type`], and also sees a field that is read but never written.
pub(crate) fn check_state<S: DeserializeOwned + JsonSchema + 'static>() -> Result<(), SkippedField>
{
    *per_type::cached::<S, _>(|| {
        check_type::<S>()?;
        match has_unwritten_field(schemars::schema_for!(S).as_value()) {
            true => Err(SkippedField(type_name::<S>())),
            false => Ok(()),
        }
    })
}

/// schemars marks a field with `skip_serializing` as `writeOnly`.
fn has_unwritten_field(schema: &Value) -> bool {
    match schema {
        Value::Object(members) => {
            schema["writeOnly"] == true || members.values().any(has_unwritten_field)
        }
        Value::Array(items) => items.iter().any(has_unwritten_field),
        _ => false,
    }
}

/// Checks that `copy`, which was read from the JSON of a command or transaction, has lost no field.
///
/// # Errors
/// Names the type that loses the field.
pub fn check_copy<T>(value: &T, copy: &T) -> Result<(), CopyError>
where
    T: Debug + DeserializeOwned + Serialize + 'static,
{
    let variant = super::identify(value).map(|(index, _)| index);
    let mut skipping = trace::cached::<T>().skipping.iter();
    if let Some((_, name)) = skipping.find(|(within, _)| *within == variant) {
        return Err(SkippedField(name).into());
    }
    if debug_eq(value, copy) {
        return Ok(());
    }
    let [json, again] = [value, copy].map(|it| serde_json::to_value(it).unwrap_or_default());
    if debug_eq(&json, &again) || unread::in_value::<T>(&json, Unread::Any).is_some() {
        return Err(SkippedField(type_name::<T>()).into());
    }
    // Any other difference is no loss: reading may normalise a value, or round a float.
    match field_count(&again) < field_count(&json) {
        true => Err(CopyError::Lost(type_name::<T>())),
        false => Ok(()),
    }
}

/// The number of object members at any depth.
fn field_count(json: &Value) -> usize {
    match json {
        Value::Object(members) => members.values().map(|it| 1 + field_count(it)).sum(),
        Value::Array(items) => items.iter().map(field_count).sum(),
        _ => 0,
    }
}
