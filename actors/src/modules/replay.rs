//! Replays a stream without its actor or snapshots, to compare two revisions.

use std::sync::Arc;

use serde_json::Value;

use super::manifest::Variant;
use super::module::Module;
use super::request::{EventRef, Request, ScriptError, ScriptMeta};
use crate::api::request::{Failure, FailureKind};
use crate::format::record::Record;
use crate::format::state_hash::StateHash;
use crate::replay::fold::{LoadError, Replayed};
use crate::replay::rules::RuleError;
use crate::runtime::types::TypeRegistry;
use crate::runtime::types::decider::Decider;
use crate::runtime::unique::{UniqueValue, claims_of};

/// Replays one stream with one version of a module.
#[expect(
    missing_debug_implementations,
    reason = "states do not implement `Debug`"
)]
pub struct Replay {
    rules: Arc<dyn Decider>,
    folded: Replayed,
    failure: Option<LoadError>,
}

impl Replay {
    /// Starts at the initial state; `None` for an unknown type.
    #[must_use]
    pub fn new(types: &TypeRegistry, aggregate_type: &str) -> Option<Self> {
        let rules = Arc::clone(&types.dyn_type(aggregate_type)?.rules);
        Some(Self {
            folded: Replayed::new(rules.initial()),
            rules,
            failure: None,
        })
    }

    /// Folds the next records, unless an earlier record has failed. Blocks the thread.
    ///
    /// # Errors
    /// When the module's code is temporarily unavailable.
    pub fn fold(&mut self, records: &[Record]) -> Result<(), Failure> {
        let Some(first) = records.first().filter(|_| self.failure.is_none()) else {
            return Ok(());
        };
        match self.folded.fold(&*self.rules, records, u64::MAX) {
            Err(error @ LoadError::Journal(_)) => return Err(error.into_failure(&first.stream)),
            folded => self.failure = folded.err(),
        }
        Ok(())
    }

    /// The replay's error, if any.
    #[must_use]
    pub fn failure(&self) -> Option<&LoadError> {
        self.failure.as_ref()
    }

    /// The state; `None` after a failure.
    #[must_use]
    pub fn state(&self) -> Option<Value> {
        let state = self.rules.state_value(&self.folded.state).ok();
        state.filter(|_| self.failure.is_none())
    }

    /// Returns the distinct values that the `unique` functions produce for the state. The inner `Err` is the error
    /// of one of those functions. Blocks the thread.
    ///
    /// # Errors
    /// When the module's code is temporarily unavailable.
    #[doc(hidden)]
    pub fn unique_values(&self, id: &str) -> Result<Result<Vec<UniqueValue>, RuleError>, Failure> {
        if !self.rules.has_unique() || self.failure.is_some() || self.folded.sequence == 0 {
            return Ok(Ok(Vec::new()));
        }
        match self.rules.unique_values(&self.folded.state, id) {
            Err(RuleError::Unavailable(reason)) => Err(Failure::new(FailureKind::NotReady, reason)),
            values => Ok(values.map(|it| Vec::from_iter(claims_of(self.rules.name(), &it)))),
        }
    }

    /// Upcasts sample data for an older version of an event. Returns the names and data of the resulting events.
    /// Blocks the thread.
    ///
    /// # Errors
    /// See [`ScriptError`].
    #[doc(hidden)]
    pub fn upcast(
        module: &Module,
        aggregate_type: &str,
        event: &Variant,
        data: &Value,
    ) -> Result<Vec<(String, Value)>, ScriptError> {
        let data = serde_json::value::to_raw_value(data).map_err(ScriptError::failed)?;
        let request = Request::Upcast {
            r#type: aggregate_type,
            event: EventRef {
                r#type: &event.name,
                data: &data,
                version: Some(event.version),
                meta: Some(ScriptMeta::example()),
                pins: module.manifest().pins.get(aggregate_type),
            },
        };
        let reply: Value = request.send(&*module.code.script)?;
        let events = reply["events"].as_array().into_iter().flatten();
        Ok(events
            .filter_map(|it| Some((it["type"].as_str()?.to_owned(), it["data"].clone())))
            .collect())
    }

    /// The hash of the state; `None` after a failure.
    #[must_use]
    pub fn hash(&self) -> Option<u64> {
        let hash = StateHash::by(&*self.rules, &self.folded.state).ok()?;
        self.failure.is_none().then_some(hash.hash)
    }
}
