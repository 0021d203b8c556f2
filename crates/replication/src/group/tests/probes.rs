//! A new leader with a long log, and followers that lag by various amounts.

use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::raft::AppendEntriesRequest;

use super::late::{Script, first_of_three, leader_with};
use super::*;
use crate::storage::types::{RaftEntry, RaftVote};

const LAST: u64 = 20_000;

/// Node 1 gets a log from node 2 and is elected after it. Node 3 misses `lacking` entries.
async fn heir(lacking: u64) -> (Script, Arc<Group>, tempfile::TempDir) {
    let script = Script::new([2, 3]);
    let (group, first, dir) = leader_with(&script, first_of_three(ReadMode::Lease)).await;
    group.stand_aside(true);
    let at = |index| RaftLogId::new_term_index(first + 1, index);
    let entries = (2..=LAST).map(|index| RaftEntry::new(at(index), EntryPayload::Blank));
    let request = AppendEntriesRequest {
        vote: RaftVote::new_committed(first + 1, 2),
        prev_log_id: Some(RaftLogId::new_term_index(first, 1)),
        entries: entries.collect(),
        leader_commit: None,
    };
    assert!(group.raft.append_entries(request).await.unwrap().is_ok());
    script.0[&2].begin_with(LAST);
    script.0[&3].begin_with(LAST - lacking);
    *script.0[&3].hinted_term.lock() = Some(first + 1);
    group.stand_aside(false);
    has_all(&script, &group).await;
    (script, group, dir)
}

/// Waits until node 3 has the log up to the new leader's own entry.
async fn has_all(script: &Script, group: &Arc<Group>) {
    let began = Instant::now();
    while script.0[&3].last.load(Ordering::Acquire) <= LAST {
        assert!(began.elapsed() < LONG, "node 3 does not get the log");
        group.heartbeat(|_| true).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_follower_is_sent_what_it_lacks_and_little_else() {
    for (lacking, most_messages) in [(0, 2), (3, 4), (40, 4), (5_000, 22)] {
        let (script, group, _dir) = heir(lacking).await;
        let sent = script.0[&3].entries.lock().clone();
        assert!(sent.len() <= most_messages, "{lacking}: {sent:?}");
        assert!(
            sent.iter().sum::<u64>() <= lacking + 32,
            "{lacking}: {sent:?}"
        );
        group.shutdown().await;
    }
}

/// A follower of the last release sends no hints.
#[tokio::test]
async fn a_follower_that_forgets_what_it_was_found_to_have_gets_it_again() {
    let (script, group, _dir) = heir(0).await;
    *script.0[&3].hinted_term.lock() = None;
    script.0[&3].begin_with(LAST / 3);
    has_all(&script, &group).await;
    group.shutdown().await;
}
