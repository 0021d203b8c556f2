//! Who may learn that an aggregate has a unique value.
//!
//! That takes `read:` for the aggregate. The value comes from the real state, so a type that hides part of its state
//! with `present` needs `history:` too.

use http::request;
use phalanx_auth::{Caller, Need, Scope};

use super::{check, claims, may};
use crate::api::app::App;
use crate::response::problem::Problem;

/// Authorizes a lookup before its value is known, so that nothing here depends on who holds it.
///
/// # Errors
/// 403 if the caller could find no aggregate of the type.
pub(super) fn admit(app: &App, caller: &Caller, kind: &str) -> Result<(), Box<Problem>> {
    let require_some = |all: Need<'_>, ids: Scope| {
        if !ids.is_all() {
            claims::require_confirmed(caller, all)?;
        }
        match ids.is_empty() {
            true => check(app, caller, all),
            false => Ok(()),
        }
    };
    require_some(Need::Read(kind, "*"), caller.read_ids(kind))?;
    match app.router.presents(kind) {
        true => require_some(Need::History(kind, None), caller.history_ids(kind)),
        false => Ok(()),
    }
}

pub(crate) fn may_find(app: &App, parts: &request::Parts, kind: &str, id: &str) -> bool {
    may(app, parts, Need::Read(kind, id))
        && (!app.router.presents(kind) || may(app, parts, Need::History(kind, Some(id))))
}
