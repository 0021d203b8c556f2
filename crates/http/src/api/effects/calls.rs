//! `GET /v1/calls`: the calls to other services, with their circuit breakers.

use axum::extract::State;
use phalanx_answers::effects::ClusterCalls;
use phalanx_cluster::effects::calls::status;

use super::client;
use crate::api::Endpoint;
use crate::api::extract::{AppState, NoQuery};
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/calls", list)
            .access(Permission::OperateOnData, NodeRole::Any)
            .describe("listCalls", Tag::OPERATION, "List the calls to other systems and their circuit breakers")
            .details(
                "The counts are summed over all nodes that lead a shard. `breaker` is the worst state of the circuit \
                 breaker on any of those nodes. It also shows `open` while calls are delayed by a `Retry-After` from \
                 the external service. `complete` is false if the leader of a shard did not answer.",
            )
            .reply::<ClusterCalls>(200, "The calls, by name.")
            .problems(&[400]),
    ]
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    rendered(&status::of_cluster(client(&app)).await)
}
