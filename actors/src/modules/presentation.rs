//! Runs the `present` function of a module's aggregate type, which selects the state that a caller may see.

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::manifest::Variant;
use super::module::Module;
use super::request::{Request, ScriptError, read_reply};
use super::rules::Scripted;
use super::state::State;
use crate::api::presentation::{Identity, Viewer};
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
        let (code, kind) = (&self.0.code, self.name());
        let request = |state, token| Request::Present {
            r#type: kind,
            state,
            token,
            id: viewer.id,
            identity: viewer.identity,
        };
        let Presented { presented } =
            match self.ask_for_read(state, |token| request(None, Some(token)))? {
                Some(output) => read_reply(&output)?,
                None => request(Some(&self.json(state)?), None).send(&*code.script)?,
            };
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

/// The `present` function of one aggregate type, in one version of a module, for trying it before a deployment.
#[derive(Debug)]
pub struct TrialPresenter(Scripted);

impl TrialPresenter {
    /// `None` if the module has no such type.
    #[must_use]
    pub fn new(module: &Module, aggregate_type: &str) -> Option<Self> {
        let aggregates = &module.manifest().aggregates;
        let index = aggregates.iter().position(|it| it.name == aggregate_type)?;
        // The module has compiled the same schemas already.
        Scripted::new(&module.code, index).ok().map(Self)
    }

    /// Whether the type has a `present` function.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.manifest().presented.is_some()
    }

    /// What a read gives `identity`; `None` if the type has no `present`. Blocks the thread.
    ///
    /// # Errors
    /// See [`ScriptError`]. Its text may quote the state.
    pub fn present(
        &self,
        id: &str,
        state: &Value,
        identity: &Identity,
    ) -> Result<Option<Value>, ScriptError> {
        let Some(schema) = &self.0.manifest().presented else {
            return Ok(None);
        };
        let json = to_raw_value(state).map_err(ScriptError::failed)?;
        let state = State::new(self.0.0.code.signature(), json.into());
        let presented = self
            .0
            .call_present(schema, &state, &Viewer { id, identity })?;
        let presented = serde_json::from_str(presented.get()).map_err(ScriptError::failed)?;
        Ok(Some(presented))
    }
}
