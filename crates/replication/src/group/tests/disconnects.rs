//! Followers that lose the connection to their leader, node 1, in paused time with the default timers.

use futures_util::StreamExt as _;
use openraft::raft::VoteRequest;
use phalanx_net::rpc::transport::{CallError, Calls, Frame, Lane, PeerState, Pending, Tag};
use tokio::time::{sleep, sleep_until};

use super::late::{first_of_three, journal_on};
use super::*;
use crate::storage::types::RaftVote;

const HEARTBEAT: Duration = Duration::from_millis(200);
const MIN_TIMEOUT: Duration = Duration::from_millis(400);
const LEASE: Duration = Duration::from_millis(600);
/// From the leader's last message until its successor serves.
const EARLY_FAILOVER: Duration = Duration::from_millis(700);
/// The duration of a sync, and the tests' polling interval.
const STEP: Duration = Duration::from_millis(1);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// Both sides know that the connection is gone.
    Closed,
    /// The connection stays open, and requests are lost.
    Silent,
}

#[derive(Debug, Default)]
struct Links {
    /// By the lesser and the greater node id.
    faults: BTreeMap<(NodeId, NodeId), Fault>,
    /// The nodes that have asked for a pre-vote.
    pre_candidates: BTreeSet<NodeId>,
}

impl Links {
    fn fault(&self, a: NodeId, b: NodeId) -> Option<Fault> {
        self.faults.get(&(a.min(b), a.max(b))).copied()
    }
}

/// One node's connections to the others, without latency.
#[derive(Debug)]
struct Endpoint {
    me: NodeId,
    calls: BTreeMap<NodeId, Arc<Calls>>,
    links: Arc<Mutex<Links>>,
}

impl Endpoint {
    fn new(
        me: NodeId,
        services: &BTreeMap<NodeId, Arc<RaftCalls>>,
        links: &Arc<Mutex<Links>>,
    ) -> Self {
        let mut all = BTreeMap::new();
        for (&to, service) in services.iter().filter(|(to, _)| **to != me) {
            let (calls, mut outgoing) = Calls::new(to, 256);
            all.insert(to, Arc::clone(&calls));
            let (service, links) = (Arc::clone(service), Arc::clone(links));
            tokio::spawn(async move {
                while let Some(Ok(request)) = outgoing.next().await {
                    if links.lock().fault(me, to).is_some() {
                        continue;
                    }
                    let (id, kind) = (request.id, CallKind::from_byte(request.kind).unwrap());
                    let answer = service.handle(me, kind, request.payload);
                    let calls = Arc::clone(&calls);
                    tokio::spawn(async move {
                        let frame = match answer.await {
                            Ok(payload) => Frame::plain(Tag::Answer, id, payload),
                            Err(reason) => Frame::plain(Tag::Failure, id, reason),
                        };
                        calls.answered(frame);
                    });
                }
            });
        }
        Self {
            me,
            calls: all,
            links: Arc::clone(links),
        }
    }
}

impl Peers for Endpoint {
    fn peers(&self) -> Vec<NodeId> {
        self.calls.keys().copied().collect()
    }

    fn state(&self, peer: NodeId) -> Option<PeerState> {
        let is_closed = self.links.lock().fault(self.me, peer) == Some(Fault::Closed);
        self.calls.get(&peer).map(|_| match is_closed {
            true => PeerState::Unreachable {
                since: std::time::Instant::now(),
                reason: "closed".to_owned(),
            },
            false => PeerState::Connected,
        })
    }

    fn begin(
        &self,
        to: NodeId,
        _lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError> {
        if kind == CallKind::PreVote {
            self.links.lock().pre_candidates.insert(self.me);
        }
        if !self.is_connected(to) {
            let reason = "closed".to_owned();
            return Err(CallError::NotSent { to, reason });
        }
        self.calls[&to].begin(kind, request, timeout)
    }
}

/// A journal whose syncs take one step of paused time.
fn stepped_journal(dir: &std::path::Path) -> Journal {
    let disk = MemoryDisk::stepped();
    let journal = journal_on(&disk, dir);
    let writer = journal.clone();
    tokio::spawn(async move {
        loop {
            disk.queued().await;
            sleep(STEP).await;
            writer.step();
        }
    });
    journal
}

struct Scene {
    groups: BTreeMap<NodeId, Arc<Group>>,
    links: Arc<Mutex<Links>>,
    /// The term that node 1 leads.
    term: u64,
    /// When node 1 sent the heartbeat with which the test begins.
    heard: Instant,
    _dirs: Vec<tempfile::TempDir>,
}

impl Scene {
    async fn new() -> Self {
        let services: BTreeMap<NodeId, Arc<RaftCalls>> =
            (1..=3).map(|id| (id, Arc::default())).collect();
        let links = Arc::<Mutex<Links>>::default();
        let (mut groups, mut dirs) = (BTreeMap::new(), Vec::new());
        // Node 1 campaigns as it starts, so the others start first.
        for (&id, service) in services.iter().rev() {
            let dir = tempfile::tempdir().unwrap();
            let options = GroupOptions {
                node_id: id,
                election_timeout_min_ms: u64::try_from(MIN_TIMEOUT.as_millis()).unwrap(),
                election_timeout_max_ms: u64::try_from(LEASE.as_millis()).unwrap(),
                ..first_of_three(ReadMode::Lease)
            };
            let peers = Arc::new(Endpoint::new(id, &services, &links));
            let group = Group::start(SHARD, stepped_journal(dir.path()), peers, options);
            let group = group.await.unwrap();
            service.add(Arc::clone(&group));
            let beats = heartbeat::send_heartbeats(Arc::clone(service), HEARTBEAT, |_| true);
            tokio::spawn(beats);
            groups.insert(id, group);
            dirs.push(dir);
        }
        let term = eventually("node 1 leads", || term_led(&groups[&1])).await;
        sleep(LEASE * 3).await;
        links.lock().pre_candidates.clear();
        let heard = Instant::now();
        groups[&1].heartbeat(|_| true).await;
        sleep(STEP * 3).await;
        Self {
            groups,
            links,
            term,
            heard,
            _dirs: dirs,
        }
    }

    /// Breaks the links between node 1 and these followers.
    fn cut(&self, followers: &[NodeId], fault: Fault) {
        let faults = followers.iter().map(|follower| ((1, *follower), fault));
        self.links.lock().faults.extend(faults);
    }

    fn pre_candidates(&self) -> Vec<NodeId> {
        self.links.lock().pre_candidates.iter().copied().collect()
    }

    /// The follower that serves next, and its term.
    async fn successor(&self) -> (NodeId, u64) {
        let leads = |id: NodeId| term_led(&self.groups[&id]).map(|term| (id, term));
        eventually("a successor", || leads(2).or_else(|| leads(3))).await
    }

    async fn assert_early_successor(&self, expected: NodeId) {
        assert_eq!(self.successor().await, (expected, self.term + 1));
        let took = self.heard.elapsed();
        assert!(took < EARLY_FAILOVER, "{took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn closed_connections_start_an_election_when_the_lease_ends() {
    let scene = Scene::new().await;
    scene.cut(&[2, 3], Fault::Closed);
    scene.assert_early_successor(2).await;
    assert_eq!(scene.pre_candidates(), [2]);
}

#[tokio::test(start_paused = true)]
async fn closed_connections_do_not_shorten_the_lease() {
    let scene = Scene::new().await;
    scene.cut(&[2, 3], Fault::Closed);
    let last = RaftLogId::new_term_index(scene.term, 1_000);
    let request = VoteRequest::new(RaftVote::new(scene.term + 1, 2), Some(last));
    let mut request = wire::vote_ask_to_bytes(SHARD, &request).unwrap();
    wire::take_shard(&mut request).unwrap();
    while scene.groups[&1].holds_lease(scene.term) {
        assert!(scene.pre_candidates().is_empty());
        let answer = scene.groups[&3].vote(&request).await.unwrap();
        assert!(!wire::vote_answer_from_bytes(&answer).unwrap().vote_granted);
        sleep(STEP).await;
    }
    assert!(scene.heard.elapsed() >= LEASE, "the lease was not tested");
    scene.assert_early_successor(2).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_alone_is_disconnected_does_not_depose_the_leader() {
    let scene = Scene::new().await;
    scene.cut(&[2], Fault::Closed);
    sleep_until(scene.heard + EARLY_FAILOVER).await;
    assert_eq!(scene.pre_candidates(), [2]);
    sleep(LEASE * 10).await;
    assert!(scene.groups[&1].holds_lease(scene.term));
    for group in scene.groups.values() {
        let term = group.raft.metrics().borrow_watched().current_term;
        assert_eq!(term, scene.term);
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_gets_the_whole_election_timeout() {
    let scene = Scene::new().await;
    scene.cut(&[2, 3], Fault::Silent);
    sleep_until(scene.heard + LEASE + MIN_TIMEOUT).await;
    assert!(scene.pre_candidates().is_empty());
    assert!(scene.successor().await.1 > scene.term);
}

#[tokio::test(start_paused = true)]
async fn the_second_follower_is_elected_early_if_the_first_lacks_an_entry() {
    let scene = Scene::new().await;
    scene.cut(&[2], Fault::Silent);
    let records = vec![record(1)].into();
    let proposed = scene.groups[&1].propose(scene.term, Batch { records }, Box::new(drop));
    proposed.await;
    sleep(STEP * 3).await;
    scene.cut(&[2, 3], Fault::Closed);
    scene.assert_early_successor(3).await;
    assert_eq!(scene.pre_candidates(), [2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_stands_aside_leaves_out_its_turn() {
    let scene = Scene::new().await;
    scene.cut(&[2, 3], Fault::Closed);
    // By now node 2 has scheduled its pre-vote.
    sleep_until(scene.heard + LEASE - STEP).await;
    scene.groups[&2].stand_aside(true);
    scene.assert_early_successor(3).await;
    assert_eq!(scene.pre_candidates(), [3]);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_ends_only_the_lease_of_the_leader_that_began_it() {
    let scene = Scene::new().await;
    let last = Some(RaftLogId::new_term_index(scene.term, 1_000));
    for (from_term, is_granted) in [(scene.term + 1, false), (scene.term, true)] {
        let request = VoteRequest {
            leadership_transfer_from: Some(RaftVote::new_committed(from_term, 1)),
            ..VoteRequest::new(RaftVote::new(from_term + 1, 2), last)
        };
        let request = wire::vote_ask_to_bytes(SHARD, &request).unwrap();
        let answer = scene.groups[&3].vote(&request[4..]).await.unwrap();
        let answer = wire::vote_answer_from_bytes(&answer).unwrap();
        assert_eq!(answer.vote_granted, is_granted, "{from_term}");
    }
}
