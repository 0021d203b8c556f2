//! One shard's Raft group on this node: notifies the shard's actor of leadership changes and
//! commits its batches.
//!
//! A shard serves requests only while this node leads it, and only after an entry of the current term has been applied.
//! At that point, all earlier entries are committed too.

mod candidacy;
mod early_election;
pub mod handle;
pub mod heartbeat;
mod membership_change;
pub mod service;
mod status;
mod vote_floor;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::raft::AppendError;
use openraft::{BasicNode, Config, Raft, ReadPolicy, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Batch, BoxFuture, ProposedCallback, Replicator};
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::ReadMode;
use phalanx_base::util::failpoints::crash_point;
use phalanx_journal::Journal;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::{NodeId, metrics};
use tokio::sync::watch;
use tokio::time::Instant;

use self::candidacy::Candidacy;
use self::service::RaftCallError;
use self::status::Role;
use self::vote_floor::VoteFloor;
use super::election::lease::{LeaderLease, LeaseGrant, LeaseTime};
use super::election::vote_guard::VoteGuard;
use super::network::follower_batching::FollowerBatching;
use super::network::{Network, wire};
use super::storage::fence;
use super::storage::log_store::ShardLog;
use super::storage::responder::ProposalResponder;
use super::storage::state_machine::ShardIndex;
use super::storage::types::{CommandBatch, Committed, TypeConfig};

/// The timeout for a follower's response to an append, as a multiple of the lease duration. It is long because
/// resending would not help a follower with a stalled disk, and the keepalive already detects dead connections.
const APPEND_TIMEOUT_FACTOR: u32 = 5;
/// How long a follower with a full disk waits before it refuses an append, to slow the leader's retries.
const FULL_DISK_BACKOFF: Duration = Duration::from_millis(500);

type ShardRaft = Raft<TypeConfig, ShardIndex>;

/// How a group is run.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// This node.
    pub node_id: NodeId,
    /// The initial voters, used if the group has no log yet.
    pub voters: BTreeSet<NodeId>,
    /// The preferred leader.
    pub preferred: NodeId,
    /// Names the cluster in openraft's logs.
    pub cluster_name: String,
    /// The minimum election timeout.
    pub election_timeout_min_ms: u64,
    /// The maximum election timeout, and the lease duration.
    pub election_timeout_max_ms: u64,
    /// How a leader confirms that it is still the leader before it serves a read.
    pub reads: ReadMode,
    /// Decides which follower's appends are batched; shared by a node's groups.
    pub pace: Arc<FollowerBatching>,
    /// Becomes `true` when this node may bootstrap the group, if its log is empty. `Some` only on the cluster's initial
    /// members that hold a replica of the shard; they must all agree on the voters. Other nodes wait for a leader's
    /// entries.
    pub bootstrap: Option<watch::Receiver<bool>>,
}

/// Why a group could not be started.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// A storage error.
    #[error("shard {shard}: {source}")]
    Storage {
        /// The shard.
        shard: ShardId,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// A Raft error.
    #[error("shard {shard}: {reason}")]
    Raft {
        /// The shard.
        shard: ShardId,
        /// The cause.
        reason: String,
    },
}

/// This node's member of one shard's Raft group.
pub struct Group {
    shard: ShardId,
    options: GroupOptions,
    raft: ShardRaft,
    journal: Journal,
    peers: Arc<dyn Peers>,
    leader_lease: Arc<LeaderLease>,
    /// See [`Network::has_stopped`].
    has_stopped: watch::Sender<bool>,
    /// The latest time at which a lease that this node granted before its restart can expire; see [`Group::vote`].
    promised_until: Instant,
    candidacy: Candidacy,
    /// Restricts votes and accepted leaders if the data directory was copied.
    vote_floor: VoteFloor,
    vote_guard: Arc<VoteGuard>,
    /// Whether a task is already scheduled to start early pre-votes, because the connection to the leader was lost.
    awaits_turn: AtomicBool,
    /// Held while the voters are being changed.
    reshaping: tokio::sync::Mutex<()>,
    /// The highest committed entry count reported by a leader.
    leader_commit: AtomicU64,
    /// The first value of `leader_commit` received since the group started. It includes every entry that was
    /// committed while this node was down.
    first_leader_commit: OnceLock<u64>,
    /// Whether a leader has sent an append since the last call to [`Group::take_news`]. Stale leaders do not count.
    has_news: AtomicBool,
    /// The term and approximate time of this node's election as leader. It stands in for the time of the last quorum
    /// acknowledgement until the first one arrives.
    elected: Mutex<(u64, Instant)>,
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("shard", &self.shard)
            .finish_non_exhaustive()
    }
}

impl Group {
    /// Starts the group from what the journal holds.
    ///
    /// # Errors
    /// See [`GroupError`].
    pub async fn start(
        shard: ShardId,
        journal: Journal,
        peers: Arc<dyn Peers>,
        options: GroupOptions,
    ) -> Result<Arc<Self>, GroupError> {
        Self::open_boxed(shard, journal, peers, options).await
    }

    /// Boxed so that openraft's code is compiled in this speed-optimised crate, not in the crate that polls the future.
    #[inline(never)]
    fn open_boxed(
        shard: ShardId,
        journal: Journal,
        peers: Arc<dyn Peers>,
        options: GroupOptions,
    ) -> BoxFuture<'static, Result<Arc<Self>, GroupError>> {
        Box::pin(Self::open(shard, journal, peers, options))
    }

    async fn open(
        shard: ShardId,
        journal: Journal,
        peers: Arc<dyn Peers>,
        options: GroupOptions,
    ) -> Result<Arc<Self>, GroupError> {
        let failed = |reason: String| GroupError::Raft { shard, reason };
        let config = config(shard, &options)
            .validate()
            .map_err(|error| failed(error.to_string()))?;
        let note = journal
            .read(move |journal| journal.read_note(shard))
            .await
            .map_err(|error| failed(error.to_string()))?;
        let behind = note.map(|note| fence::open_note(&note)).transpose();
        let candidacy = Candidacy::new(behind.map_err(|error| failed(error.to_string()))?);
        let log = ShardLog::new(journal.clone(), shard);
        let vote_guard = Arc::clone(&log.vote_guard);
        let index = ShardIndex::open(journal.clone(), shard)
            .map_err(|source| GroupError::Storage { shard, source })?;
        let lease = Duration::from_millis(options.election_timeout_max_ms);
        let leader_lease = Arc::<LeaderLease>::default();
        let batching = Arc::clone(&options.pace);
        let response_timeout = lease * APPEND_TIMEOUT_FACTOR;
        let network = Network::new(
            shard,
            &log,
            Arc::clone(&peers),
            Arc::clone(&leader_lease),
            batching,
            response_timeout,
        );
        let has_stopped = network.has_stopped.clone();
        let raft = ShardRaft::new(options.node_id, Arc::new(config), network, log, index)
            .await
            .map_err(|error| failed(error.to_string()))?;
        let initialized = raft
            .is_initialized()
            .await
            .map_err(|error| failed(error.to_string()))?;
        let is_copy = journal.is_copy();
        candidacy.set_restored(&raft, is_copy);
        let now = Instant::now();
        let group = Arc::new(Self {
            shard,
            options,
            raft,
            journal,
            peers,
            leader_lease,
            has_stopped,
            promised_until: if initialized { now + lease } else { now },
            candidacy,
            vote_floor: VoteFloor::new(is_copy),
            vote_guard,
            awaits_turn: AtomicBool::new(false),
            reshaping: tokio::sync::Mutex::default(),
            leader_commit: AtomicU64::new(0),
            first_leader_commit: OnceLock::new(),
            has_news: AtomicBool::new(false),
            elected: Mutex::new((0, now)),
        });
        group.begin(initialized, lease).await?;
        Ok(group)
    }

    /// The shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Bootstraps the group if needed, and enables elections.
    async fn begin(self: &Arc<Self>, initialized: bool, lease: Duration) -> Result<(), GroupError> {
        if !initialized {
            if let Some(consent) = self.options.bootstrap.clone() {
                let first = self.options.preferred == self.options.node_id;
                if first && *consent.borrow() {
                    self.initialize().await?;
                } else {
                    let grace = if first { Duration::ZERO } else { lease * 2 };
                    Tasks::current().spawn(
                        "raft-bootstrap",
                        Arc::clone(self).initialize_later(consent, grace),
                    );
                }
            }
            self.candidacy.expire_lease_promises(&self.raft);
            return Ok(());
        }
        let membership = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            *now.membership_config.log_id()
        };
        self.candidacy.observe_membership(&self.raft, membership);
        let me = self.options.node_id;
        let voters: BTreeSet<NodeId> = self.raft.voter_ids().collect();
        if voters == BTreeSet::from([me]) && !self.candidacy.is_obsolete(membership) {
            // The only voter has granted no lease, so it need not wait for one.
            self.candidacy.expire_lease_promises(&self.raft);
            return Ok(());
        }
        let this = Arc::clone(self);
        Tasks::current().spawn("raft-lease-wait", async move {
            tokio::time::sleep_until(this.promised_until).await;
            this.candidacy.expire_lease_promises(&this.raft);
        });
        Ok(())
    }

    /// Bootstraps the group. It is safe for every voter to do so, because all use the same voter set. Does nothing if
    /// this node already has a log or a vote.
    async fn initialize(&self) -> Result<(), GroupError> {
        // The first membership must be byte-identical on all voters, so it holds no addresses: members may know
        // each other under different ones.
        let members: BTreeMap<NodeId, BasicNode> = self
            .options
            .voters
            .iter()
            .map(|id| (*id, BasicNode::default()))
            .collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(GroupError::Raft {
                shard: self.shard,
                reason: error.to_string(),
            }),
        }
    }

    /// Bootstraps the group once the other initial members agree. It waits for `grace` to let the preferred leader go
    /// first, so that leaders are spread across the nodes from the start.
    async fn initialize_later(
        self: Arc<Self>,
        mut consent: watch::Receiver<bool>,
        grace: Duration,
    ) {
        if consent.wait_for(|given| *given).await.is_err() {
            // This node no longer bootstraps the shard, or has stopped.
            return;
        }
        tokio::time::sleep(grace).await;
        let founded = self.initialize().await;
        let has_stopped = self.raft.metrics().borrow_watched().state == ServerState::Shutdown;
        if let (Err(error), false) = (founded, has_stopped) {
            phalanx_base::error!(shard = self.shard, %error, "failed to bootstrap the group");
        }
    }

    /// Notifies the shard's actor whenever this node gains or loses leadership, until the group is shut down.
    pub async fn watch(self: Arc<Self>, shard: ShardHandle) {
        // Exports the counter before any election is won.
        metrics::elections_won().increment(0);
        let mut served = None;
        loop {
            let role = Role::of(&self.raft.server_metrics().borrow_watched());
            let term = role.vote.leader_id.term;
            if role.state != ServerState::Leader {
                served = None;
                shard.step_down();
            } else if served != Some(term) && self.serve(&shard, term).await {
                served = Some(term);
            }
            tokio::select! {
                runs = self.wait_for_other_role(role) => {
                    if !runs {
                        shard.step_down();
                        return;
                    }
                }
                () = shard.abandoned() => self.resume(&shard).await,
            }
        }
    }

    /// Starts serving once the log is applied through an entry of `term`. Returns `false` if this node cannot serve.
    async fn serve(&self, shard: &ShardHandle, term: u64) -> bool {
        let Some(last_position) = self.wait_until_applied(shard, term).await else {
            return false;
        };
        phalanx_base::info!(
            shard = self.shard,
            term,
            last_position,
            "this node now leads the shard"
        );
        metrics::elections_won().increment(1);
        shard.lead(term, last_position);
        true
    }

    /// Resumes serving in the same Raft term after the shard has stopped serving on its own (its `ShardTerm` closed).
    /// Waiting for a new term would not work, because openraft starts no election while this node leads.
    ///
    /// This is safe because every earlier proposal is in the log by now or was refused. So once the whole log is
    /// applied, no earlier proposal can still take effect.
    async fn resume(&self, shard: &ShardHandle) {
        let term = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            if now.state != ServerState::Leader {
                // `watch` handles the leadership change.
                return;
            }
            now.vote.leader_id.term
        };
        if let Some(last_position) = self.wait_until_applied(shard, term).await {
            shard.lead_again(term, last_position);
        }
    }

    /// Waits until the current log is fully applied, and returns its last position. `None` if this node no longer leads
    /// in `term`, or cannot serve.
    async fn wait_until_applied(&self, shard: &ShardHandle, term: u64) -> Option<u64> {
        // This call queues after all pending proposals, so `log_end` includes them. It also includes the first entry of
        // this term, which openraft appends before its metrics show this node as leader.
        let log_end = self
            .raft
            .with_raft_state(|state| state.log_ids.last().copied())
            .await;
        let log_end = match log_end {
            Ok(log_end) => log_end?,
            Err(error) => {
                phalanx_base::error!(shard = self.shard, %error, "the raft group stopped");
                return None;
            }
        };
        if **log_end.committed_leader_id() != term {
            // `watch` handles the leadership change.
            return None;
        }
        let applied = self
            .raft
            .wait(None)
            .metrics(
                |m| {
                    m.current_term != term
                        || m.state != ServerState::Leader
                        || m.last_applied >= Some(log_end)
                },
                "the log is fully applied",
            )
            .await;
        match applied {
            Ok(m) if m.current_term == term && m.state == ServerState::Leader => {
                match self.journal.last_position(self.shard) {
                    Ok(last_position) => Some(last_position),
                    Err(error) => {
                        shard.refuse(error.to_string());
                        None
                    }
                }
            }
            Ok(_) => None,
            Err(error) => {
                phalanx_base::error!(shard = self.shard, term, %error, "the raft group stopped");
                None
            }
        }
    }

    /// Handles a leader's entries or heartbeat. The request reaches openraft when this future is first polled.
    pub(crate) async fn append(&self, request: Bytes) -> Result<Bytes, RaftCallError> {
        let request = wire::append_from_bytes(request)?;
        let protocol = self.peers.protocol(request.vote.leader_id.voted_for);
        if let Some(vote) = self.vote_floor.newer_than(&request.vote)? {
            let answer = Err(AppendError::HigherVote(vote));
            return Ok(wire::append_answer_to_bytes(&answer, protocol)?);
        }
        if !request.entries.is_empty() && self.journal.must_spare(self.shard) {
            // Delay the refusal, or the leader would resend the entries at once.
            tokio::time::sleep(FULL_DISK_BACKOFF).await;
            return Err(RaftCallError::DiskFull);
        }
        // Trust the leader's commit index only if it refers to an entry of the leader's own term. Before such an entry
        // is committed, a new leader's commit index may be out of date.
        let term = request.vote.leader_id.term;
        let known = request.leader_commit;
        if let Some(last) = known.filter(|last| **last.committed_leader_id() == term) {
            let committed = last.index() + 1;
            self.leader_commit.fetch_max(committed, Ordering::Relaxed);
            self.first_leader_commit.get_or_init(|| committed);
        }
        let answer = self
            .raft
            .append_entries(request)
            .await
            .map_err(RaftCallError::raft)?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.has_news.store(true, Ordering::Relaxed);
        }
        Ok(wire::append_answer_to_bytes(&answer, protocol)?)
    }

    /// Whether a quorum acknowledges a request that this node sends from now on, as the leader in `term`.
    async fn passes_read_index(&self, term: u64) -> bool {
        match self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await {
            Ok(linearizer) => **linearizer.read_log_id().committed_leader_id() == term,
            Err(error) => {
                phalanx_base::debug!(shard = self.shard, %error, "failed to confirm leadership for reads");
                false
            }
        }
    }

    /// Whether this node is a quorum, together with the voters whose grant in `term` `holds`.
    fn has_quorum(&self, term: u64, holds: impl Fn(&LeaseGrant) -> bool) -> bool {
        let metrics = self.raft.server_metrics();
        let voters = metrics.borrow_watched();
        let voters = voters.membership_config.membership().get_joint_config();
        self.leader_lease
            .hold(term, self.options.node_id, voters, holds)
    }

    /// Stops the group.
    pub async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            phalanx_base::warn!(shard = self.shard, %error, "the raft group did not stop cleanly");
        }
        self.has_stopped.send_replace(true);
    }
}

impl Replicator for Group {
    fn propose(&self, term: u64, batch: Batch, done: ProposedCallback) -> BoxFuture<'_, ()> {
        let (batch, append_signal) = CommandBatch::proposed(batch.records);
        let responder = ProposalResponder::new(done, Arc::clone(&append_signal));
        let request = self
            .raft
            .write(batch)
            .with_leader(Committed::from(term))
            .responder(responder);
        Box::pin(async move {
            crash_point!("replication::before_propose");
            if let Err(error) = request.await {
                // The responder is dropped and reports an unknown outcome.
                phalanx_base::error!(shard = self.shard, %error, "the raft group stopped");
                return;
            }
            append_signal.wait().await;
        })
    }

    fn confirm_leadership(&self, term: u64) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            match self.options.reads {
                // A vote request revokes the lease even if it is denied, and then the term goes on.
                ReadMode::Lease if !self.leader_lease.is_revoked(term) => self.holds_lease(term),
                ReadMode::Lease | ReadMode::ReadIndex => self.passes_read_index(term).await,
            }
        })
    }

    fn holds_lease(&self, term: u64) -> bool {
        let leads = || {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            now.state == ServerState::Leader && now.vote.leader_id.term == term
        };
        let has_quorum = || match self.options.reads {
            ReadMode::Lease => {
                let now = LeaseTime::now(&self.journal);
                let own = Duration::from_millis(self.options.election_timeout_max_ms);
                // Use the shorter lease: nodes' settings may differ during a configuration change.
                self.has_quorum(term, |grant| now.since(grant.sent) <= grant.lease.min(own))
            }
            // No earlier grant counts, so only a single voter is a quorum.
            ReadMode::ReadIndex => self.has_quorum(term, |_| false),
        };
        // Check revocation last, to catch one that happens during the other checks.
        leads() && has_quorum() && !self.leader_lease.is_revoked(term)
    }
}

fn text(error: impl fmt::Display) -> String {
    error.to_string()
}

fn config(shard: ShardId, options: &GroupOptions) -> Config {
    Config {
        cluster_name: format!("{}/{shard}", options.cluster_name),
        // Heartbeats are sent by `heartbeat::send_heartbeats`, so `heartbeat_interval` only sets their timeout.
        enable_heartbeat: false,
        heartbeat_interval: options.election_timeout_min_ms.saturating_sub(1).max(1),
        election_timeout_min: options.election_timeout_min_ms,
        election_timeout_max: options.election_timeout_max_ms,
        // The Raft log is the event log, so it is never compacted.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A former leader would otherwise campaign at its start, whatever `Candidacy` says.
        enable_leader_restore: Some(false),
        // Keeps a partitioned node from disrupting the leader.
        enable_pre_vote: Some(true),
        // Elections stay off until any lease granted before the restart has expired; see `Group::begin`.
        enable_elect: false,
        // Let the leader accept that a follower's log has shrunk. Otherwise a follower that has lost entries would
        // count as up to date, and never get them again from this leader.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
}

#[cfg(test)]
mod tests;
