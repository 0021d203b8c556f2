//! Runs the source aggregate's guard before an effect is delivered, using fresh state reads.

use std::time::Duration;

use phalanx_actors::format::effects::{JsonCommand, PendingEffect};
use phalanx_actors::request::{Answer, Precondition};

use crate::protocol::RequestError;
use crate::routing::Router;

/// Runs the guard, and returns the command to send to the effect's target, with its precondition. `within` is the
/// timeout for each state read.
pub(super) async fn apply(
    router: &Router,
    effect: &PendingEffect,
    within: Duration,
) -> Result<(JsonCommand, Precondition), RequestError> {
    let read = |stream| async move {
        let (answer, _) = Box::pin(router.read_fresh(&stream, within)).await;
        match answer {
            Ok(Answer::State(view)) => Ok(Some(view.state)),
            Err(error) if !error.is_erased() => Err(error),
            // An erased aggregate has the default state, like one without events.
            Ok(_) | Err(_) => Ok(None),
        }
    };
    let (source, delivery) = (&effect.id.source, &effect.delivery);
    router
        .current_types()
        .apply_guard(source, delivery, read)
        .await
}
