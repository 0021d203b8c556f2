//! Runs the source aggregate's guard before an effect is delivered, using fresh state reads.

use std::time::Duration;

use phalanx_actors::format::effects::{JsonCommand, PendingEffect};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Failure, FailureKind, Precondition};

use crate::routing::Router;

/// Runs the guard, and returns the command to send to the effect's target, with its precondition. `within` is the
/// timeout for each state read.
pub(super) async fn apply(
    router: &Router,
    effect: &PendingEffect,
    within: Duration,
) -> Result<(JsonCommand, Precondition), Failure> {
    let read = |stream: StreamName| async move {
        let (answer, _) = Box::pin(router.read_fresh(&stream, within)).await;
        match answer {
            Ok(Answer::State(view)) => Ok(Some(view.state)),
            // The prefix marks the text as one that may quote a third type.
            Err(mut failure) if !failure.is_erased() => {
                if failure.kind == FailureKind::Quarantined {
                    let source = &effect.id.source;
                    failure.detail =
                        format!("the guard of {source} cannot read {stream}: {failure}");
                }
                Err(failure)
            }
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
