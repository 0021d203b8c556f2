//! Passes a state that a client reads through the aggregate type's `present` function, which decides what that
//! client may see.
//!
//! The leader runs `present`, so the same version of the code computes and presents the state.
//!
//! Invariant: a client gets the unfiltered state only if the type has no `present` function on either the
//! leader or the node that received the request.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::shard_term::{Services, overloaded};
use super::types::decider::Decider;
use crate::api::presentation::{Identity, Viewer};
use crate::api::request::{Failure, FailureKind, StateView};
use crate::replay::rules::DynState;

/// The client that a state is read for. This struct is sent between nodes, so changing it needs a new
/// protocol version.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Audience {
    identity: Option<Arc<Identity>>,
    /// Whether the leader must pass the state through the aggregate type's `present` function, which decides what a
    /// client may see. Set if the node that received the request has such a function for the type.
    pub must_present: bool,
    /// See [`Self::everyone`]. A leader of protocol 11 ignores it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_everyone: bool,
}

impl Audience {
    /// `identity` is `None` for an anonymous client.
    #[must_use]
    pub fn new(identity: Option<Arc<Identity>>, must_present: bool) -> Self {
        Self {
            identity,
            must_present,
            is_everyone: false,
        }
    }

    /// All clients at once. The read fails if the leader's code has `present`.
    #[must_use]
    pub fn everyone() -> Self {
        Self {
            is_everyone: true,
            ..Self::new(None, false)
        }
    }

    /// Replaces `view`'s JSON with the output of `present`, if the type has one.
    pub(crate) fn show(
        &self,
        rules: &dyn Decider,
        state: &DynState,
        mut view: StateView,
        services: &Services,
    ) -> Result<StateView, Failure> {
        if self.is_everyone && rules.presents() {
            let detail = "the type has `present`, so each caller needs a read of its own";
            return Err(Failure::new(FailureKind::Internal, detail));
        }
        let anonymous = Identity::default();
        let viewer = Viewer {
            id: view.stream.id(),
            identity: self.identity.as_deref().unwrap_or(&anonymous),
        };
        match rules.present(state, &viewer)? {
            Some(presented) => {
                // Release the memory reserved for the raw state before reserving memory for the output of `present`.
                drop(view.charge.take());
                let charge = services.admission.charge(presented.get().len());
                view.charge = charge.map_err(|exhausted| overloaded(services, exhausted))?;
                view.state = presented;
                Ok(view)
            }
            None if self.must_present => {
                let detail = format!(
                    "the shard's leader runs a version of `{}` without `present`, so it cannot filter the state for the caller",
                    rules.name()
                );
                Err(Failure::new(FailureKind::NotReady, detail))
            }
            None => Ok(view),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audience_of_a_shared_read_keeps_its_bytes() {
        let sent = r#"{"identity":null,"must_present":false,"is_everyone":true}"#;
        assert_eq!(serde_json::to_string(&Audience::everyone()).unwrap(), sent);
        let read: Audience = serde_json::from_str(sent).unwrap();
        assert_eq!(read, Audience::everyone());
    }
}
