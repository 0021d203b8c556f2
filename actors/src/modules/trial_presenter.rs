//! Runs a module's `present` function outside a read, to try it before it is deployed.

use serde_json::Value;
use serde_json::value::to_raw_value;

use super::module::Module;
use super::request::ScriptError;
use super::rules::Scripted;
use super::state::State;
use crate::api::presentation::{Identity, Viewer};

/// The `present` function of one aggregate type, in one version of a module.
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
