//! Parses JSON into the types of users, so that their floats keep every digit.
//!
//! `serde_json` may round a long float's last digit. Its feature `float_roundtrip` must stay off, because the stored
//! hashes of modules' states depend on that rounding. So a text with such a float is parsed a second time.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Mismatch, json_text, leniently, parse_object_text, parse_variant_text};

/// Reads `body`, a JSON object, as the fields of the variant `name`.
///
/// # Errors
/// [`Mismatch`] when the body is not JSON, not an object, or does not fit.
pub fn parse_variant<T: DeserializeOwned>(name: &str, body: &[u8]) -> Result<T, Mismatch> {
    leniently(body, |text| {
        let rounded = parse_variant_text(name, text)?;
        let exact = corrected(text).and_then(|it| T::deserialize(json!({name: it})).ok());
        Ok(exact.unwrap_or(rounded))
    })
}

/// Like [`super::parse_object`].
///
/// # Errors
/// As that function.
pub fn parse_object<T: DeserializeOwned>(body: &[u8]) -> Result<T, Mismatch> {
    leniently(body, |text| Ok(exact_or(parse_object_text(text)?, text)))
}

/// Like [`serde_json::from_slice`].
///
/// # Errors
/// As that function.
pub fn from_json<T: DeserializeOwned>(text: &(impl AsRef<[u8]> + ?Sized)) -> serde_json::Result<T> {
    let text = text.as_ref();
    Ok(exact_or(serde_json::from_slice(text)?, text))
}

fn exact_or<T: DeserializeOwned>(rounded: T, text: &[u8]) -> T {
    let exact = corrected(text).and_then(|it| T::deserialize(it).ok());
    exact.unwrap_or(rounded)
}

/// The JSON with exact floats, or `None` if `serde_json` reads them all right.
fn corrected(text: &[u8]) -> Option<Value> {
    if !json_text::has_misread_float(text) {
        return None;
    }
    // Parsing a `Value` first limits the depth.
    let mut value = serde_json::from_slice(text).ok()?;
    correct(&mut value, str::from_utf8(text).ok()?)?;
    Some(value)
}

fn correct(value: &mut Value, text: &str) -> Option<()> {
    match value {
        Value::Object(members) => {
            let texts: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
            let mut members = members.iter_mut();
            members.try_for_each(|(name, it)| correct(it, texts.get(name)?.get()))
        }
        Value::Array(items) => {
            let texts: Vec<&RawValue> = serde_json::from_str(text).ok()?;
            let mut items = items.iter_mut().zip(texts);
            items.try_for_each(|(it, text)| correct(it, text.get()))
        }
        Value::Number(number) if number.is_f64() => {
            *number = serde_json::Number::from_f64(text.parse().ok()?)?;
            Some(())
        }
        _ => Some(()),
    }
}
