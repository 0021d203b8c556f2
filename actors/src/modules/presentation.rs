//! Runs the `present` function of a module's aggregate type, which selects the state that a caller may see.

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::manifest::Variant;
use super::request::{Request, ScriptError};
use super::rules::Scripted;
use super::state::State;
use crate::api::presentation::Viewer;
use crate::format::variant::Mismatch;
use crate::replay::rules::Rules as _;

#[derive(Debug, Deserialize)]
struct Presented {
    presented: Box<RawValue>,
}

impl Scripted {
    /// Calls the module's `present` function to get the state that `viewer` may see. Checks the result against
    /// `schema`.
    pub(super) fn call_present(
        &self,
        schema: &Variant,
        state: &State,
        viewer: &Viewer<'_>,
    ) -> Result<Box<RawValue>, ScriptError> {
        let (code, kind, state) = (&self.0.code, self.name(), self.json(state)?);
        let request = Request::Present {
            r#type: kind,
            state: &state,
            id: viewer.id,
            identity: viewer.identity,
        };
        let Presented { presented } = request.send(&*code.script)?;
        if self.0.presented.is_checked_without_engine(&schema.name) {
            let value: Value =
                serde_json::from_str(presented.get()).map_err(ScriptError::failed)?;
            if let Err(Mismatch { pointer, detail }) = self.0.presented.check(&schema.name, &value)
            {
                let reason = format!(
                    "the result violates the schema at `presented{pointer}`: {detail} (in `present` of {kind})"
                );
                return Err(ScriptError::failed(code.refusal(&reason)));
            }
        }
        Ok(presented)
    }
}
