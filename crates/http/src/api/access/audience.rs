//! Identifies who reads a state, so that the aggregate type's `present` function can decide what to show them. Every
//! read under the `read:` permission has an [`Audience`].

use std::sync::Arc;

use http::request;
use phalanx_actors::names::StreamName;
use phalanx_actors::presentation::Identity;
use phalanx_actors::request::StateView;
use phalanx_actors::runtime::audience::Audience;
use phalanx_auth::Caller;

use super::{caller, failures};
use crate::api::app::App;
use crate::response::answers::not_found;
use crate::response::problem::Problem;

/// The `Cache-Control` of a state that the type's `present` function has filtered for one caller.
pub(crate) const PRIVATE_NO_STORE: &str = "private, no-store";

/// The audience of a non-streaming request.
pub(crate) fn of(app: &App, parts: &request::Parts, stream: &StreamName) -> Audience {
    Audience::new(
        identity(app, parts),
        app.router.presents(stream.aggregate_type()),
    )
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

    pub(crate) fn audience(&self, app: &App, stream: &StreamName) -> Audience {
        let identity = match (&app.callers.authenticator, &self.caller) {
            (Some(authenticator), Some(caller)) => Some(authenticator.current_identity(caller)),
            _ => self.identity.clone(),
        };
        Audience::new(identity, app.router.presents(stream.aggregate_type()))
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
