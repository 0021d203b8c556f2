//! The operator routes for the cluster: `/v1/cluster`, `/v1/shards`, leader transfers and
//! membership changes.
//!
//! The handlers pass on the cluster manager's results; each of its errors maps to exactly one
//! problem code.

use std::sync::Arc;

use axum::extract::{FromRequestParts, State};
use http::StatusCode;
use http::request::Parts;
use phalanx_answers::cluster::{NodeBody, TransferBody};
use phalanx_base::settings::is_host_port;
use phalanx_cluster::manager::{ChangeError, UndrainError};
use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_net::NodeId;
use phalanx_net::status::{
    Drained, MemberChange, MembershipStatus, MoveError, Moved, ShardList, StaysDrained, Undrained,
};

use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AppState, JsonBody, NoQuery, RequestBody, parameters};
use crate::api::segments::decode;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    const MOVING: &str = "Accepted; replicas are still moving.";
    vec![
        Endpoint::get("/v1/cluster", members)
            .access(Permission::Operate, NodeRole::Any)
            .describe("readCluster", Tag::OPERATION, "List the members")
            .reply::<ClusterStatus>(200, "The members, as this node sees them.")
            .problems(&[400]),
        Endpoint::get("/v1/shards", shards)
            .access(Permission::Operate, NodeRole::Any)
            .describe("listShards", Tag::OPERATION, "List the shards")
            .reply::<ShardList>(200, "The shards, each with its voters, leader and lag.")
            .problems(&[400]),
        Endpoint::post("/v1/shards/{shard}/transfer", transfer)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "transferShard",
                Tag::OPERATION,
                "Transfer a shard's leadership",
            )
            .details("Any node forwards the request to the shard's leader.")
            .body::<TransferBody>()
            .reply::<Moved>(200, "The target member now leads the shard.")
            .problems(&[404, 409, 503, 504]),
        Endpoint::post("/v1/nodes", add_node)
            .access(Permission::Operate, NodeRole::Any)
            .describe("addNode", Tag::OPERATION, "Add a node to the cluster")
            .details(
                "Start the node first, with `cluster.bootstrap = false`. Replicas then move to it; \
                 `GET /v1/cluster` shows how many are left. Idempotent.",
            )
            .body::<NodeBody>()
            .reply::<MemberChange>(200, "The node has joined, and its replicas are in place.")
            .reply::<MemberChange>(202, MOVING)
            .problems(&[409, 500, 503, 504, 507]),
        Endpoint::delete("/v1/nodes/{node}", remove_node)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "removeNode",
                Tag::OPERATION,
                "Remove a member, running or not",
            )
            .details(
                "`GET /v1/cluster` keeps listing the member until its replicas are rebuilt elsewhere. Idempotent.",
            )
            .reply::<MemberChange>(200, "The member has left the cluster.")
            .reply::<MemberChange>(202, MOVING)
            .problems(&[400, 404, 409, 500, 503, 504, 507]),
        Endpoint::post("/v1/nodes/{node}/drain", drain)
            .access(Permission::Operate, NodeRole::Any)
            .describe("drainNode", Tag::OPERATION, "Move all leaders off a member")
            .details(
                "Until the drain is cancelled or the member restarts, it leads only shards that no \
                 other member can lead. It keeps serving requests. Idempotent.",
            )
            .reply::<Drained>(200, "The shards that moved, and those that could not.")
            .problems(&[400, 404, 504]),
        Endpoint::delete("/v1/nodes/{node}/drain", undrain)
            .access(Permission::Operate, NodeRole::Any)
            .describe("undrainNode", Tag::OPERATION, "Cancel a drain")
            .details("The balancer then moves shard leaders back to the member. Idempotent.")
            .reply::<Undrained>(200, "The member may lead again.")
            .problems(&[400, 404, 409, 503, 504]),
    ]
}

async fn members(State(app): AppState, _: NoQuery) -> Answered {
    let (view, of_zones) = tokio::join!(app.manager.cluster(), app.manager.zone_advice());
    let mut status = ClusterStatus::new(view, app.manager.replication_factor());
    status.advice.extend(of_zones);
    status
        .boundaries
        .clone_from(app.router.layout().boundaries());
    rendered(&status)
}

async fn shards(State(app): AppState, _: NoQuery) -> Answered {
    let shards = app.manager.shards().await;
    rendered(&ShardList { shards })
}

impl RequestBody for TransferBody {
    const EXPECTED: &str = r#"{"to": <id of a member>}"#;
}

async fn transfer(
    State(app): AppState,
    ShardPath(shard): ShardPath,
    _: NoQuery,
    JsonBody(TransferBody { to }): JsonBody<TransferBody>,
) -> Answered {
    match app.manager.transfer(shard, to).await {
        Ok(moved) => rendered(&moved),
        Err(error @ MoveError::NoMember { .. }) => Err(Box::new(
            transfer_problem(&app, error).with("pointer", "/to"),
        )),
        Err(error) => Err(Box::new(transfer_problem(&app, error))),
    }
}

impl RequestBody for NodeBody {
    const EXPECTED: &str =
        r#"{"id": <its node.id>, "address": "<host:port where it listens for members>"}"#;
}

async fn add_node(
    State(app): AppState,
    _: NoQuery,
    JsonBody(NodeBody { id, address }): JsonBody<NodeBody>,
) -> Answered {
    let malformed = |pointer: &str, detail: &'static str| {
        Box::new(Problem::new(Code::MalformedBody, detail).with("pointer", pointer))
    };
    if id == 0 || i64::try_from(id).is_err() {
        return Err(malformed(
            "/id",
            "an id must be from 1 to 9223372036854775807",
        ));
    }
    if !is_host_port(&address) {
        let detail = "an address must be a host:port that members can reach, not a wildcard; put an IPv6 address \
            in brackets";
        return Err(malformed("/address", detail));
    }
    changed(&app, app.manager.add_node(&app.router, id, address).await)
}

async fn remove_node(State(app): AppState, NodePath(node): NodePath, _: NoQuery) -> Answered {
    changed(&app, app.manager.remove_node(&app.router, node).await)
}

/// The response to a membership change: 202 while replicas are still moving, and otherwise 200.
fn changed(app: &App, outcome: Result<MemberChange, ChangeError>) -> Answered {
    let change = outcome.map_err(|error| Box::new(membership_problem(app, error)))?;
    let mut reply = rendered(&change)?;
    if matches!(
        change.standing,
        MembershipStatus::Joining | MembershipStatus::Leaving
    ) {
        *reply.status_mut() = StatusCode::ACCEPTED;
    }
    Ok(reply)
}

async fn drain(State(app): AppState, NodePath(node): NodePath, _: NoQuery) -> Answered {
    match app.manager.drain(node).await {
        Ok(drained) => rendered(&drained),
        Err(error) => Err(Box::new(transfer_problem(&app, error))),
    }
}

async fn undrain(State(app): AppState, NodePath(node): NodePath, _: NoQuery) -> Answered {
    let error = match app.manager.undrain(node).await {
        Ok(undrained) => return rendered(&undrained),
        Err(error) => error,
    };
    let detail = error.to_string();
    Err(Box::new(match error {
        UndrainError::Move(error) => transfer_problem(&app, error),
        UndrainError::StaysDrained(StaysDrained::Leaving { .. }) => {
            Problem::new(Code::MembershipRefused, detail).with("rejection", "leaving")
        }
        UndrainError::StaysDrained(StaysDrained::Stopping { .. }) => {
            Problem::new(Code::ShuttingDown, detail)
        }
    }))
}

/// The member that a path names.
struct NodePath(NodeId);

impl FromRequestParts<Arc<App>> for NodePath {
    type Rejection = Box<Problem>;

    async fn from_request_parts(
        parts: &mut Parts,
        app: &Arc<App>,
    ) -> Result<Self, Self::Rejection> {
        let [node] = parameters(parts)?;
        let none = || {
            Box::new(unknown_node(
                app,
                "the id of a member must be a whole number",
            ))
        };
        number(node).map(Self).ok_or_else(none)
    }
}

/// The shard that a path names.
struct ShardPath(u32);

impl FromRequestParts<Arc<App>> for ShardPath {
    type Rejection = Box<Problem>;

    async fn from_request_parts(
        parts: &mut Parts,
        app: &Arc<App>,
    ) -> Result<Self, Self::Rejection> {
        let [shard] = parameters(parts)?;
        let shard = number(shard).and_then(|shard| u32::try_from(shard).ok());
        let none = || Box::new(unknown_shard(app, "a shard must be a whole number"));
        shard.map(Self).ok_or_else(none)
    }
}

fn number(segment: &str) -> Option<u64> {
    let text = decode(segment)?;
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    text.parse().ok().filter(|_| digits)
}

/// 404 `unknown-node`, with the list of members.
pub(crate) fn unknown_node(app: &App, cause: &str) -> Problem {
    let members = app.manager.member_ids();
    let detail = match members.as_slice() {
        [] => format!("{cause}; this node knows no members yet"),
        [one] => format!("{cause}; the only member is {one}"),
        [others @ .., last] => {
            let others: Vec<String> = others.iter().map(NodeId::to_string).collect();
            format!("{cause}; the members are {} and {last}", others.join(", "))
        }
    };
    Problem::new(Code::UnknownNode, detail).with("members", members)
}

/// 404 `unknown-shard`, with the number of shards.
fn unknown_shard(app: &App, cause: &str) -> Problem {
    let shards = app.router.shards();
    let detail = match shards {
        1 => format!("{cause}; the only shard is 0"),
        _ => format!("{cause}; the shards are 0 to {}", shards.saturating_sub(1)),
    };
    Problem::new(Code::UnknownShard, detail).with("shards", shards)
}

fn membership_problem(app: &App, error: ChangeError) -> Problem {
    let detail = error.to_string();
    match error {
        ChangeError::Failed(failure) => failure.into(),
        // The change may have been applied despite the failure.
        ChangeError::Unseen(_) => Problem::new(Code::OutcomeUnknown, detail),
        ChangeError::Alone => {
            Problem::new(Code::MembershipRefused, detail).with("rejection", "cluster-of-one")
        }
        ChangeError::Rejected { code, fields, .. } => match code.as_str() {
            "not-member" => unknown_node(app, &detail),
            "not-founded" => Problem::new(Code::NotReady, detail),
            _ => {
                let problem = Problem::new(Code::MembershipRefused, detail);
                let with =
                    |problem: Problem, (name, value): (String, _)| problem.with(&name, value);
                let problem = fields.into_iter().fold(problem, with);
                problem.with("rejection", code)
            }
        },
    }
}

fn transfer_problem(app: &App, error: MoveError) -> Problem {
    let code = match error {
        MoveError::NoShard { shard, .. } => {
            return unknown_shard(app, &format!("there is no shard {shard}"));
        }
        MoveError::NoMember { node } => {
            return unknown_node(app, &format!("there is no member {node}"));
        }
        MoveError::NoLeader { .. } => Code::NoLeader,
        MoveError::Unreachable { unasked, .. } => return unreachable(&error.to_string(), unasked),
        MoveError::Refused { .. } | MoveError::Elsewhere { .. } => Code::TransferRefused,
        MoveError::TooSlow { .. } => Code::TransferTimeout,
    };
    Problem::new(code, error.to_string())
}

/// A 504, with the outcome `not_applied` if the request was never sent.
fn unreachable(detail: &str, unasked: bool) -> Problem {
    let problem = Problem::new(Code::MemberUnreachable, detail.to_owned());
    if unasked {
        problem.not_applied()
    } else {
        problem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_was_not_asked_has_done_nothing() {
        for (unasked, outcome) in [(true, "not_applied"), (false, "unknown")] {
            let reply = unreachable("why", unasked).into_reply("/x", "t");
            assert_eq!(reply.status(), 504);
            let body = reply.body();
            let json: serde_json::Value = serde_json::from_slice(body).unwrap();
            assert_eq!(json["code"], "member-unreachable");
            assert_eq!(json["outcome"], outcome);
        }
    }
}
