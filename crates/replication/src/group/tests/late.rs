//! A leader with scripted followers whose responses are delayed.

use std::path::Path;
use std::sync::atomic::AtomicUsize;

use futures_util::StreamExt as _;
use openraft::raft::{AppendEntriesRequest, AppendResult, ConflictHint, VoteRequest, VoteResponse};
use phalanx_actors::replay::ports::Clock;
use phalanx_net::handshake::PROTOCOL_MAX;
use phalanx_net::rpc::transport::{CallError, Calls, Frame, Lane, PeerState, Pending, Tag};

use super::suspend::BootClock;
use super::*;
use crate::storage::types::{RaftLogId, RaftVote};

pub(crate) const LEASE: Duration = Duration::from_millis(300);

/// A follower that grants every vote, and immediately accepts appends that continue its log.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) calls: Arc<Calls>,
    /// Withheld responses; `None` unless holding.
    held: Mutex<Option<Vec<Frame>>>,
    /// Whether appends to it are dropped.
    is_deaf: AtomicBool,
    /// The lane and the length of each append.
    pub(super) appends: Mutex<Vec<(Lane, usize)>>,
    /// The number of entries in each append that had any.
    pub(super) entries: Mutex<Vec<u64>>,
    /// The term of its last entry, if it sends hints with its conflicts.
    pub(super) hinted_term: Mutex<Option<u64>>,
    /// Simulated backlog from other shards.
    backlog: AtomicUsize,
    /// The index of its last entry.
    pub(super) last: AtomicU64,
}

impl Follower {
    fn answer(&self, request: &Frame) -> Bytes {
        let mut payload = request.payload.clone();
        assert_eq!(wire::take_shard(&mut payload).unwrap(), SHARD);
        if request.kind == CallKind::Append as u8 {
            let answer = self.store(&wire::append_from_bytes(payload).unwrap());
            return wire::append_answer_to_bytes(&answer, Some(PROTOCOL_MAX)).unwrap();
        }
        if request.kind == CallKind::TakeOver as u8 {
            return wire::take_over_answer_to_bytes(None).unwrap();
        }
        let asked = wire::vote_ask_from_bytes(&payload, None).unwrap();
        let granted = VoteResponse::new(asked.vote, asked.last_log_id, true);
        wire::vote_answer_to_bytes(&granted).unwrap()
    }

    fn store(&self, request: &AppendEntriesRequest<TypeConfig>) -> AppendResult<TypeConfig> {
        let count = request.entries.len() as u64;
        self.entries.lock().extend((count > 0).then_some(count));
        let from = request.prev_log_id.map_or(0, |prev| prev.index() + 1);
        let last = self.last.load(Ordering::Acquire);
        if let Some(log_id) = request.prev_log_id.filter(|_| from > last + 1) {
            let end = |term| ConflictHint::new(vec![RaftLogId::new_term_index(term, last)]);
            let hint = self.hinted_term.lock().map(end);
            return Err(AppendError::Conflict { log_id, hint });
        }
        self.last
            .fetch_max((from + count).saturating_sub(1), Ordering::AcqRel);
        Ok(request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(request.prev_log_id))
    }

    /// Sets its last log index, and clears `entries`.
    pub(super) fn begin_with(&self, last: u64) {
        self.last.store(last, Ordering::Release);
        self.entries.lock().clear();
    }

    fn say(&self, answer: Frame) {
        match &mut *self.held.lock() {
            Some(held) => held.push(answer),
            None => self.calls.answered(answer),
        }
    }

    pub(super) fn hold(&self) {
        *self.held.lock() = Some(Vec::new());
    }

    /// Releases all held responses, and stops holding.
    pub(super) fn let_all_go(&self) {
        for answer in self.held.lock().take().unwrap_or_default() {
            self.calls.answered(answer);
        }
    }

    /// Releases the oldest held response, waiting for one.
    async fn let_one_go(&self) {
        self.calls.answered(self.take_held().await);
    }

    /// Takes the oldest answer, once there is one.
    pub(super) async fn take_held(&self) -> Frame {
        let oldest = eventually("an answer that is held", || {
            let mut held = self.held.lock();
            let held = held.as_mut().filter(|held| !held.is_empty())?;
            Some(held.remove(0))
        });
        oldest.await
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Script(pub(super) BTreeMap<NodeId, Arc<Follower>>);

impl Script {
    pub(super) fn new(ids: impl IntoIterator<Item = NodeId>) -> Self {
        let follower = |id| {
            let (calls, mut outgoing) = Calls::new(id, 256);
            let follower = Arc::new(Follower {
                calls,
                held: Mutex::default(),
                is_deaf: AtomicBool::new(false),
                entries: Mutex::default(),
                hinted_term: Mutex::default(),
                backlog: AtomicUsize::new(0),
                last: AtomicU64::new(0),
                appends: Mutex::default(),
            });
            let speaks = Arc::clone(&follower);
            tokio::spawn(async move {
                while let Some(Ok(request)) = outgoing.next().await {
                    if request.kind == CallKind::Append as u8
                        && speaks.is_deaf.load(Ordering::Acquire)
                    {
                        continue;
                    }
                    let answer = speaks.answer(&request);
                    speaks.say(Frame::plain(Tag::Answer, request.id, answer));
                }
            });
            (id, follower)
        };
        Self(ids.into_iter().map(follower).collect())
    }
}

impl Peers for Script {
    fn peers(&self) -> Vec<NodeId> {
        self.0.keys().copied().collect()
    }

    fn state(&self, peer: NodeId) -> Option<PeerState> {
        self.0.get(&peer).map(|_| PeerState::Connected)
    }

    fn backlog(&self, peer: NodeId, _lane: Lane) -> usize {
        self.0[&peer].backlog.load(Ordering::Acquire)
    }

    fn begin(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError> {
        let follower = &self.0[&to];
        if kind == CallKind::Append {
            follower.appends.lock().push((lane, request.len()));
        }
        follower.calls.begin(kind, request, timeout)
    }
}

/// A journal of the first of three nodes, on this disk.
pub(crate) fn journal_on(disk: &MemoryDisk, dir: &Path) -> Journal {
    journal_with_clock(disk, dir, Arc::<BootClock>::default())
}

pub(super) fn journal_with_clock(disk: &MemoryDisk, dir: &Path, clock: Arc<dyn Clock>) -> Journal {
    let identity = Identity {
        cluster_name: "test".to_owned(),
        node_id: 1,
        shards: 1,
    };
    let options = JournalOptions {
        reserve_free_bytes: 0,
        ..JournalOptions::new(dir.to_owned(), identity)
    };
    let storage = Storage::Memory(disk.clone());
    Journal::open(&options, storage, clock).unwrap()
}

pub(crate) fn first_of_three(reads: ReadMode) -> GroupOptions {
    GroupOptions {
        node_id: 1,
        voters: BTreeSet::from([1, 2, 3]),
        preferred: 1,
        cluster_name: "test".to_owned(),
        election_timeout_min_ms: 200,
        election_timeout_max_ms: u64::try_from(LEASE.as_millis()).unwrap(),
        reads,
        pace: Arc::new(FollowerBatching::new(Duration::ZERO)),
        bootstrap: Some(tokio::sync::watch::channel(true).1),
    }
}

async fn leader_of(script: &Script, reads: ReadMode) -> (Arc<Group>, u64, tempfile::TempDir) {
    leader_with(script, first_of_three(reads)).await
}

pub(crate) async fn leader_with(
    script: &Script,
    options: GroupOptions,
) -> (Arc<Group>, u64, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let journal = journal_on(&MemoryDisk::default(), dir.path());
    let group = Group::start(SHARD, journal, Arc::new(script.clone()), options);
    let group = group.await.unwrap();
    let term = eventually("a leader", || {
        let metrics = group.raft.metrics();
        let now = metrics.borrow_watched();
        let applied = now.last_applied.map(|id| **id.committed_leader_id());
        let serves = now.state == ServerState::Leader && applied == Some(now.current_term);
        serves.then_some(now.current_term)
    });
    let term = term.await;
    (group, term, dir)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_hears_nothing_after_its_votes_knows_of_the_silence() {
    let script = Script::new(2..=5);
    for follower in script.0.values() {
        follower.is_deaf.store(true, Ordering::Release);
    }
    let dir = tempfile::tempdir().unwrap();
    let journal = journal_on(&MemoryDisk::default(), dir.path());
    let options = GroupOptions {
        voters: (1..=5).collect(),
        ..first_of_three(ReadMode::Lease)
    };
    let group = Group::start(SHARD, journal, Arc::new(script), options);
    let group = group.await.unwrap();
    eventually("silence", || group.quorum_silence().filter(|s| *s > LEASE)).await;
    assert!(group.withholds_heartbeats(|node| node <= 2));
    assert!(
        !group.withholds_heartbeats(|node| node <= 3),
        "their disks may be slow"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_of_three_whose_followers_answer_too_late_makes_way() {
    let script = Script::new([2, 3]);
    let (group, _, _dir) = leader_of(&script, ReadMode::Lease).await;
    script.0.values().for_each(|follower| follower.hold());
    eventually("it withholds heartbeats", || {
        group.withholds_heartbeats(|node| node == 1).then_some(())
    })
    .await;
    assert!(group.quorum_silence() > Some(LEASE * 2));
    assert!(!group.withholds_heartbeats(|node| node <= 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newcomer_that_has_confirmed_nothing_gets_no_vote_though_the_log_is_short() {
    let script = Script::new([2, 3, 4]);
    script.0[&4].is_deaf.store(true, Ordering::Release);
    let options = GroupOptions {
        // No heartbeats renew the lease here.
        election_timeout_max_ms: 60_000,
        ..first_of_three(ReadMode::Lease)
    };
    let (group, _, _dir) = leader_with(&script, options).await;
    let (goal, reachable) = (BTreeSet::from([1, 2, 4]), BTreeSet::from([1, 2, 3]));
    let step = group.change_membership(&goal, &reachable).await;
    assert!(
        matches!(step, Ok(MembershipChangeOutcome::Unfinished { .. })),
        "{step:?}"
    );
    assert!(group.raft.voter_ids().eq([1, 2, 3]));
}

/// The late response must not count for the commit notice, which was made later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_answer_renews_no_lease() {
    let script = Script::new([2, 3]);
    let (group, term, _dir) = leader_of(&script, ReadMode::Lease).await;
    wait_until_confirmed(&group, term).await;
    let (second, third) = (&script.0[&2], &script.0[&3]);
    second.hold();
    third.hold();
    let outcome = Arc::<Mutex<Option<Proposed>>>::default();
    let told = Arc::clone(&outcome);
    let batch = Batch {
        records: vec![record(1)].into(),
    };
    let done = Box::new(move |proposed| *told.lock() = Some(proposed));
    group.propose(term, batch, done).await;
    // By now the followers may have elected another leader and committed more.
    tokio::time::sleep(LEASE * 2).await;
    assert!(!group.confirm_leadership(term).await, "the lease is over");
    second.let_one_go().await;
    eventually("a commit", || *outcome.lock()).await;
    third.let_one_go().await;
    for _ in 0..40 {
        assert!(!group.confirm_leadership(term).await, "nobody renewed it");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    // Fresh responses renew the lease.
    second.let_all_go();
    third.let_all_go();
    wait_until_confirmed(&group, term).await;
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_index_is_read_after_an_answer_to_a_later_request() {
    let script = Script::new([2, 3]);
    let (group, term, _dir) = leader_of(&script, ReadMode::ReadIndex).await;
    wait_until_confirmed(&group, term).await;
    for follower in script.0.values() {
        follower.hold();
    }
    let confirmed = group.confirm_leadership(term);
    let silence = tokio::time::timeout(LEASE / 2, confirmed).await;
    assert!(!silence.is_ok_and(|leads| leads), "nobody has answered");
    for follower in script.0.values() {
        *follower.held.lock() = None;
    }
    wait_until_confirmed(&group, term).await;
    group.shutdown().await;
}

/// The responses to the entries must not count for commit notices that were made after the read began.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_among_writes_waits_for_its_own_answer() {
    let script = Script::new([2, 3]);
    let options = GroupOptions {
        election_timeout_min_ms: 30_000,
        election_timeout_max_ms: 60_000,
        ..first_of_three(ReadMode::ReadIndex)
    };
    let (group, term, _dir) = leader_with(&script, options).await;
    let settle = || tokio::time::sleep(Duration::from_millis(100));
    settle().await;
    script.0.values().for_each(|follower| follower.hold());
    for position in [1, 2] {
        let records = vec![record(position)].into();
        group.propose(term, Batch { records }, Box::new(drop)).await;
        settle().await;
    }
    let (leads, ()) = tokio::join!(group.confirm_leadership(term), async {
        for _entry in [1, 2] {
            settle().await;
            script.0[&2].let_one_go().await;
        }
        settle().await;
        script.0[&2].let_all_go();
    });
    assert!(leads);
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_denied_a_vote_still_serves_reads() {
    let (group, term, _dir) = leader_of(&Script::new([2, 3]), ReadMode::Lease).await;
    let request = VoteRequest::new(RaftVote::new(term + 1, 2), None);
    let request = wire::vote_ask_to_bytes(SHARD, &request).unwrap();
    let answer = group.vote(&request[4..]).await.unwrap();
    assert!(!wire::vote_answer_from_bytes(&answer).unwrap().vote_granted);
    wait_until_confirmed(&group, term).await;
    group.shutdown().await;
}

/// A task that waited for the answer would keep the journal open.
#[tokio::test]
async fn a_stopped_group_waits_for_no_follower() {
    let script = Script::new([2, 3]);
    let options = GroupOptions {
        election_timeout_max_ms: 60_000,
        ..first_of_three(ReadMode::Lease)
    };
    let (group, term, _dir) = leader_with(&script, options).await;
    script.0[&3].hold();
    let records = vec![record(1)].into();
    group.propose(term, Batch { records }, Box::new(drop)).await;
    let _never_sent = script.0[&3].take_held().await;
    let network = Arc::downgrade(&group.peers);
    group.shutdown().await;
    drop(group);
    eventually("its tasks end", || {
        (network.strong_count() == 0).then_some(())
    })
    .await;
}

/// Heartbeats and other shards' small commands bypass large entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_take_a_lane_of_their_own() {
    const LARGE: usize = 256 * 1024;
    let script = Script::new([2, 3]);
    let (group, term, _dir) = leader_of(&script, ReadMode::Lease).await;
    for (position, len) in [(1, 10), (2, LARGE), (3, 10)] {
        let outcome = Arc::<Mutex<Option<Proposed>>>::default();
        let told = Arc::clone(&outcome);
        let records = vec![record_with(position, &"e".repeat(len))].into();
        let done = Box::new(move |proposed| *told.lock() = Some(proposed));
        group.propose(term, Batch { records }, done).await;
        eventually("a commit", || *outcome.lock()).await;
    }
    wait_until_confirmed(&group, term).await;
    for follower in script.0.values() {
        let appends = follower.appends.lock().clone();
        assert!(appends.iter().any(|(_, len)| *len > LARGE), "{appends:?}");
        for (lane, len) in appends {
            let expected = if len > LARGE { Lane::Bulk } else { Lane::Raft };
            assert_eq!(lane, expected, "{len} bytes");
        }
    }
    group.shutdown().await;
}

#[tokio::test]
async fn entries_leave_the_raft_lane_when_other_shards_have_filled_it() {
    let script = Script::new([2, 3]);
    let options = GroupOptions {
        // No heartbeats renew the lease here.
        election_timeout_max_ms: 60_000,
        ..first_of_three(ReadMode::Lease)
    };
    let (group, term, _dir) = leader_with(&script, options).await;
    let third = &script.0[&3];
    third.backlog.store(100_000, Ordering::Release);
    let records = vec![record_with(1, &"e".repeat(50_000))].into();
    group.propose(term, Batch { records }, Box::new(drop)).await;
    for (follower, expected) in [(2, Lane::Raft), (3, Lane::Bulk)] {
        let appends = &script.0[&follower].appends;
        let sent = eventually("the entry", || {
            appends
                .lock()
                .iter()
                .copied()
                .find(|(_, len)| *len > 50_000)
        });
        assert_eq!(sent.await.0, expected);
    }
    group.shutdown().await;
}

#[tokio::test]
async fn a_copy_that_lacks_a_few_of_the_entries_that_it_missed_is_behind() {
    let (group, term, _dir) = leader_of(&Script::new([2, 3]), ReadMode::Lease).await;
    group.stand_aside(true);
    group
        .append(heartbeat_of_second(term + 1, Some((term + 1, 9))))
        .await
        .unwrap();
    eventually("it is behind", || (!group.has_caught_up()).then_some(())).await;
    group.shutdown().await;
}

/// A new leader that has committed nothing yet does not know the commit index.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_is_behind_until_its_leader_knows_what_is_committed() {
    let (group, term, _dir) = leader_of(&Script::new([2, 3]), ReadMode::Lease).await;
    group.stand_aside(true);
    let next = term + 5;
    let hear = |commit| group.append(heartbeat_of_second(next, commit));
    hear(None).await.unwrap();
    eventually("another leader", || {
        let metrics = group.raft.metrics();
        let follows = metrics.borrow_watched().state == ServerState::Follower;
        follows.then_some(())
    })
    .await;
    assert!(!group.has_caught_up(), "nobody knows");
    for (commit, caught_up) in [
        ((term, 1), false),
        ((next, 1), true),
        ((next, 90_000), false),
    ] {
        hear(Some(commit)).await.unwrap();
        assert_eq!(group.has_caught_up(), caught_up, "{commit:?}");
    }
    group.shutdown().await;
}

/// A deposed leader's heartbeats must not reset the election timer.
#[tokio::test]
async fn a_deposed_leader_that_talks_on_keeps_nobody_from_an_election() {
    let (group, term, _dir) = leader_of(&Script::new([2, 3]), ReadMode::Lease).await;
    let (deposed, dead) = (term + 1, term + 2);
    group.append(heartbeat_of_second(dead, None)).await.unwrap();
    let elected = tokio::time::timeout(LONG, async {
        while group.raft.metrics().borrow_watched().current_term <= dead {
            let stale = heartbeat_of_second(deposed, None);
            group.append(stale).await.unwrap();
            group.heartbeat(|_| true).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    elected.await.expect("an election");
    group.shutdown().await;
}

/// What node 2 sends as the leader of a term; `commit` is a term and an index.
fn heartbeat_of_second(term: u64, commit: Option<(u64, u64)>) -> Bytes {
    let request = AppendEntriesRequest {
        vote: RaftVote::new_committed(term, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: commit.map(|(term, index)| RaftLogId::new_term_index(term, index)),
    };
    let mut bytes = wire::append_to_bytes(SHARD, &request).unwrap();
    wire::take_shard(&mut bytes).unwrap();
    bytes
}

pub(super) async fn wait_until_confirmed(group: &Arc<Group>, term: u64) {
    let confirmed = tokio::time::timeout(LONG, async {
        loop {
            group.heartbeat(|_| true).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
            if group.confirm_leadership(term).await {
                return;
            }
        }
    });
    confirmed.await.expect("leadership is confirmed");
}
