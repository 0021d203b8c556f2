//! Checks that a body which a module makes for Rust code has no field that the receiver would drop.
//! `crates/engine/runtime/made.js` checks those that a module makes for itself, and an import those for another module.

use crate::format::effects::JsonCommand;
use crate::format::shape::unread::Unread;
use crate::format::variant::brief;
use crate::modules::module::Code;
use crate::runtime::types::TypeRegistry;

/// A body has a field that its receiver would drop.
#[derive(Debug, thiserror::Error)]
#[error(
    "the body for `{name}` has `{field}`, which its schema does not declare; declare the field, or leave it out"
)]
pub(in crate::modules) struct Undeclared {
    name: String,
    field: String,
}

impl Code {
    /// Whether the bodies that this code makes lose their undeclared fields, and do not fail. Code of the first runtime
    /// may rely on that.
    pub(in crate::modules) fn makes_loose_bodies(&self) -> bool {
        self.manifest.runtime < 2
    }

    /// Checks a command or transaction that this code has made for the type `kind`.
    pub(in crate::modules) fn check_made(
        &self,
        types: &TypeRegistry,
        kind: &str,
        command: &JsonCommand,
    ) -> Result<(), Undeclared> {
        if self.makes_loose_bodies() {
            return Ok(());
        }
        let field = types.unread_field(kind, &command.name, command.body.as_bytes(), Unread::Any);
        field.map_or(Ok(()), |field| {
            Err(Undeclared {
                name: command.transaction().unwrap_or(&command.name).to_owned(),
                field: brief(field),
            })
        })
    }
}
