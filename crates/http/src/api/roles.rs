//! Rejects requests that this node cannot serve because it lacks a role or was removed from its cluster.
//!
//! Every node serves health, metrics, and node and cluster administration. A node with only the `query` role
//! also serves views, and the events that they are built from.

use phalanx_base::settings::values::roles::Role;
use phalanx_cluster::routing::removed;

use super::app::App;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::NodeRole;

/// Refuses a request if this node lacks the role that the route needs. A node that was removed from its cluster
/// also refuses the routes for events and views.
///
/// # Errors
/// 503 `not-ready`. If a role is missing, the problem names it in `role`.
pub(crate) fn check(app: &App, needed: NodeRole) -> Result<(), Box<Problem>> {
    let has = |role: Role| app.roles.contains(&role);
    let serves = match needed {
        NodeRole::Any | NodeRole::Projections => true,
        NodeRole::Gateway => has(Role::Gateway),
        NodeRole::Events | NodeRole::Views | NodeRole::ViewChanges => {
            require_membership(app)?;
            has(Role::Gateway) || has(Role::Query)
        }
    };
    if serves {
        return Ok(());
    }
    let name = Role::Gateway.name();
    let detail = format!(
        "this node does not have the role `{name}` (node.roles); ask a member that has it \
         (GET /v1/cluster lists each member's roles)"
    );
    Err(Box::new(
        Problem::new(Code::NotReady, detail).with("role", name),
    ))
}

/// Refuses a request on a removed node. The router does the same for commands and state reads.
pub(crate) fn require_membership(app: &App) -> Result<(), Box<Problem>> {
    if app.manager.is_removed() {
        return Err(Box::new(removed().into()));
    }
    Ok(())
}
