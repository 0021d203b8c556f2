//! Rejects requests that this node cannot serve because it lacks a role or was removed from its
//! cluster.
//!
//! Every node serves health, metrics, and node and cluster administration. A node that only keeps
//! views also serves them and the events they are built from.

use super::app::App;
use crate::cluster::routing::removed;
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::routes::Route;
use crate::settings::values::roles::Role;

/// Refuses a request to a route that needs a role which this node has not, or events which come here no more.
///
/// # Errors
/// 503 `not-ready`, with the role if one is missing.
pub(crate) fn check(app: &App, route: Route) -> Result<(), Box<Problem>> {
    let views = matches!(
        route,
        Route::View | Route::ViewRow | Route::ViewChanges | Route::Events | Route::Export
    );
    // Commands and reads of a state hear the same from the router.
    if (views || route == Route::Watch) && app.manager.is_removed() {
        return Err(Box::new(removed().into()));
    }
    let types = matches!(
        route,
        Route::Types | Route::Type | Route::EventSchema | Route::Aggregates
    );
    let has = |role: Role| app.roles.contains(&role);
    let commands = matches!(route, Route::Batch | Route::Scheduled);
    let needs_none = !(views || route.is_of_aggregate() || commands || types);
    if needs_none || has(Role::Gateway) || views && has(Role::Query) {
        return Ok(());
    }
    let name = Role::Gateway.name();
    let detail = format!(
        "this node does not have the role `{name}` (node.roles); ask a member that has it, \
         GET /v1/cluster shows which"
    );
    Err(Box::new(
        Problem::new(Code::NotReady, detail).with("role", name),
    ))
}
