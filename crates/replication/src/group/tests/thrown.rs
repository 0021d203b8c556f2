//! A replica that replaces a discarded one.

use openraft::raft::VoteRequest;
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_journal::RetainedState;
use tokio::sync::oneshot;

use super::late::{LEASE, Script, first_of_three, journal_on};
use super::*;
use crate::storage::fence::{note_to_keep, vote_to_keep};
use crate::storage::types::{Committed, RaftLogId, RaftVote};

/// The discarded replica may have acknowledged its own removal. A stale candidate that missed the
/// removal still requests its vote, which an empty log would grant.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_votes_for_nobody_who_lacks_what_came_before_its_end() {
    let (disk, dir) = (MemoryDisk::default(), tempfile::tempdir().unwrap());
    let journal = journal_on(&disk, dir.path());
    journal.set_replaceable(SHARD, true);
    disk.fail_reads(true);
    let stream = StreamName::new("account", "a-1").unwrap();
    let read = journal.read_stream(SHARD, &stream, 1, 9);
    assert!(matches!(read, Err(JournalError::Corrupt { .. })));
    disk.fail_reads(false);
    let end = LogEnd { term: 3, index: 40 };
    let kept = RetainedState {
        vote: vote_to_keep(None, 2, 3).unwrap(),
        note: note_to_keep(end).unwrap(),
    };
    let (sender, discarded) = oneshot::channel();
    let done = Box::new(move |result| sender.send(result).unwrap());
    journal.discard(SHARD, kept, done);
    discarded.await.unwrap().unwrap();

    let options = GroupOptions {
        bootstrap: None,
        ..first_of_three(ReadMode::Lease)
    };
    let peers = Arc::new(Script::new([2, 3]));
    let group = Group::start(SHARD, journal, peers, options).await.unwrap();
    // Wait out any lease that the previous process granted.
    tokio::time::sleep(LEASE * 2).await;
    let asked = |term, last: Option<(u64, u64)>, is_transfer: bool| {
        let last = last.map(|(term, index)| RaftLogId::new(Committed::from(term), index));
        let request = VoteRequest {
            leadership_transfer_from: is_transfer.then(|| RaftVote::new_committed(term - 1, 2)),
            ..VoteRequest::new(RaftVote::new(term, 3), last)
        };
        let mut request = wire::vote_ask_to_bytes(SHARD, &request).unwrap();
        assert_eq!(wire::take_shard(&mut request).unwrap(), SHARD);
        request
    };
    for last in [None, Some((2, 90)), Some((3, 40))] {
        for is_transfer in [false, true] {
            let request = asked(9, last, is_transfer);
            for refused in [group.vote(&request).await, group.pre_vote(&request).await] {
                let refused = refused.unwrap_err().to_string();
                assert!(refused.contains("discarded"), "{refused}");
            }
        }
    }
    // A candidate with a later log knows of the removal, and may need this vote once the replica rejoins.
    let answer = group.vote(&asked(9, Some((3, 41)), false)).await.unwrap();
    let answer = wire::vote_answer_from_bytes(&answer).unwrap();
    assert!(answer.vote_granted, "{answer:?}");
    group.shutdown().await;
}
