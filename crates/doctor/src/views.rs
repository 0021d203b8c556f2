//! The reasons for the verdict in each member's views, as its `GET /v1/projections` lists them.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_answers::doctor::Finding;
use phalanx_answers::projections::{
    Activity, ProjectionList, ProjectionStatus, Store, StoreRole, UnavailableView,
};
use phalanx_net::NodeId;
use tokio::time::timeout;

use crate::finding::{self, unchecked};
use crate::{Doctor, Server};

/// The internal path that members query. No route serves it to clients.
pub(crate) const MEMBER_PATH: &str = "/members/views";
const MAX_LAG_S: f64 = 10.0;

pub(crate) async fn check(doctor: &Doctor, server: &dyn Server, within: Duration) -> Vec<Finding> {
    let members = doctor.member_ids().into_iter();
    let found = join_all(members.map(|node| of_member(doctor, server, node, within)));
    found.await.concat()
}

async fn of_member(
    doctor: &Doctor,
    server: &dyn Server,
    node: NodeId,
    within: Duration,
) -> Vec<Finding> {
    let found = match timeout(within, Box::pin(ask(doctor, server, node, within))).await {
        Ok(Some(listing)) => of_listing(&listing),
        // The member is down, which the health checks report.
        Ok(None) => Vec::new(),
        Err(_) => vec![finding::unchecked_member()],
    };
    found.into_iter().map(|it| it.at(node)).collect()
}

async fn ask(
    doctor: &Doctor,
    server: &dyn Server,
    node: NodeId,
    within: Duration,
) -> Option<ProjectionList> {
    if node == doctor.router.node_id() {
        return Some(server.list_views().await);
    }
    doctor.queries.get_json(node, MEMBER_PATH, within).await
}

fn of_listing(listing: &ProjectionList) -> Vec<Finding> {
    let mut found = Vec::from_iter(listing.projections.iter().flat_map(of_view));
    for Store { name, standing, .. } in &listing.stores {
        if standing.state == StoreRole::Away {
            let reason = standing.reason.as_deref().unwrap_or("no connection");
            found.push(unchecked(
                format!("the views of the store `{name}`"),
                reason,
            ));
        }
    }
    for UnavailableView { name, reason, .. } in &listing.unavailable {
        found.push(unchecked(format!("the view `{name}`"), reason));
    }
    found
}

fn of_view(view: &ProjectionStatus) -> Vec<Finding> {
    let what = format!("the view `{}`", view.name);
    let is = |kind: finding::Kind, state: &str| Some(kind.found(format!("{what} is {state}")));
    let state = match view.state {
        Activity::Paused | Activity::Failing => is(finding::VIEW_STOPPED, &view.state.to_string()),
        Activity::Running if !view.whole => is(finding::VIEW_BEHIND, "catching up"),
        Activity::Running if view.lag.seconds > MAX_LAG_S => {
            is(finding::VIEW_BEHIND, "over 10 s behind")
        }
        Activity::Running => None,
        state => is(finding::VIEW_BEHIND, &state.to_string()),
    };
    let rebuild = view.rebuild.as_ref().and_then(|it| match &it.failure {
        Some(cause) => Some(stopped_rebuild(&what, cause)),
        None => is(finding::VIEW_REBUILDING, "being rebuilt"),
    });
    let named = state
        .into_iter()
        .chain(rebuild)
        .map(|it| it.about(&view.name));
    let parked = parked(&view.name, view.dead_letters, view.skip_refusal.as_deref());
    named.chain(parked).collect()
}

pub(crate) fn parked(name: &str, count: u64, skip_refusal: Option<&str>) -> Option<Finding> {
    let detail = format!("parked events of the view `{name}`: {count}");
    let mut found = finding::VIEW_DEAD_LETTERS.found(detail).about(name);
    if let Some(refusal) = skip_refusal {
        found.remedy = format!("`phalanx projections parked {name}` shows why. {refusal}");
    }
    (count > 0).then_some(found)
}

pub(crate) fn stopped_rebuild(what: &str, cause: &str) -> Finding {
    finding::VIEW_STOPPED.found(format!("the rebuild of {what} has stopped: {cause}"))
}

#[cfg(test)]
mod tests {
    use phalanx_answers::projections::RebuildStatus;
    use serde_json::json;

    use super::*;

    #[test]
    fn each_state_of_a_view_has_its_reason() {
        let rebuild = |failure: Option<&str>| {
            json!(RebuildStatus {
                failure: failure.map(str::to_owned),
                ..RebuildStatus::default()
            })
        };
        for (field, value, expected) in [
            ("lag", json!({"events": 1, "seconds": 10.0}), ""),
            ("lag", json!({"events": 1, "seconds": 10.1}), "view-behind"),
            ("whole", json!(false), "view-behind"),
            ("state", json!("repairing"), "view-behind"),
            ("state", json!("paused"), "view-stopped"),
            ("dead_letters", json!(1), "view-dead-letters"),
            ("rebuild", rebuild(None), "view-rebuilding"),
            ("rebuild", rebuild(Some("no space")), "view-stopped"),
        ] {
            let mut view = json!(ProjectionStatus::default());
            view["whole"] = true.into();
            view[field] = value;
            let found = of_view(&serde_json::from_value(view).unwrap());
            assert_eq!(
                String::from_iter(found.into_iter().map(|it| it.code)),
                expected
            );
        }
    }
}
