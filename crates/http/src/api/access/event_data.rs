//! Withholds event data from replies. If a type hides part of its state with a `present` function, its events could
//! reveal that part. Seeing their data therefore needs the `history:` permission.
//!
//! The filter applies to replies, not requests, because a retry gets the stored reply, which may include data.

use http::{HeaderMap, request};
use phalanx_actors::request::{Accepted, EventView};
use phalanx_auth::{Caller, Need};

use super::{caller, claims, may};
use crate::api::app::App;
use crate::request::headers::PREFER;
use crate::response::problem::Problem;

/// Who chose the command that a reply belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    /// The command came from a named transaction, which may reach aggregates that the caller cannot. To see their
    /// event data, the caller needs at least `read:`.
    NamedTransaction,
}

/// Removes the event data from `reply` if the caller may not see it. Returns whether any data was removed.
pub(crate) fn withhold(
    app: &App,
    parts: &request::Parts,
    reply: &mut Accepted,
    sender: Sender,
) -> bool {
    if reply.events.iter().all(|event| event.data.is_none()) {
        return false;
    }
    let (kind, id) = (reply.stream.aggregate_type(), reply.stream.id());
    if may(app, parts, Need::History(kind, Some(id)))
        || (!app.router.presents(kind)
            && (sender == Sender::Client || may(app, parts, Need::Read(kind, id))))
    {
        return false;
    }
    let bare = |event: &EventView| EventView {
        event_type: event.event_type.clone(),
        sequence_number: event.sequence_number,
        data: None,
    };
    reply.events = reply.events.iter().map(bare).collect();
    true
}

/// Fails if the caller's permission to see event data in the reply may depend on an authorization claim whose values
/// are still unknown.
pub(super) fn require_claims(
    app: &App,
    caller: &Caller,
    headers: &HeaderMap,
    kind: &str,
    id: &str,
) -> Result<(), Box<Problem>> {
    if headers.contains_key(PREFER) && app.router.presents(kind) {
        return claims::require_read(caller, Need::History(kind, Some(id)));
    }
    Ok(())
}

/// [`require_claims`] for an item of a batch.
pub(crate) fn require_item_claims(
    app: &App,
    parts: &request::Parts,
    kind: &str,
    id: &str,
) -> Result<(), Box<Problem>> {
    caller(parts).map_or(Ok(()), |it| {
        require_claims(app, it, &parts.headers, kind, id)
    })
}
