//! Turns a surviving node's data directory into a single-node cluster, after the quorum is permanently lost.
//!
//! Each shard takes the longest log among the surviving directories. All other members are removed. A new timeline
//! starts, so that positions which only the lost nodes acknowledged are never reused.
//!
//! Invariants: planning changes no replica, and other survivors' directories are only read. The former members
//! are locked out before any log is rewritten. An interrupted recovery can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::layout::Layout;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::SystemClock;
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::timeline::{self, STANDBY_GAP, Timeline, TimelineName};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_journal::{Journal, JournalOptions, OpenError, Storage};
use phalanx_net::NodeId;
use phalanx_net::status::MembershipStatus;
use phalanx_replication::storage::recovery::{self, LogError, ReplicaSummary};

use super::builder::journal_options;
use super::care::ballast;
use super::{members, read_side};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A progress callback. It gets a description of the current step, and the fraction of that step that is done.
pub(crate) type Progress<'a> = &'a mut dyn FnMut(&str, f64);

/// Why a recovery was refused or failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    #[error("{} is not a node's data directory; check node.data_dir", .0.display())]
    NoDataDir(PathBuf),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("the data directory {} belongs to another cluster, or has a different shard count or timeline",
        .0.display())]
    Foreign(PathBuf),
    #[error(
        "node {0} cannot hold replicas: it lacks the role `command`, or was told to leave the cluster. Run the \
         recovery on another surviving node, and pass this data directory with --from"
    )]
    CannotHoldReplicas(NodeId),
    #[error(
        "no readable replica of shards {0:?}. Pass the data directories of other survivors with --from, or \
         restore a backup"
    )]
    Missing(Vec<ShardId>),
    #[error(
        "node {node} accepts connections at {address}. If it is healthy, the cluster may still have a quorum and \
         need no recovery; otherwise stop it first"
    )]
    Alive { node: NodeId, address: String },
    #[error(
        "shard {0} is sealed, so a standby may have taken over. Use the standby (phalanx standby promote \
         --source-lost), or restore a backup if the standby is gone"
    )]
    Sealed(ShardId),
    #[error(
        "the replica of shard {0} belongs to a standby cluster, so it cannot be used for recovery. To rebuild the \
         standby, run `phalanx standby forget NAME` on its source cluster, and \
         start the standby again with empty data directories. If the standby was already promoted, pass the data \
         directory of another surviving node with \
         --from, or restore a backup"
    )]
    Standby(ShardId),
    #[error("shard {shard}: {source}")]
    Log { shard: ShardId, source: LogError },
    #[error("failed to use {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

/// The replica that a shard continues from.
#[derive(Debug)]
pub(crate) struct Choice {
    /// The node whose data directory holds the replica.
    pub(crate) node: NodeId,
    pub(crate) replica: ReplicaSummary,
    /// No survivor was a voter of this shard, so the log may be far behind.
    pub(crate) is_stale: bool,
    /// The replica opens, but a full read failed.
    pub(crate) is_damaged: bool,
    /// Index into `Recovery::others`; `None` for the local replica.
    source: Option<usize>,
}

/// A planned recovery. It keeps the data directories of this node and of the other survivors locked.
#[derive(Debug)]
pub(crate) struct Recovery {
    pub(crate) node: NodeId,
    /// The chosen replica of each shard.
    pub(crate) choices: Vec<Choice>,
    /// The members to remove permanently.
    pub(crate) lost: BTreeSet<NodeId>,
    data_dir: PathBuf,
    journal: Journal,
    others: Vec<(NodeId, Journal)>,
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> RecoveryError {
    let path = path.to_owned();
    |source| RecoveryError::Io { path, source }
}

impl Recovery {
    /// Opens the node's directory and those of other survivors, and chooses each shard's replica.
    pub(crate) fn plan(
        settings: &Settings,
        from: &[PathBuf],
        progress: Progress<'_>,
    ) -> Result<Self, RecoveryError> {
        let (node, data_dir) = (settings.node.id, &settings.node.data_dir);
        if !phalanx_journal::is_data_dir(data_dir) {
            return Err(RecoveryError::NoDataDir(data_dir.clone()));
        }
        let cached = MembershipCache::cached_in(data_dir).unwrap_or_default();
        let has_left = matches!(
            cached.standing(node),
            Some(MembershipStatus::Leaving | MembershipStatus::Removed)
        );
        if has_left || !settings.node.has(Role::Command) {
            return Err(RecoveryError::CannotHoldReplicas(node));
        }
        ballast::release_if_needed(data_dir);
        let options = JournalOptions {
            // Do not replace a damaged database with an empty one, because no peer is left to refill it
            // from.
            is_replicated: false,
            ..journal_options(settings)
        };
        let journal = Journal::open(&options, Storage::RocksDb, Arc::new(SystemClock::default()))?;
        let layout = journal.layout().clone();
        let others = from.iter().map(|dir| open_survivor(settings, &layout, dir));
        let mut plan = Self {
            node,
            choices: Vec::new(),
            lost: cached.nodes.keys().copied().collect(),
            data_dir: data_dir.clone(),
            journal,
            others: others.collect::<Result<_, _>>()?,
        };
        plan.choose_all(settings.cluster.shards, progress)?;
        plan.require_serving()?;
        let announced = cached
            .nodes
            .into_iter()
            .map(|(id, member)| (id, member.address));
        let mut addresses: BTreeMap<NodeId, String> = announced.collect();
        addresses.extend(members::addresses(settings));
        addresses.retain(|id, address| plan.lost.contains(id) && accepts_connections(address));
        match addresses.pop_first() {
            Some((node, address)) => Err(RecoveryError::Alive { node, address }),
            None => Ok(plan),
        }
    }

    /// Fails if a chosen replica is sealed or belongs to a standby, because seals and standby registrations refer to
    /// the timeline that the recovery ends. The replica of a promoted standby is accepted: it holds all the data
    /// that was copied before the promotion, so the timelines that the standby succeeded stay valid.
    fn require_serving(&self) -> Result<(), RecoveryError> {
        let may_be_standby = self.timeline()? >= Some(STANDBY_GAP);
        for (shard, Choice { replica, .. }) in (0..).zip(&self.choices) {
            if replica.phase.is_standby() || (may_be_standby && replica.last_position == 0) {
                return Err(RecoveryError::Standby(shard));
            }
            if !replica.phase.is_serving() {
                return Err(RecoveryError::Sealed(shard));
            }
        }
        Ok(())
    }

    fn choose_all(&mut self, shards: u32, progress: Progress<'_>) -> Result<(), RecoveryError> {
        let mut missing = Vec::new();
        for shard in 0..shards {
            let step = format!("reading shard {shard}");
            let candidates = self.candidates(shard, &mut |share| progress(&step, share));
            match best(candidates) {
                Some(choice) => {
                    self.lost.extend(&choice.replica.voters);
                    self.choices.push(choice);
                }
                None => missing.push(shard),
            }
        }
        self.lost.extend(self.others.iter().map(|(node, _)| *node));
        self.lost.remove(&self.node);
        if missing.is_empty() {
            Ok(())
        } else {
            Err(RecoveryError::Missing(missing))
        }
    }

    /// Returns a shard's readable replicas, with the local one last. If there are several, each is read in full to
    /// find damage, so that a damaged replica is not chosen over an intact one.
    fn candidates(&self, shard: ShardId, progress: &mut dyn FnMut(f64)) -> Vec<Choice> {
        let mut inspect = |node: NodeId, journal: &Journal, reads_all: bool| {
            let found = recovery::inspect(journal, shard, reads_all, progress);
            found.unwrap_or_else(|error| {
                tracing::warn!(shard, node, %error, "a replica cannot be read");
                None
            })
        };
        let choice = |node, source, is_damaged, replica: ReplicaSummary| Choice {
            node,
            is_stale: !replica.voters.contains(&node),
            replica,
            is_damaged,
            source,
        };
        let mut all = Vec::new();
        for (at, (node, journal)) in self.others.iter().enumerate() {
            let found = inspect(*node, journal, true);
            all.extend(found.map(|replica| choice(*node, Some(at), false, replica)));
        }
        if let Some(replica) = inspect(self.node, &self.journal, false) {
            let is_damaged = !all.is_empty() && inspect(self.node, &self.journal, true).is_none();
            all.push(choice(self.node, None, is_damaged, replica));
        }
        all
    }

    /// The timeline that the surviving replicas are on. `None` if an interrupted recovery has already started a new
    /// one, or if the directory comes from `restore --drill` and so writes no backup.
    pub(crate) fn timeline(&self) -> Result<Option<u64>, RecoveryError> {
        if MembershipCache::is_isolated(&self.data_dir) {
            return Ok(None);
        }
        let timeline = Timeline::open(&self.data_dir, || false);
        let timeline = timeline.map_err(io_error(&self.data_dir))?;
        Ok((!timeline.is_drill()).then(|| timeline.start()))
    }

    /// Whether this node is the only voter of every shard already.
    pub(crate) fn is_already_sole_voter(&self) -> bool {
        let is_own = |choice: &Choice| {
            choice.source.is_none() && choice.replica.voters.iter().eq([&self.node])
        };
        self.choices.iter().all(is_own)
    }

    /// Rewrites the data directory. Returns the new timeline.
    pub(crate) async fn apply(&self, progress: Progress<'_>) -> Result<u64, RecoveryError> {
        let positions = self
            .choices
            .iter()
            .map(|choice| choice.replica.last_position);
        let start = timeline::choose_start(positions.max().unwrap_or(0));
        self.leave_old_cluster(start)
            .map_err(io_error(&self.data_dir))?;
        for (shard, choice) in (0..).zip(&self.choices) {
            let step = format!("copying shard {shard}");
            let progress = &mut |share| progress(&step, share);
            let taken = self.take_over(shard, choice, start, progress).await;
            taken.map_err(|source| RecoveryError::Log { shard, source })?;
        }
        Ok(start)
    }

    fn leave_old_cluster(&self, start: u64) -> io::Result<()> {
        let is_drill = Timeline::open(&self.data_dir, || false)?.is_drill();
        MembershipCache::isolate(&self.data_dir, self.node, &self.lost)?;
        phalanx_journal::forget_fingerprint(&self.data_dir)?;
        // Delete the read models, which may reflect events that only a lost member stored.
        read_side::remove_files(&self.data_dir)?;
        phalanx_backup::forget_backup(&self.data_dir)?;
        timeline::store(&self.data_dir, TimelineName { start, is_drill })
    }

    async fn take_over(
        &self,
        shard: ShardId,
        choice: &Choice,
        start: u64,
        progress: &mut dyn FnMut(f64),
    ) -> Result<(), LogError> {
        if let Some((_, source)) = choice.source.and_then(|at| self.others.get(at)) {
            recovery::replace_replica(&self.journal, source, shard, progress).await?;
        }
        let replica = &choice.replica;
        let gap = timeline::gap_records(replica.last_position, start, Timestamp::now())?;
        recovery::make_sole_voter(&self.journal, shard, self.node, replica.end, gap).await
    }
}

/// Picks the replica that the shard continues from. Prefers replicas that are not stale, then intact ones, then the
/// longest log. Ties go to the last candidate. If any candidate was a voter, a replica counts as stale only if its log
/// is shorter than that of every such voter.
fn best(mut candidates: Vec<Choice>) -> Option<Choice> {
    let voters = candidates.iter().filter(|choice| !choice.is_stale);
    if let Some(shortest) = voters.map(|choice| choice.replica.end).min() {
        for choice in &mut candidates {
            choice.is_stale = choice.replica.end < shortest;
        }
    }
    let rank = |choice: &Choice| (!choice.is_stale, !choice.is_damaged, choice.replica.end);
    candidates.into_iter().max_by_key(rank)
}

fn open_survivor(
    settings: &Settings,
    layout: &Layout,
    dir: &Path,
) -> Result<(NodeId, Journal), RecoveryError> {
    let (journal, identity) = Journal::open_read_only(dir)?;
    let timeline_of = |dir: &Path| {
        Timeline::open(dir, || false)
            .map(|timeline| timeline.start())
            .map_err(io_error(dir))
    };
    let own = &settings.node.data_dir;
    // Do not compare timelines when resuming an interrupted recovery, which has already moved the local
    // directory to a new one.
    let is_resumed = MembershipCache::is_isolated(own);
    let fits = identity.cluster_name == settings.cluster.name
        && journal.layout() == layout
        && (is_resumed || timeline_of(dir)? == timeline_of(own)?);
    if !fits {
        return Err(RecoveryError::Foreign(dir.to_owned()));
    }
    Ok((identity.node_id, journal))
}

fn accepts_connections(address: &str) -> bool {
    let mut resolved = address.to_socket_addrs().into_iter().flatten();
    resolved.any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok())
}
