//! The views and publications that modules define. Both read events as JSON, even those of Rust aggregate types.

mod batch;
pub(super) mod kept;
mod prefetch;
pub(super) mod publication;
mod rows;
pub(super) mod view;

use serde_json::value::RawValue;

use super::request::ScriptError;
use super::rules::inexact;

/// The number of digits in 2^53.
const INEXACT_DIGITS: usize = 16;

/// Fails if `json` has an integer beyond ±2^53. Rust aggregate types can produce such integers, and JavaScript
/// would round them.
fn check_exact(json: &RawValue) -> Result<(), ScriptError> {
    let mut runs = json.get().split(|it: char| !it.is_ascii_digit());
    if runs.all(|digits| digits.len() < INEXACT_DIGITS) {
        return Ok(());
    }
    let value = serde_json::from_str(json.get()).map_err(ScriptError::failed)?;
    inexact(&value).map_or(Ok(()), |pointer| {
        Err(ScriptError::failed(format!(
            "the number at {pointer} is beyond ±2^53, so a module cannot read it exactly"
        )))
    })
}
