//! What all parts of the outbox on one node share, and the way to the shards' leaders.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, Journal};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::publications::PublicationRegistry;
use phalanx_cluster::routing::Router;
use serde::de::DeserializeOwned;

use super::calls::{Change, Request, SERVICE};
use super::erasures::Erasures;
use super::error::{OutboxError, Refusal};
use super::model::REGISTRY_SHARD;
use super::sink::Sinks;

/// Time for a call to a leader, an election included.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub struct Context {
    pub router: Router,
    pub model: CommandModel,
    /// The local replicas, which only the leader of a shard reads.
    pub journal: Arc<dyn Journal>,
    pub feed: Arc<dyn Feed>,
    pub erasures: Erasures,
    /// The program's own.
    pub own_publications: PublicationRegistry,
    pub sinks: Sinks,
    /// What the path of a `dataschema` is appended to.
    pub base_url: String,
}

impl Context {
    /// With those of the active modules.
    pub(super) fn publications(&self) -> &PublicationRegistry {
        let deployed = self.model.revisions().current();
        deployed.map_or(&self.own_publications, |revision| &revision.publications)
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        request: &Request,
        within: Duration,
    ) -> Result<T, OutboxError> {
        call(&self.router, shard, request, within).await
    }

    /// Changes a definition. Returns whether this created it.
    pub(super) async fn change(&self, name: &str, change: Change) -> Result<bool, OutboxError> {
        let name = name.to_owned();
        let request = Request::Change { name, change };
        self.call(REGISTRY_SHARD, &request, CALL_TIMEOUT).await
    }
}

async fn call<T: DeserializeOwned>(
    router: &Router,
    shard: ShardId,
    request: &Request,
    within: Duration,
) -> Result<T, OutboxError> {
    let request = serde_json::to_vec(request).map_err(OutboxError::internal)?;
    let response = Box::pin(router.call_leader(shard, SERVICE, request.into(), within)).await?;
    let response: Result<T, Refusal> =
        serde_json::from_slice(&response).map_err(OutboxError::internal)?;
    Ok(response?)
}

/// The shard's leader calls this before it writes a purge record. After `Ok`, no later record of the outbox
/// quotes a message of an aggregate that is erased by now.
pub async fn prepare_purge(router: &Router, shard: ShardId) -> Result<(), Failure> {
    // An outbox that starts later does the same when it loads the shard.
    if !router.serves_leader_calls(SERVICE) {
        return Ok(());
    }
    let prepared = call::<()>(router, shard, &Request::PreparePurge, CALL_TIMEOUT).await;
    prepared.map_err(|error| match error {
        OutboxError::Failed(failure) => failure,
        OutboxError::Refused(refusal) => Failure::new(FailureKind::Internal, refusal.to_string()),
    })
}
