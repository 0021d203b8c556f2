//! Calls between a cluster's members during a switch to a standby cluster.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use phalanx_actors::format::phase::Phase;
use phalanx_actors::names::ShardId;
use phalanx_answers::standby::{PromoteRequest, StandbyState, SwitchFinding};
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Json, Reply, ServiceCall};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::error::Refusal;

/// How long a background task waits for a shard to change its phase.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_SHARDS: usize = 32;
const PUSH_TIMEOUT: Duration = Duration::from_millis(500);
const MAY_SERVE_PROTOCOL: u32 = 12;

/// A call to the leader of shard 0.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    Summary {
        /// Whether the leader must confirm that it still leads before it answers.
        is_fresh: bool,
        #[serde(skip)]
        reply: Reply<Summary, Json>,
    },
    Promote {
        request: PromoteRequest,
        within: Duration,
        #[serde(skip)]
        reply: Reply<Option<Refusal>, Json>,
    },
}

impl ServiceCall for Call {
    const SERVICE: &str = "switch";
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum MemberCall {
    RefreshRole(#[serde(skip)] Reply<(), Json>),
    Blockers(#[serde(skip)] Reply<Vec<String>, Json>),
    PauseReads(#[serde(skip)] Reply<(), Json>),
    /// Whether the member knows of a standby, and may serve all the same. Needs protocol 12.
    MayServe(#[serde(skip)] Reply<bool, Json>),
}

impl ServiceCall for MemberCall {
    const SERVICE: &str = Call::SERVICE;
    type Codec = Json;
}

/// The phase of shard 0, and the progress of a standby.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) phase: Phase,
    pub(super) cause: Option<String>,
    pub(super) has_caught_up: bool,
    pub(super) current_as_of_us: Option<i64>,
    pub(super) complete_until: Option<Timestamp>,
    /// How far each source shard has been copied. Empty until the leader has loaded that progress from the logs.
    pub(super) positions: Vec<u64>,
    #[serde(default)]
    pub(super) findings: Vec<SwitchFinding>,
}

impl Summary {
    pub(super) fn state(&self) -> StandbyState {
        if self.phase.promotion().is_some() {
            StandbyState::Promoted
        } else if self.cause.is_some() {
            StandbyState::Failing
        } else if !self.phase.is_standby() {
            StandbyState::Off
        } else if self.has_caught_up {
            StandbyState::Following
        } else {
            StandbyState::Copying
        }
    }

    /// Why the standby is not in the state `Following`: it is failing, or its initial copy is still running.
    pub(super) fn blocker(&self) -> Option<String> {
        let copying = (!self.has_caught_up).then(|| FIRST_COPY.to_owned());
        self.cause.clone().or(copying)
    }
}

pub(super) const FIRST_COPY: &str = "the initial copy of the backup is still running";

pub(super) fn source_of(phase: &Phase) -> Option<u64> {
    match phase {
        Phase::Standby(origin) => Some(origin.source),
        _ => None,
    }
}

/// Makes reachable members refresh their cached `ClusterRole` now. Otherwise they do so within a
/// second.
pub(super) async fn push_role(router: &Router) {
    tell_members(router, MemberCall::RefreshRole).await;
}

/// Calls all reachable members, and ignores failures.
pub(super) async fn tell_members(router: &Router, call: fn(Reply<(), Json>) -> MemberCall) {
    let mut calls = Vec::new();
    for node in router.reached_peers().into_iter().chain([router.node_id()]) {
        calls.push(router.ask_member(node, 0, call, PUSH_TIMEOUT));
    }
    join_all(calls).await;
}

/// Whether any other member answers [`MemberCall::MayServe`] with yes.
pub(super) async fn may_a_peer_serve(router: &Router) -> bool {
    let mut peers = router.reached_peers();
    peers.retain(|peer| router.peer_protocol(*peer) >= Some(MAY_SERVE_PROTOCOL));
    let ask = |peer| router.ask_member(peer, 0, MemberCall::MayServe, PUSH_TIMEOUT);
    let answers = join_all(peers.into_iter().map(ask)).await;
    answers.into_iter().flatten().any(|may_serve| may_serve)
}

/// Runs `work` for a bounded number of shards at once, and returns all results in order.
pub(super) fn for_shards<'a, T: Send + 'a, F: Future<Output = T> + Send + 'a>(
    shards: Range<ShardId>,
    work: impl FnMut(ShardId) -> F + Send + 'a,
) -> BoxFuture<'a, Vec<T>> {
    let results = stream::iter(shards).map(work).buffered(CONCURRENT_SHARDS);
    Box::pin(results.collect::<Vec<T>>())
}

pub(super) fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_to_a_member_keep_their_bytes() {
        let json = r#"["RefreshRole","Blockers","PauseReads","MayServe"]"#;
        let calls: Vec<MemberCall> = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&calls).unwrap(), json);
    }
}
