//! `GET /v1/calls`: the calls to other services, with their circuit breakers.

use axum::extract::State;
use phalanx_cluster::effects::calls::status;
use serde_json::json;

use super::client;
use crate::api::Endpoint;
use crate::api::extract::{AppState, NoQuery};
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, array, integer, nullable_string, object, string};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let call = object(
        &["name", "has_handler", "breaker", "in_flight", "waiting"],
        json!({
            "name": string(),
            "has_handler": {"type": "boolean"},
            "breaker": {"type": "string", "enum": ["closed", "half-open", "open"]},
            "in_flight": integer(),
            "waiting": integer(),
            "last_error": nullable_string(),
        }),
    );
    let reply = json!({"calls": array(call), "complete": {"type": "boolean"}});
    vec![
        Endpoint::get("/v1/calls", list)
            .access(Permission::OperateOnData, NodeRole::Any)
            .describe("listCalls", Tag::OPERATION, "List the calls to other systems and their circuit breakers")
            .details(
                "The counts are summed over all nodes that lead a shard. `breaker` is the worst state of the circuit \
                 breaker on any of those nodes. It also shows `open` while calls are delayed by a `Retry-After` from \
                 the external service. `complete` is false if the leader of a shard did not answer.",
            )
            .reply_schema(200, "The calls, by name.", object(&["calls", "complete"], reply))
            .problems(&[400]),
    ]
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    rendered(&status::of_cluster(client(&app)).await)
}
