//! Guards: checks of an effect's command against the states of other aggregates, just before its delivery.
//!
//! Only a guard's rejection is stored: at the target aggregate, under the effect's idempotency key. So a later
//! delivery attempt cannot change the effect's outcome.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::api::aggregate::Aggregate;
use crate::api::names::StreamName;
use crate::format::effects::{Delivery, JsonCommand};
use crate::format::lasting::Refusal;
use crate::format::variant::exact;

/// The most aggregates that a guard may read for one command.
const MAX_STATES: usize = 16;

/// The states that were read so far, as JSON; `None` for an aggregate without events.
#[doc(hidden)]
pub type States = BTreeMap<StreamName, Option<Box<RawValue>>>;

/// A command that an aggregate has sent, as [`Aggregate::guard`] sees it.
#[derive(Debug)]
pub struct Guard<'a> {
    #[doc(hidden)]
    pub source: &'a StreamName,
    #[doc(hidden)]
    pub delivery: &'a Delivery,
    #[doc(hidden)]
    pub states: &'a States,
}

impl Guard<'_> {
    /// The id of the aggregate that sent the command.
    #[must_use]
    pub fn source_id(&self) -> &str {
        self.source.id()
    }

    /// The id of the target aggregate.
    #[must_use]
    pub fn target_id(&self) -> &str {
        self.delivery.target.id()
    }

    /// The command, if it is for an aggregate of type `T`.
    #[must_use]
    pub fn command<T: Aggregate>(&self) -> Option<T::Command> {
        let is_for_t = self.delivery.target.aggregate_type() == T::TYPE;
        is_for_t.then(|| super::parse::<T>(&self.delivery.command).ok())?
    }

    /// An aggregate's current state, parsed from its JSON; the default if it has no events.
    ///
    /// # Errors
    /// The state has not been loaded yet, or cannot be read. Pass every error on with `?`, so that the runtime can load
    /// the state and run the guard again.
    pub fn state<T: Aggregate>(&self, id: &str) -> Result<T::State, GuardError> {
        let failed = |reason: String| GuardError(Stop::Failed(reason));
        let stream = StreamName::new(T::TYPE, id).map_err(|error| failed(error.to_string()))?;
        match self.states.get(&stream) {
            Some(Some(json)) => exact::from_json(json.get())
                .map_err(|error| failed(format!("the state of {stream} does not parse: {error}"))),
            Some(None) => Ok(T::State::default()),
            None if self.states.len() < MAX_STATES => Err(GuardError(Stop::Read(stream))),
            None => Err(failed(format!(
                "the guard reads more than {MAX_STATES} aggregates"
            ))),
        }
    }
}

/// Why a guard does not let a command pass.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct GuardError(pub Stop);

#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    #[error("the state of {0} has not been read yet")]
    Read(StreamName),
    #[error("the guard rejects the command as `{0}`")]
    Rejected(String),
    #[error("{0}")]
    Failed(String),
}

impl GuardError {
    /// Rejects the command with this code, such as `currency-mismatch`, as if the target aggregate had rejected it.
    #[must_use]
    pub fn rejected(code: impl Into<String>) -> Self {
        Self(Stop::Rejected(code.into()))
    }
}

/// The command that makes the target store a rejection with this code.
#[doc(hidden)]
pub fn rejecting(code: &str) -> JsonCommand {
    Refusal::rejection(code, "the guard of the command's sender has rejected it").command()
}

/// Whether the sender's guard must check `delivery`. Timers and transactions have no guard.
#[doc(hidden)]
pub fn applies_to(delivery: &Delivery) -> bool {
    delivery.timer.is_none() && delivery.command.transaction().is_none()
}
