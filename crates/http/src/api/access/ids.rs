//! Restricts a reader of events to the aggregates that its grants name (`events:TYPE/ID`).

use std::collections::HashMap;
use std::sync::Arc;

use http::request;
use phalanx_actors::names::StreamName;
use phalanx_auth::{Caller, Need, Scope};

use super::raw_events::Wanted;
use super::{caller, check, claims};
use crate::api::app::App;
use crate::response::problem::Problem;

/// Authorizes a request for events.
///
/// If the caller's grants for a type name specific ids, the request is admitted and `EventFilter` drops the other
/// ids' events. A requested type for which the caller has no grant is refused instead of filtered out, so that no
/// consumer silently misses events.
///
/// # Errors
/// 403 for a type of which the caller may read nothing.
pub(super) fn check_events(
    app: &App,
    caller: &Caller,
    parts: &request::Parts,
) -> Result<(), Box<Problem>> {
    let is_narrowed = |name: &str| caller.has_events_by_id(name);
    let Wanted { types, .. } = Wanted::of(parts)?;
    if !types.is_empty() {
        for name in &types {
            claims::require_read(caller, Need::Events(Some(name)))?;
        }
        let mut others = types.iter().filter(|name| !is_narrowed(name));
        return others.try_for_each(|name| check(app, caller, Need::Events(Some(name))));
    }
    claims::require_read(caller, Need::Events(None))?;
    if app
        .router
        .current_types()
        .iter()
        .any(|kind| is_narrowed(kind.name))
    {
        return Ok(());
    }
    let hint = |problem: Box<Problem>| {
        Box::new(problem.and(
            "alternatively, use `aggregate_type` to request only the \
        types that the caller may read",
        ))
    };
    check(app, caller, Need::Events(None)).map_err(hint)
}

/// Filters events for a caller who may read only some of the requested aggregates.
#[derive(Debug)]
pub(crate) struct EventFilter {
    caller: Arc<Caller>,
    /// The permitted ids per aggregate type, filled lazily.
    scopes: HashMap<String, Scope>,
}

impl EventFilter {
    /// Returns `None` if no filter is needed, because the caller may read all events of `types`. An empty
    /// `types` stands for all types.
    pub(crate) fn new(parts: &request::Parts, types: &[impl AsRef<str>]) -> Option<Self> {
        let caller = caller(parts)?;
        let reads_all = if types.is_empty() {
            caller.may(Need::Events(None))
        } else {
            (types.iter()).all(|name| caller.may(Need::Events(Some(name.as_ref()))))
        };
        (!reads_all).then(|| Self {
            caller: Arc::clone(caller),
            scopes: HashMap::new(),
        })
    }

    pub(crate) fn allows(&mut self, stream: &StreamName) -> bool {
        let (kind, id) = (stream.aggregate_type(), stream.id());
        if let Some(ids) = self.scopes.get(kind) {
            return ids.contains(id);
        }
        let ids = self.caller.event_ids(kind);
        let allows = ids.contains(id);
        self.scopes.insert(kind.to_owned(), ids);
        allows
    }
}
