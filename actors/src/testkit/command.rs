//! Parses a command like a node.

use crate::api::aggregate::Aggregate;
use crate::api::request::Failure;
use crate::format::variant::exact;

/// Parses and validates a command from its name and JSON body, as a node would.
///
/// # Errors
/// The node's refusal. For a body that does not parse or violates the schema, `pointer` names the place.
///
/// # Panics
/// When a node would not start with the type.
#[expect(clippy::panic, reason = "a test kit reports by panicking")]
#[track_caller]
pub fn command<A: Aggregate>(name: &str, body: &str) -> Result<A::Command, Failure> {
    super::registered::<A>().check_command(A::TYPE, name, body.as_bytes(), false)?;
    let command = exact::parse_variant(name, body.as_bytes());
    Ok(command.unwrap_or_else(|mismatch| {
        panic!(
            "the command failed to parse a second time: {}",
            mismatch.detail
        )
    }))
}
