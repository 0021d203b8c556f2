//! Runs the guard that the sending aggregate defines for an effect, and reads the states that the guard asks for.

use serde_json::value::RawValue;

use super::TypeRegistry;
use crate::api::effects::guard::{self, Guard, GuardError, States, Stop};
use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind, Precondition};
use crate::format::effects::{Delivery, JsonCommand};

impl TypeRegistry {
    /// Runs the sender's guard, and returns the command to deliver. If the guard rejects the delivery, returns a
    /// command that stores the rejection instead. `read` returns an aggregate's current state, or `None` if it has no
    /// events.
    ///
    /// # Errors
    /// When a state cannot be read, or the guard fails.
    pub async fn apply_guard<E, F>(
        &self,
        source: &StreamName,
        delivery: &Delivery,
        read: impl Fn(StreamName) -> F,
    ) -> Result<(JsonCommand, Precondition), E>
    where
        E: From<Failure>,
        F: Future<Output = Result<Option<Box<RawValue>>, E>>,
    {
        let mut states = States::new();
        let known = self.dyn_type(source.aggregate_type());
        while let Some(known) = known.filter(|_| guard::applies_to(delivery))
            && let Err(GuardError(stop)) = known.guard(&Guard {
                source,
                delivery,
                states: &states,
            })
        {
            match stop {
                Stop::Read(stream) => states.insert(stream.clone(), read(stream).await?),
                Stop::Rejected(code) => return Ok((guard::rejecting(&code), Precondition::Any)),
                Stop::Failed(reason) => {
                    let detail = format!("the guard of {source} failed: {reason}");
                    return Err(Failure::new(FailureKind::Internal, detail).into());
                }
            };
        }
        // If the guard saw that the target does not exist, the target must still not exist on delivery.
        let precondition = match states.get(&delivery.target) {
            Some(None) => Precondition::Absent,
            _ => delivery.precondition,
        };
        Ok((delivery.command.clone(), precondition))
    }
}
