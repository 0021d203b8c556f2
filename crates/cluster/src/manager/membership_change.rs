//! Turns operator requests to add or remove a member into commands, and their results into
//! responses.
//!
//! It does not wait for replicas to move, which can take arbitrarily long; `GET /v1/cluster` shows
//! the progress.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::PeerState;
use phalanx_net::status::{MemberChange, MembershipStatus};
use serde_json::{Map, Value, json};
use tokio::time::Instant;

use super::bootstrap::Bootstrap;
use super::local_node::LocalNode;
use crate::membership::cache::MembershipSnapshot;
use crate::membership::members::{Members, MembersCommand, MembersRejection, MembersState};
use crate::routing::{Router, command_request};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a membership change waits for a new cluster to record its initial members: two membership polls.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a membership change failed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The membership aggregate rejected it.
    #[error("{detail}")]
    Rejected {
        /// The rejection's code; see `MembersRejection`.
        code: String,
        /// The human-readable reason.
        detail: String,
        /// The rejection's additional fields.
        fields: Map<String, Value>,
    },
    /// The request failed.
    #[error("{0}")]
    Failed(Failure),
    /// The change is recorded, but reading its progress failed.
    #[error("the membership change is recorded, but reading its progress failed: {0}; try again")]
    Unseen(Failure),
    /// The node was started as a cluster of one, and accepts no peers.
    #[error(
        "this node was started without [[cluster.peers]] and does not listen for members; add the new node to \
         [[cluster.peers]], restart this node, and try again"
    )]
    Alone,
}

/// Reads and changes the hidden aggregate that stores the cluster's members. It applies each membership that it
/// reads to the membership cache and to the transport's list of peers.
pub(super) struct MembersClient {
    node: Arc<LocalNode>,
    bootstrap: Arc<Bootstrap>,
    /// Held while an update is applied to the cache and the transport.
    update_lock: Mutex<()>,
    /// Wakes [`super::ClusterManager::sync_membership`] when the membership may have changed.
    pub(super) wake_sync: tokio::sync::Notify,
}

impl MembersClient {
    pub(super) fn new(node: &Arc<LocalNode>, bootstrap: &Arc<Bootstrap>) -> Self {
        Self {
            node: Arc::clone(node),
            bootstrap: Arc::clone(bootstrap),
            update_lock: Mutex::default(),
            wake_sync: tokio::sync::Notify::new(),
        }
    }

    /// See [`super::ClusterManager::add_node`].
    pub(super) async fn add_node(
        &self,
        router: &Router,
        id: NodeId,
        address: String,
    ) -> Result<MemberChange, ChangeError> {
        let is_member = self.node.membership.roster.standing(id) == Some(MembershipStatus::Member);
        if is_member && self.node.peers.is_emptied(id) && !self.node.peers.is_connected(id) {
            // Reject here: the membership aggregate would accept this as a repeated join.
            return Err(ChangeError::Rejected {
                code: "id-taken".to_owned(),
                detail: format!(
                    "node {id} is already a member, but its data directory was emptied or replaced: the entries \
                     it acknowledged are lost, so it cannot rejoin under this id. Give it a new node.id"
                ),
                fields: Map::from_iter([("id".to_owned(), json!(id))]),
            });
        }
        self.change(router, id, &MembersCommand::AddNode { id, address })
            .await
    }

    /// See [`super::ClusterManager::remove_node`].
    pub(super) async fn remove_node(
        &self,
        router: &Router,
        id: NodeId,
    ) -> Result<MemberChange, ChangeError> {
        if !router.has_peers() {
            // A cluster of one has no recorded membership.
            let me = self.node.membership.me;
            let (code, rejection) = if id == me {
                ("last-member", MembersRejection::LastMember { id })
            } else {
                ("not-member", MembersRejection::NotMember { id })
            };
            return Err(ChangeError::Rejected {
                code: code.to_owned(),
                detail: rejection.to_string(),
                fields: Map::from_iter([("id".to_owned(), json!(id))]),
            });
        }
        if id == self.node.membership.me && self.is_removed() {
            // Answer locally, because peers refuse connections from a removed node.
            return Ok(MemberChange {
                id,
                address: None,
                standing: MembershipStatus::Removed,
            });
        }
        self.change(router, id, &MembersCommand::RemoveNode { id })
            .await
    }

    async fn change(
        &self,
        router: &Router,
        id: NodeId,
        command: &MembersCommand,
    ) -> Result<MemberChange, ChangeError> {
        if !router.has_peers() {
            return Err(ChangeError::Alone);
        }
        let began = Instant::now();
        while let Err(error) = self.command(router, command).await {
            // Retry on `not-founded`: a new cluster is ready a moment before its initial members are recorded.
            let is_early =
                matches!(&error, ChangeError::Rejected { code, .. } if code == "not-founded");
            if !is_early || began.elapsed() >= BOOTSTRAP_TIMEOUT {
                return Err(error);
            }
            tokio::time::sleep(BOOTSTRAP_TIMEOUT / 20).await;
        }
        let members = self.refresh(router).await.map_err(ChangeError::Unseen)?;
        self.wake_sync.notify_one();
        let members = members.unwrap_or_default();
        let member = members.nodes.get(&id);
        Ok(MemberChange {
            id,
            address: member.map(|member| member.address.clone()),
            standing: members.standing(id).unwrap_or(MembershipStatus::Removed),
        })
    }

    pub(super) async fn command(
        &self,
        router: &Router,
        command: &MembersCommand,
    ) -> Result<(), ChangeError> {
        let broken = |reason: String| {
            let failure = Failure::new(FailureKind::Internal, reason);
            ChangeError::Failed(failure)
        };
        let stream = Members::stream()
            .ok_or_else(|| broken("invalid name of the membership stream".to_owned()))?;
        let request = command_request(command).map_err(ChangeError::Failed)?;
        let answer = Box::pin(router.submit(&stream, &request, COMMAND_TIMEOUT));
        let answer = with_timeout(answer, FailureKind::OutcomeUnknown).await;
        match answer.map_err(ChangeError::Failed)? {
            Answer::Accepted(_) => Ok(()),
            Answer::Rejected {
                code,
                detail,
                fields,
            } => Err(ChangeError::Rejected {
                code,
                detail,
                fields,
            }),
            other => Err(broken(format!("unexpected response type: {other:?}"))),
        }
    }

    /// Reads the current membership and applies it; `None` if it is not recorded yet.
    pub(super) async fn refresh(&self, router: &Router) -> Result<Option<MembersState>, Failure> {
        let broken = |reason: String| Failure::new(FailureKind::Internal, reason);
        let Some(stream) = Members::stream() else {
            return Ok(None);
        };
        let answer = async { router.read_fresh(&stream, COMMAND_TIMEOUT).await.0 };
        match with_timeout(answer, FailureKind::NoLeader).await? {
            Answer::State(view) => {
                let members: MembersState = serde_json::from_str(view.state.get())
                    .map_err(|error| broken(error.to_string()))?;
                let sequence = view.sequence_number;
                self.apply_membership(MembershipSnapshot {
                    sequence,
                    members: members.clone(),
                });
                Ok(Some(members))
            }
            Answer::NotFound => Ok(None),
            other => Err(broken(format!("unexpected response type: {other:?}"))),
        }
    }

    /// See [`super::ClusterManager::belongs`].
    pub(super) fn belongs(&self) -> Result<(), String> {
        let me = self.node.membership.me;
        let standing = self.node.membership.roster.standing(me);
        if self.is_removed() {
            return Err(format!("node {me} was removed from the cluster; stop it"));
        }
        if standing.is_none() {
            if self.node.peers.is_emptied(me) {
                // If peers refuse this node, report that. The advice below would not help, because a node with an
                // emptied data directory cannot rejoin under its id.
                self.check_not_refused()?;
            }
            let address = self.node.membership.roster.own_address();
            return Err(format!(
                "node {me} is waiting to be added to the cluster; run: phalanx cluster join --id {me} --address \
                 {address} --url <http address of a member>"
            ));
        }
        if let Some(reason) = self.bootstrap.blocked_reason.lock().clone() {
            return Err(reason);
        }
        self.check_not_refused()
    }

    /// See [`super::ClusterManager::is_removed`].
    pub(super) fn is_removed(&self) -> bool {
        let standing = self
            .node
            .membership
            .roster
            .standing(self.node.membership.me);
        self.node.peers.is_cast_out() || standing == Some(MembershipStatus::Removed)
    }

    /// Fails if no peer is connected and at least one has refused this node. This lets the readiness check report
    /// the refusal, rather than just a missing leader.
    fn check_not_refused(&self) -> Result<(), String> {
        let peers = self.node.peers.peers();
        let mut states = peers.into_iter().map(|peer| self.node.peers.state(peer));
        let refused = states.try_fold(None, |refused, state| match state {
            Some(PeerState::Connected) => Err(()),
            Some(PeerState::Refused(reason)) => Ok(Some(reason)),
            Some(PeerState::Unreachable { .. }) | None => Ok(refused),
        });
        match refused {
            Ok(Some(reason)) => Err(format!("no connection to any member: {reason}")),
            Ok(None) | Err(()) => Ok(()),
        }
    }

    /// Applies a membership that is newer than the cached one.
    pub(super) fn apply_membership(&self, heard: MembershipSnapshot) {
        // Apply one update at a time, so that an older membership cannot overwrite the peer list of a newer one.
        let _one = self.update_lock.lock();
        match self.node.membership.roster.hear(heard) {
            Ok(false) => {}
            Ok(true) => {
                let members = self.node.membership.roster.members();
                phalanx_base::info!(?members, "updated the members of the cluster");
                let left_out = self.node.membership.roster.left_out();
                if !left_out.is_empty() {
                    phalanx_base::error!(
                        ?left_out,
                        "the cluster was bootstrapped without some nodes in this node's [[cluster.peers]], \
                         because the initial members' configurations differed. Join each of those nodes with a \
                         new node.id and an empty data directory"
                    );
                }
                let removed = self
                    .node
                    .membership
                    .roster
                    .standing(self.node.membership.me);
                if removed == Some(MembershipStatus::Removed)
                    && let Err(reason) = self.belongs()
                {
                    phalanx_base::error!("{reason}");
                    // Leave the connections open. The peers close them once they have answered the requests in
                    // flight.
                    return;
                }
                self.node
                    .peers
                    .follow(&self.node.membership.roster.contacts());
            }
            Err(error) => {
                phalanx_base::error!(%error, "failed to persist the members of the cluster")
            }
        }
    }
}

/// Awaits `answer`, and fails with `kind` on a timeout. This is needed because the router enforces no timeout when
/// this node is the leader.
async fn with_timeout(
    answer: impl Future<Output = Result<Answer, Failure>>,
    kind: FailureKind,
) -> Result<Answer, Failure> {
    // Wait slightly longer than the router does, so that its own timeout fires first.
    let max_wait = COMMAND_TIMEOUT + COMMAND_TIMEOUT / 10;
    let answered = tokio::time::timeout(max_wait, answer).await;
    answered.map_err(|_| {
        let seconds = max_wait.as_secs();
        let detail =
            format!("the leader of the membership shard did not answer within {seconds} s");
        Failure::new(kind, detail)
    })?
}
