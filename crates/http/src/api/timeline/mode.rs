//! Refuses the requests that a standby or a sealed cluster does not serve.
//!
//! A node learns its cluster's mode with a delay. The shards therefore refuse commands and fresh reads themselves,
//! and the checks here merely fail such requests sooner. Requests for views, histories and streams are checked only
//! here.

use phalanx_actors::request::Failure;
use phalanx_base::timeline::Mode;

use crate::api::app::App;
use crate::response::problem::Problem;
use crate::routes::{NodeRole, Permission, Rules};

/// 503 `standby` or `sealed`; `None` while the cluster serves.
pub(crate) fn refusal(mode: Mode) -> Option<Problem> {
    match mode {
        Mode::Serving => None,
        Mode::Standby => Some(Failure::standby().into()),
        Mode::Sealed => Some(Failure::sealed().into()),
    }
}

/// Fails with the [`refusal`] for `mode`. A node that only waits for its backup says so, since no switch was begun.
fn require(app: &App, mode: Mode) -> Result<(), Problem> {
    match refusal(mode) {
        None => Ok(()),
        Some(_) if app.timeline.is_in_doubt() => {
            let mut failure = Failure::sealed();
            phalanx_backup::switch::HELD.clone_into(&mut failure.detail);
            Err(failure.into())
        }
        Some(problem) => Err(problem),
    }
}

/// Refuses a request whose endpoint is not served in the cluster's mode.
pub(crate) fn check(app: &App, rules: &Rules) -> Result<(), Problem> {
    match app.timeline.mode() {
        Mode::Serving => Ok(()),
        _ if !uses_data(rules) => Ok(()),
        Mode::Standby if is_served_by_standby(rules) => require_readable(app),
        mode => require(app, mode),
    }
}

/// Refuses a command or fresh read on a standby or a sealed cluster.
pub(crate) fn require_serving(app: &App) -> Result<(), Problem> {
    require(app, app.timeline.mode())
}

/// Refuses a read on a sealed cluster, or on a standby during its initial copy or a planned switch.
pub(crate) fn require_readable(app: &App) -> Result<(), Problem> {
    match app.timeline.mode() {
        Mode::Standby if app.timeline.is_standby_readable() => Ok(()),
        mode => require(app, mode),
    }
}

/// Whether the endpoint reads or writes aggregate data, or deploys code.
pub(super) fn uses_data(rules: &Rules) -> bool {
    match rules.permission {
        Permission::Deploy | Permission::SomeDeploy => !rules.is_read_only,
        // Check the node role too, to cover live queries. Their endpoint needs no data permission, because each query
        // is authorized separately.
        other => other.needs_principal() || rules.role == NodeRole::Events,
    }
}

/// Whether a standby serves the endpoint. `State` and `Route` endpoints are allowed, because their handlers refuse
/// fresh reads themselves.
fn is_served_by_standby(rules: &Rules) -> bool {
    matches!(
        rules.role,
        NodeRole::Events | NodeRole::Views | NodeRole::ViewChanges
    ) || matches!(
        rules.permission,
        Permission::State | Permission::History | Permission::AggregateList | Permission::Route(_)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the endpoint is admitted by (a standby, a sealed cluster).
    fn admitted(line: &str) -> (bool, bool) {
        let mut endpoints = crate::api::endpoints();
        let found = endpoints.find(|it| format!("{} {}", it.method, it.rules.template) == line);
        let rules = found.expect(line).rules;
        let always = !uses_data(&rules);
        (always || is_served_by_standby(&rules), always)
    }

    #[test]
    fn a_standby_admits_no_write_of_data() {
        for endpoint in crate::api::endpoints().filter(|it| !it.rules.is_read_only) {
            let id = endpoint.operation.id;
            assert!(!is_served_by_standby(&endpoint.rules), "{id}");
        }
        for line in [
            "POST /v1/commands",
            "POST /v1/unique/{type}/{name}",
            "PUT /v1/modules/{module}",
            "POST /v1/modules/{module}/activate",
            "POST /v1/subscriptions/{subscription}/pull",
            "GET /v1/aggregates/{type}/{id}/watch",
        ] {
            assert_eq!(admitted(line), (false, false), "{line}");
        }
    }

    #[test]
    fn a_sealed_cluster_refuses_the_reads_that_a_standby_serves() {
        for line in [
            "GET /v1/views/{view}",
            "GET /v1/views/{view}/changes",
            "POST /v1/live",
            "GET /v1/events",
            "GET /v1/aggregates/{type}",
            "GET /v1/aggregates/{type}/{id}/events",
        ] {
            assert_eq!(admitted(line), (true, false), "{line}");
        }
    }

    #[test]
    fn operators_are_admitted_in_every_mode() {
        for line in [
            "GET /livez",
            "GET /v1/modules",
            "POST /v1/nodes",
            "POST /v1/standby/promote",
            "POST /v1/cluster/unseal",
        ] {
            assert_eq!(admitted(line), (true, true), "{line}");
        }
    }
}
