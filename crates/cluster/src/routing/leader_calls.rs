//! Runs background work on a shard's leader, and reaches that work from any node.
//!
//! Requests and responses are opaque here; [`calls`](super::calls) gives them types.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::RwLock;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::model::shutting_down;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};
use tokio::time::Instant;

use super::calls::{Replying, internal};
use super::forwarding::superseded;
use super::{Cluster, Router};
use crate::protocol::leader_calls::{self, LeaderCall};

const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// The pause before restarting a leader's background work. Without a quorum, a refused proposal ends the `Leadership`,
/// and a new one begins at once. Work that starts with a proposal would therefore spin without this pause.
const RESUME_PAUSE: Duration = Duration::from_millis(50);
/// How long a leader transfer waits for the services' `prepare_transfer` calls. The shard is served meanwhile.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers calls on a shard's leader.
pub trait LeaderService: Debug + Send + Sync + 'static {
    /// Answers one call. The future is dropped if the Raft term ends. Returning [`FailureKind::NoLeader`] makes the
    /// caller retry.
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_>;

    /// Answers a call that is addressed to this member, whether or not it leads the shard that the call is about.
    fn call_member(&self, _shard: ShardId, _request: Bytes) -> Replying<'_> {
        let failure = internal("this service only accepts calls to a shard's leader");
        Box::pin(std::future::ready(Err(failure)))
    }

    /// Stores any state that the next leader needs, before a leadership transfer. The future may be cancelled, and
    /// the transfer may still fail.
    fn prepare_transfer(self: Arc<Self>, _shard: ShardId) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// The services of a node, by name. They are weak because a service holds the router.
pub(super) type LeaderServices = RwLock<BTreeMap<&'static str, Weak<dyn LeaderService>>>;

impl Router {
    /// Runs `work` whenever this node leads the shard in the serving phase, and drops it when the term ends. Never
    /// returns.
    #[doc(hidden)]
    pub async fn while_leading<F: Future<Output = ()>>(
        &self,
        shard: ShardId,
        work: impl FnMut(Leadership) -> F,
    ) {
        self.run_in_terms(shard, false, work).await;
    }

    /// Like [`Self::while_leading`], but also on a standby and while the shard is sealed.
    #[doc(hidden)]
    pub async fn while_leading_in_any_phase<F: Future<Output = ()>>(
        &self,
        shard: ShardId,
        work: impl FnMut(Leadership) -> F,
    ) {
        self.run_in_terms(shard, true, work).await;
    }

    /// The term in which this node leads the shard now, in any phase.
    #[doc(hidden)]
    #[must_use]
    pub fn local_leadership(&self, shard: ShardId) -> Option<Leadership> {
        self.0.model.leadership(shard)
    }

    async fn run_in_terms<F: Future<Output = ()>>(
        &self,
        shard: ShardId,
        in_any_phase: bool,
        mut work: impl FnMut(Leadership) -> F,
    ) {
        // `work` may read events, so wait until the compiled event types have been checked against the stored ones.
        self.compiled_types().shapes().released().await;
        loop {
            let leadership = self.0.model.wait_for_leadership(shard).await;
            if !in_any_phase && !leadership.phase().is_serving() {
                leadership.ended().await;
                continue;
            }
            tokio::select! {
                biased;
                () = leadership.ended() => {}
                () = work(leadership.clone()) => leadership.ended().await,
            }
            tokio::time::sleep(RESUME_PAUSE).await;
        }
    }

    /// Routes the calls for `name` to `service`, for as long as the service is alive.
    #[doc(hidden)]
    pub fn serve_leader_calls(&self, name: &'static str, service: Weak<dyn LeaderService>) {
        self.0.leader_services.write().insert(name, service);
    }

    /// Whether this node has started the service `name`.
    #[doc(hidden)]
    pub fn serves_leader_calls(&self, name: &str) -> bool {
        self.0.leader_services.read().contains_key(name)
    }

    /// See [`LeaderService::prepare_transfer`].
    #[doc(hidden)]
    pub async fn prepare_transfer(&self, shard: ShardId) {
        let preparations: Vec<_> = {
            let services = self.0.leader_services.read();
            let services = services.values().filter_map(Weak::upgrade);
            services.map(|it| it.prepare_transfer(shard)).collect()
        };
        drop(tokio::time::timeout(PREPARE_TIMEOUT, join_all(preparations)).await);
    }

    /// Tries until a leader answers, or the time is up.
    pub(super) async fn call_leader(
        &self,
        call: LeaderCall,
        within: Duration,
        is_change: bool,
    ) -> Result<Bytes, Failure> {
        let (shard, was_sent) = (call.shard, AtomicBool::new(false));
        let deadline = Instant::now() + within;
        let leader_wait = self
            .0
            .cluster
            .as_ref()
            .map_or(within, |c| c.limits.leader_wait);
        let attempts = async {
            let mut leaderless_since = None;
            loop {
                let began = Instant::now();
                let failure = match self.attempt_call(&call, deadline, &was_sent).await {
                    Err(failure) if failure.kind == FailureKind::NoLeader => failure,
                    answer => return answer,
                };
                if let Some(cluster) = &self.0.cluster {
                    cluster.leaders.note_miss(shard);
                }
                // A long attempt means that the shard had a leader for a while, so restart the wait.
                if began.elapsed() > leader_wait {
                    leaderless_since = None;
                }
                if leaderless_since.get_or_insert_with(Instant::now).elapsed() >= leader_wait {
                    return Err(failure);
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        let mut ended = self.0.ended.subscribe();
        let answer = tokio::select! {
            biased;
            answer = Box::pin(attempts) => answer,
            _ = ended.wait_for(|ended| *ended) => Err(shutting_down()),
            () = tokio::time::sleep_until(deadline) => {
                Err(no_leader(format!("the leader of shard {shard} did not answer in time")))
            }
        };
        let may_be_applied = is_change && was_sent.load(Ordering::Relaxed);
        answer.map_err(|failure| match failure.kind {
            FailureKind::NoLeader | FailureKind::ShuttingDown if may_be_applied => {
                let detail = format!(
                    "the request was sent to the leader of shard {shard}, which has not answered"
                );
                Failure::new(FailureKind::OutcomeUnknown, detail)
            }
            _ => failure,
        })
    }

    pub(super) async fn call_member(
        &self,
        node: NodeId,
        call: LeaderCall,
        within: Duration,
    ) -> Result<Bytes, Failure> {
        let unanswered =
            || Failure::new(FailureKind::NotReady, format!("node {node} did not answer"));
        if node == self.node_id() {
            let answer = tokio::time::timeout(within, self.call_this_member(&call)).await;
            return answer.unwrap_or_else(|_| Err(unanswered()));
        }
        let cluster = self.0.cluster.as_ref().filter(|it| it.reaches(node));
        let peers = &cluster.ok_or_else(unanswered)?.peers;
        let message = leader_calls::member_call(&call).map_err(internal)?;
        let answer = peers.call(node, Lane::Bulk, CallKind::Query, message, within);
        leader_calls::read_answer(&answer.await.map_err(|_| unanswered())?)
    }

    /// Answers another member's call.
    pub(crate) async fn receive_leader_call(&self, message: &Bytes) -> Bytes {
        let answer = match leader_calls::read_call(message) {
            Ok(call) if leader_calls::is_member_call(message) => self.call_this_member(&call).await,
            Ok(call) => self.call_here(&call).await,
            Err(error) => Err(internal(error)),
        };
        let limit = self.0.cluster.as_ref().map(|c| c.limits.answer_bytes);
        let answer = answer.and_then(|bytes| match limit {
            // An oversized message would close the connection and fail its other calls.
            Some(limit) if bytes.len() > limit => Err(internal(
                "the response is larger than transport.max_message_bytes allows between nodes",
            )),
            _ => Ok(bytes),
        });
        leader_calls::answer(&answer)
    }

    /// Sets `was_sent` if a leader may have got the call.
    async fn attempt_call(
        &self,
        call: &LeaderCall,
        deadline: Instant,
        was_sent: &AtomicBool,
    ) -> Result<Bytes, Failure> {
        let leads = self.0.model.leadership(call.shard).is_some();
        match &self.0.cluster {
            Some(cluster) if !leads => cluster.call_elsewhere(call, deadline, was_sent).await,
            _ => {
                was_sent.fetch_or(leads, Ordering::Relaxed);
                self.call_here(call).await
            }
        }
    }

    async fn call_here(&self, call: &LeaderCall) -> Result<Bytes, Failure> {
        let not_led = || no_leader(format!("shard {} currently has no leader", call.shard));
        let leadership = self.0.model.leadership(call.shard).ok_or_else(not_led)?;
        let service = self.service(&call.service)?;
        tokio::select! {
            biased;
            answer = service.call(leadership.clone(), call.request.clone()) => answer,
            () = leadership.ended() => Err(not_led()),
        }
    }

    async fn call_this_member(&self, call: &LeaderCall) -> Result<Bytes, Failure> {
        let service = self.service(&call.service)?;
        service.call_member(call.shard, call.request.clone()).await
    }

    fn service(&self, name: &str) -> Result<Arc<dyn LeaderService>, Failure> {
        let service = self
            .0
            .leader_services
            .read()
            .get(name)
            .and_then(Weak::upgrade);
        service.ok_or_else(|| {
            let detail = format!("node {} does not run `{name}`", self.node_id());
            Failure::new(FailureKind::NotReady, detail)
        })
    }
}

impl Cluster {
    async fn call_elsewhere(
        &self,
        call: &LeaderCall,
        deadline: Instant,
        was_sent: &AtomicBool,
    ) -> Result<Bytes, Failure> {
        let shard = call.shard;
        let unreachable = || no_leader(format!("no leader of shard {shard} can be reached"));
        let mut news = self.leaders.watch(shard).ok_or_else(unreachable)?;
        let leader = news.borrow_and_update().led();
        let leader = leader.filter(|leader| self.reaches(leader.node));
        let leader = leader.ok_or_else(unreachable)?;
        let message = leader_calls::call(call).map_err(internal)?;
        let left = deadline.saturating_duration_since(Instant::now());
        was_sent.store(true, Ordering::Relaxed);
        // Use `Lane::Bulk`, so that long-running calls do not use up the capacity for forwarded commands.
        let sent = (self.peers).call(leader.node, Lane::Bulk, CallKind::Query, message, left);
        let answered = tokio::select! {
            biased;
            answered = sent => answered,
            () = superseded(leader.term, &mut news) => return Err(unreachable()),
        };
        match answered {
            Ok(bytes) => leader_calls::read_answer(&bytes),
            Err(error @ CallError::Busy { .. }) => {
                Err(Failure::new(FailureKind::Overloaded, error.to_string()))
            }
            Err(CallError::Refused(reason)) => Err(internal(reason)),
            Err(error) => Err(no_leader(error.to_string())),
        }
    }
}

fn no_leader(detail: String) -> Failure {
    Failure::new(FailureKind::NoLeader, detail)
}
