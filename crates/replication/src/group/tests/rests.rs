//! Follower batching: node 3 gets delayed batches ("rests") after node 2 overtakes it.

use futures_util::{StreamExt as _, stream};
use openraft::entry::RaftEntry as _;
use openraft::network::{NetStreamAppend as _, RPCOption};
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, RaftNetworkFactory as _};

use super::late::{Script, first_of_three, journal_on, leader_with};
use super::*;
use crate::storage::types::{RaftEntry, RaftVote};

/// Longer than a test waits for anything.
const ENDLESS: Duration = Duration::from_secs(3600);
/// Entries committed while appends to node 3 are delayed.
const MISSED: u64 = 10;

struct Scene {
    script: Script,
    group: Arc<Group>,
    term: u64,
    position: u64,
    _dir: tempfile::TempDir,
}

impl Scene {
    async fn new(rest: Duration) -> Self {
        let script = Script::new([2, 3]);
        let pace = Arc::new(FollowerBatching::new(rest));
        // Start batching node 3 first, so that a race cannot select node 2.
        pace.delay_until(3, Instant::now());
        let options = GroupOptions {
            pace,
            // No heartbeats are sent here, and the lease must outlast a slow machine.
            election_timeout_max_ms: 60_000,
            ..first_of_three(ReadMode::Lease)
        };
        let (group, term, _dir) = leader_with(&script, options).await;
        let mut scene = Self {
            script,
            group,
            term,
            position: 0,
            _dir,
        };
        // Batching begins once the follower has responded and a later entry commits without it.
        while scene.lacks() < Some(MISSED) {
            assert!(scene.position < 500, "node 3 does not rest");
            scene.script.0[&3].hold();
            scene.commit().await;
            scene.commit().await;
            scene.script.0[&3].let_all_go();
        }
        scene
    }

    async fn commit(&mut self) {
        self.position += 1;
        let (tell, told) = tokio::sync::oneshot::channel();
        let records = vec![record(self.position)].into();
        let done = Box::new(move |proposed| tell.send(proposed).unwrap());
        self.group.propose(self.term, Batch { records }, done).await;
        let told = tokio::time::timeout(LONG, told).await;
        assert!(matches!(told, Ok(Ok(Proposed::Committed))), "{told:?}");
    }

    /// Entries that node 3 has not confirmed.
    fn lacks(&self) -> Option<u64> {
        let metrics = self.group.raft.metrics();
        let now = metrics.borrow_watched();
        let has = (*now.replication.as_ref()?.get(&3)?)?;
        Some(now.last_log_index? - has.index())
    }

    async fn caught_up(&self) {
        eventually("node 3 has everything", || {
            self.lacks().filter(|lacks| *lacks == 0)
        })
        .await;
    }
}

#[tokio::test]
async fn a_successor_gets_what_it_lacks_at_once_and_together() {
    let scene = Scene::new(ENDLESS).await;
    let third = &scene.script.0[&3];
    third.appends.lock().clear();
    scene.group.hand_over(3).await.unwrap();
    scene.caught_up().await;
    let missed = record(1).bytes.len() * usize::try_from(MISSED / 2).unwrap();
    let appends = third.appends.lock().clone();
    assert!(appends.iter().any(|(_, len)| *len > missed), "{appends:?}");
    scene.group.shutdown().await;
}

#[tokio::test]
async fn a_rest_ends_when_the_other_follower_is_lost() {
    let mut scene = Scene::new(ENDLESS).await;
    scene.script.0[&2].calls.end("reset");
    scene.commit().await;
    scene.group.shutdown().await;
}

#[tokio::test]
async fn commits_go_on_when_the_other_follower_falls_silent() {
    let mut scene = Scene::new(Duration::from_millis(500)).await;
    scene.script.0[&2].hold();
    for _ in 0..MISSED {
        scene.commit().await;
    }
    scene.group.shutdown().await;
}

#[tokio::test]
async fn the_last_entries_arrive_though_nothing_follows_them() {
    let scene = Scene::new(Duration::from_millis(500)).await;
    scene.caught_up().await;
    scene.group.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_rests_only_once_it_has_caught_up() {
    const COMMITTED: u64 = 100;
    let at = |index| RaftLogId::new_term_index(1, index);
    let requests = stream::iter(1..=2 * COMMITTED).map(move |index| AppendEntriesRequest {
        vote: RaftVote::new_committed(1, 1),
        prev_log_id: Some(at(index - 1)),
        entries: vec![RaftEntry::new(at(index), EntryPayload::Blank)],
        leader_commit: Some(at(COMMITTED)),
    });
    let (peers, pace) = (
        Arc::new(Script::new([3])),
        Arc::new(FollowerBatching::new(ENDLESS)),
    );
    let dir = tempfile::tempdir().unwrap();
    let log = ShardLog::new(journal_on(&MemoryDisk::default(), dir.path()), SHARD);
    let mut network = Network::new(SHARD, &log, peers, Arc::default(), pace, LONG);
    let mut client = network.new_client(3, &BasicNode::default()).await;
    let answers = client
        .stream_append(requests, RPCOption::new(LONG))
        .await
        .unwrap();
    let answered = answers.take_until(tokio::time::sleep(LONG)).count().await;
    assert_eq!(answered as u64, COMMITTED);
}
