//! Keeps the events of a type with `present` from a caller who has only `events:`. Their data would reveal what the
//! function hides, so they need `history:` too.
//!
//! A request that would include such events is refused rather than filtered, so that no consumer silently misses any.

use std::future::ready;
use std::sync::{Arc, Weak};

use axum::body::Body;
use futures_util::StreamExt as _;
use http::request;
use phalanx_actors::runtime::types::{TypeDescription, TypeRegistry};
use phalanx_auth::{Caller, Need};

use super::{caller, claims, forbidden};
use crate::api::app::App;
use crate::request::query;
use crate::response::problem::Problem;
use crate::routes::{Permission, Rules};

/// The aggregate types and the events that a query names. An empty list stands for all.
#[derive(Default)]
pub(super) struct Wanted {
    pub(super) types: Vec<String>,
    events: Vec<String>,
}

impl Wanted {
    pub(super) fn of(parts: &request::Parts) -> Result<Self, Problem> {
        let pairs = query::pairs(parts.uri.query())?;
        let names = |parameter: &str| {
            let lists = pairs.iter().filter(|(name, _)| name == parameter);
            let names = lists.flat_map(|(_, list)| list.split(',')).map(str::trim);
            names
                .filter(|it| !it.is_empty())
                .map(str::to_owned)
                .collect()
        };
        Ok(Self {
            types: names("aggregate_type"),
            events: names("event_type"),
        })
    }

    fn includes(&self, kind: &TypeDescription) -> bool {
        let has_event = || kind.events.iter().any(|it| self.events.contains(&it.name));
        (self.types.is_empty() || self.types.iter().any(|it| it == kind.name))
            && (self.events.is_empty() || has_event())
    }

    /// The type and the ids of the first `history:` permission that the caller lacks for these events.
    fn lacking(&self, types: &TypeRegistry, caller: &Caller) -> Option<(&'static str, String)> {
        let presented = types
            .iter()
            .filter(|it| types.presents(it.name) == Some(true));
        presented.filter(|it| self.includes(it)).find_map(|kind| {
            let (followed, raw) = (caller.event_ids(kind.name), caller.history_ids(kind.name));
            let beyond = followed.matches().iter().find(|it| !raw.includes(it))?;
            Some((kind.name, beyond.to_string()))
        })
    }
}

/// Checks a request for events under the types that are served now.
///
/// # Errors
/// 403 that names the `history:` permission.
pub(super) fn check(
    app: &App,
    caller: &Caller,
    parts: &request::Parts,
) -> Result<(), Box<Problem>> {
    let lacking = Wanted::of(parts)?.lacking(&app.router.current_types(), caller);
    let Some((kind, ids)) = lacking else {
        return Ok(());
    };
    claims::require_confirmed(caller, Need::History(kind, None))?;
    let hint = format!(
        "`{kind}` has `present`, and its events would show what that hides; alternatively, use `aggregate_type` to \
         request only other types"
    );
    let need = Need::History(kind, Some(&ids));
    Err(Box::new(
        forbidden(app, caller.principal(), need).and(&hint),
    ))
}

/// [`check`] for a handler.
pub(crate) fn require(app: &App, parts: &request::Parts) -> Result<(), Box<Problem>> {
    caller(parts).map_or(Ok(()), |caller| check(app, caller, parts))
}

/// Authorizes reading the events of these types as they were stored. An empty list stands for all. An upcaster may have
/// removed what an aggregate's own user must not see, so `history:` for only some ids is not enough.
///
/// # Errors
/// 403 that names the `history:` permission.
pub(crate) async fn require_stored(
    app: &App,
    parts: &request::Parts,
    types: &[&str],
) -> Result<(), Box<Problem>> {
    let types = if types.is_empty() { &["*"][..] } else { types };
    let check = |parts: &request::Parts| {
        let mut needs = types.iter().map(|kind| Need::History(kind, None));
        needs.try_for_each(|need| super::require(app, parts, need))
    };
    claims::decide(app, parts, check).await.map(drop)
}

/// Ends an event stream once a deployment has added a `present` that [`check`] would refuse it for. Each chunk is checked
/// after it is made, so the client misses nothing: it resumes from its last id, and gets the 403.
pub(super) fn guard(
    app: &Arc<App>,
    caller: &Arc<Caller>,
    parts: &request::Parts,
    body: Body,
) -> Body {
    if parts.extensions.get::<Rules>().map(|it| it.permission) != Some(Permission::Events) {
        return body;
    }
    let (app, caller) = (Arc::clone(app), Arc::clone(caller));
    let wanted = Wanted::of(parts).unwrap_or_default();
    let mut checked = Weak::new();
    Body::from_stream(body.into_data_stream().take_while(move |_| {
        let types = app.router.current_types();
        let before = std::mem::replace(&mut checked, Arc::downgrade(&types));
        ready(before.ptr_eq(&checked) || wanted.lacking(&types, &caller).is_none())
    }))
}
