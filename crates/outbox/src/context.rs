//! State shared by a node's outbox, and calls to shard leaders.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, Journal};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::publications::PublicationRegistry;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Asking, Limit, ServiceCall as _, internal};
use serde::de::DeserializeOwned;

use super::calls::{Change, Reply, Request};
use super::erasures::Erasures;
use super::error::{OutboxError, Refusal};
use super::model::REGISTRY_SHARD;
use super::sink::Sinks;

/// The timeout for calls to a shard's leader. It is long enough to outlast an election.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub struct Context {
    pub router: Router,
    pub model: CommandModel,
    /// This node's replicas. The outbox reads only those of the shards that this node leads.
    pub journal: Arc<dyn Journal>,
    pub feed: Arc<dyn Feed>,
    pub erasures: Erasures,
    /// The compiled-in publications.
    pub own_publications: PublicationRegistry,
    pub sinks: Sinks,
    /// The base of `dataschema` URLs.
    pub base_url: String,
}

impl Context {
    /// Compiled-in publications plus the active modules'.
    pub(super) fn publications(&self) -> PublicationRegistry {
        let deployed = self.model.revisions().current();
        let deployed = deployed.as_ref().map(|revision| &revision.publications);
        deployed.unwrap_or(&self.own_publications).clone()
    }

    pub(super) fn call<T: DeserializeOwned>(
        &self,
        shard: ShardId,
        request: impl FnOnce(Reply<T>) -> Request,
        within: Duration,
    ) -> impl Future<Output = Result<T, OutboxError>> {
        flatten_refusal(self.router.ask(shard, request, within))
    }

    pub(super) fn call_all<T: DeserializeOwned>(
        &self,
        request: impl FnOnce(Reply<T>) -> Request,
        within: Duration,
    ) -> Vec<impl Future<Output = Result<T, OutboxError>>> {
        let calls = self.router.ask_all(request, Limit::Each(within));
        calls.into_iter().map(flatten_refusal).collect()
    }

    /// Changes a subscription's definition. Returns whether the subscription is new.
    pub(super) async fn change(&self, name: &str, change: Change) -> Result<bool, OutboxError> {
        let name = name.to_owned();
        let request = |reply| Request::Change {
            name,
            change,
            reply,
        };
        self.call(REGISTRY_SHARD, request, CALL_TIMEOUT).await
    }
}

async fn flatten_refusal<T>(call: Asking<Result<T, Refusal>>) -> Result<T, OutboxError> {
    Ok(call.await??)
}

/// The shard's leader calls this before writing a purge record. Once it succeeds, the outbox writes no more records
/// that quote messages of the aggregates erased so far.
pub async fn prepare_purge(router: &Router, shard: ShardId) -> Result<(), Failure> {
    // An outbox that is not running yet removes the erased data itself when it later loads the shard.
    if !router.serves_leader_calls(Request::SERVICE) {
        return Ok(());
    }
    let prepared = router.ask(shard, Request::PreparePurge, CALL_TIMEOUT);
    prepared.await?.map_err(internal)
}
