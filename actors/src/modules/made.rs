//! Checks that a body which one module makes for another, or for Rust code, has no field that the receiver would drop.
//! `crates/engine/runtime/made.js` checks those that a module makes for itself.

use serde::Deserialize;

use super::module::Code;
use super::request::{Request, ScriptError};
use crate::format::calls::CALL_TYPE;
use crate::format::effects::JsonCommand;
use crate::format::shape::unread::Unread;
use crate::format::variant::brief;
use crate::runtime::types::TypeRegistry;

#[derive(Debug, Deserialize)]
struct Inspected {
    undeclared: Option<String>,
}

impl Code {
    /// Whether the bodies that this code makes lose their undeclared fields, and do not fail. Code of the first runtime
    /// may rely on that.
    pub(super) fn makes_loose_bodies(&self) -> bool {
        self.manifest.runtime < 2
    }

    /// Checks a command, transaction or call that this code has made for the type `kind`. May block the thread.
    pub(super) fn check_made(
        &self,
        types: &TypeRegistry,
        kind: &str,
        command: &JsonCommand,
    ) -> Result<(), ScriptError> {
        if self.makes_loose_bodies() {
            return Ok(());
        }
        let receiver = match command.transaction() {
            Some(name) => types.module_transaction(name).map(|it| &*it.code),
            None if kind == CALL_TYPE => (types.call(&command.name))
                .and_then(|it| it.of_module())
                .map(|it| &*it.code),
            None => types.erased(kind).and_then(|it| it.rules.module_code()),
        };
        let undeclared = match receiver {
            Some(receiver) if receiver.name == self.name => None,
            Some(receiver) => {
                let request = Request::Made {
                    r#type: kind,
                    command,
                };
                request.send::<Inspected>(&*receiver.script)?.undeclared
            }
            None => {
                let body = command.body.as_bytes();
                let field = types.unread_field(kind, &command.name, body, Unread::Any);
                field.map(|name| format!("`{name}`"))
            }
        };
        undeclared.map_or(Ok(()), |pointer| {
            let name = command.transaction().unwrap_or(&command.name);
            Err(ScriptError::failed(format!(
                "the body for `{name}` has {}, which its schema does not declare; declare the field, or leave it out",
                brief(pointer)
            )))
        })
    }
}
