//! Identifies who reads a state, so that the aggregate type's `present` function can decide what to show them. Every
//! read under the `read:` permission has an [`Audience`].

use std::sync::Arc;

use http::request;
use phalanx_actors::names::StreamName;
use phalanx_actors::presentation::Identity;
use phalanx_actors::request::StateView;
use phalanx_actors::runtime::audience::Audience;
use phalanx_auth::Caller;

use super::{caller, claims, failures};
use crate::api::app::App;
use crate::response::answers::not_found;
use crate::response::problem::Problem;

/// The `Cache-Control` of a state that the type's `present` function has filtered for one caller.
pub(crate) const PRIVATE_NO_STORE: &str = "private, no-store";

/// The audience of a non-streaming request.
///
/// # Errors
/// See [`require_claims`].
pub(crate) fn of(
    app: &App,
    parts: &request::Parts,
    stream: &StreamName,
) -> Result<Audience, Box<Problem>> {
    let presents = app.router.presents(stream.aggregate_type());
    if let Some(caller) = caller(parts).filter(|_| presents) {
        claims::require_all(caller)?;
    }
    Ok(Audience::new(identity(app, parts), presents))
}

/// The audience of the state in a command's reply. The command may have changed the caller's claims, so they are looked
/// up again.
pub(crate) async fn after_command(
    app: &App,
    parts: &request::Parts,
    stream: &StreamName,
) -> Result<Audience, Box<Problem>> {
    match caller(parts) {
        Some(caller) if app.router.presents(stream.aggregate_type()) => {
            let caller = claims::confirm_all(app, caller).await;
            claims::require_all(&caller)?;
            Ok(Audience::new(Some(caller.identity()), true))
        }
        _ => of(app, parts, stream),
    }
}

/// Fails if the type has `present`, and one of the caller's claims from views is unknown. The function may read any.
pub(super) fn require_claims(app: &App, caller: &Caller, kind: &str) -> Result<(), Box<Problem>> {
    match app.router.presents(kind) {
        true => claims::require_all(caller),
        false => Ok(()),
    }
}

fn identity(app: &App, parts: &request::Parts) -> Option<Arc<Identity>> {
    if let Some(caller) = caller(parts) {
        return Some(caller.identity());
    }
    // Treat an invalid principal header as anonymous. It is refused only if `http.require_principal` is set.
    let principal = app.callers.principal(parts).ok()??;
    Some(Arc::new(Identity::named(&principal)))
}

/// The client of a watch stream. Its roles and the aggregate's code may change while the stream is open.
#[derive(Debug)]
pub(crate) struct Recipient {
    caller: Option<Arc<Caller>>,
    identity: Option<Arc<Identity>>,
}

impl Recipient {
    pub(crate) fn new(app: &App, parts: &request::Parts) -> Self {
        Self {
            caller: caller(parts).cloned(),
            identity: identity(app, parts),
        }
    }

    pub(crate) fn is_operator(&self, app: &App) -> bool {
        failures::is_operator(app, self.caller.as_deref())
    }

    /// Returns `None` if `present` needs a claim that was not looked up for this stream, as after a deployment or a
    /// change of the policy. The client must then reconnect.
    pub(crate) fn audience(&self, app: &App, stream: &StreamName) -> Option<Audience> {
        let presents = app.router.presents(stream.aggregate_type());
        let identity = match (&app.callers.authenticator, &self.caller) {
            (Some(authenticator), Some(caller)) => match authenticator.current_identity(caller) {
                None if presents => return None,
                current => current.or_else(|| self.identity.clone()),
            },
            _ => self.identity.clone(),
        };
        Some(Audience::new(identity, presents))
    }
}

/// Reads an aggregate's state as of the event `sequence`, or its newest state if it has fewer events.
pub(crate) async fn state_at(
    app: &App,
    stream: &StreamName,
    audience: &Audience,
    sequence: u64,
) -> Result<StateView, Problem> {
    let within = app.limits.answer_within();
    let found = app
        .router
        .read_past_for(stream, sequence, audience, within)
        .await;
    found?.ok_or_else(not_found)
}
