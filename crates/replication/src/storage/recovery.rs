//! Inspects and rewrites a shard's log offline, for a recovery from a lost quorum.
//!
//! Nothing here is safe while any former voter may still lead: it bypasses consensus on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::{BasicNode, EntryPayload};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::phase::{self, Phase};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_journal::{
    Applied, AppliedRecord, Done, Journal, LogEntry, LogPayload, RetainedState, StorageFailure,
};
use phalanx_net::NodeId;
use phalanx_net::status::LogEnd;
use tokio::sync::oneshot;

use super::fence;
use super::types::{self, RaftLogId, RaftMembership, RaftStoredMembership, RaftVote};

const READ_BYTES: usize = 4 << 20;

/// Why a log could not be read or rewritten.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error(transparent)]
    Read(#[from] JournalError),
    #[error(transparent)]
    Write(#[from] StorageFailure),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// The state of a replica at the end of its log.
#[derive(Debug, Clone)]
pub struct ReplicaSummary {
    pub end: LogEnd,
    /// The voters in the replica's newest membership. Empty if the replica was still being rebuilt.
    pub voters: BTreeSet<NodeId>,
    pub last_position: u64,
    /// When the replica's newest record was decided, in microseconds since the Unix epoch.
    pub last_time_us: Option<i64>,
    /// The shard's phase, such as standby or serving, once the whole log is applied.
    pub phase: Phase,
}

fn end_at(id: RaftLogId) -> LogEnd {
    LogEnd {
        term: **id.committed_leader_id(),
        index: id.index(),
    }
}

/// Updates `membership` if the entry changes it.
fn follow(membership: &mut RaftStoredMembership, entry: &LogEntry) -> Result<(), CodecError> {
    if let LogPayload::Other(bytes) = &entry.payload
        && let EntryPayload::Membership(new) = types::payload_from_bytes(bytes)?
    {
        *membership = RaftStoredMembership::new(Some(types::log_id_from_bytes(&entry.meta)?), new);
    }
    Ok(())
}

/// Summarizes a replica; `None` if its log is empty. With `reads_all`, the whole log is read and so verified,
/// and the applied index is not used. `progress` receives the completed fraction.
pub fn inspect(
    journal: &Journal,
    shard: ShardId,
    reads_all: bool,
    progress: &mut dyn FnMut(f64),
) -> Result<Option<ReplicaSummary>, LogError> {
    let Some(bounds) = journal.log_bounds(shard)? else {
        return Ok(None);
    };
    let end = bounds.last_index + 1;
    let (mut next, mut membership) = match journal.applied(shard)?.filter(|_| !reads_all) {
        Some(applied) => (
            applied.index + 1,
            types::applied_from_bytes(&applied.state)?.1,
        ),
        None => (bounds.first_index, RaftStoredMembership::default()),
    };
    let mut change = journal.last_phase_change(shard);
    while next < end {
        for entry in journal.peek_log(shard, next..end, READ_BYTES)? {
            if let LogPayload::Records(records) = &entry.payload {
                let last = records.iter().rfind(|it| phase::is_change(it));
                change = last.cloned().or(change);
            }
            follow(&mut membership, &entry)?;
            next = entry.index + 1;
        }
        progress(next as f64 / end as f64);
    }
    let mut last_time_us = None;
    for index in (bounds.first_index..end).rev() {
        let entries = journal.peek_log(shard, index..index + 1, 1)?;
        if let Some(LogPayload::Records(records)) = entries.first().map(|entry| &entry.payload) {
            last_time_us = records.iter().map(|record| record.time_us).max();
            break;
        }
    }
    // A replica that replaces a discarded one replays the log from the start. Ignore memberships from before the
    // discard, because they refer to the old replica.
    let discarded_at = journal.read_note(shard)?;
    let discarded_at = discarded_at
        .map(|note| fence::open_note(&note))
        .transpose()?;
    let is_current = membership.log_id().map(end_at) > discarded_at;
    let phase = change.as_ref().map(phase::phase_of).transpose()?;
    Ok(Some(ReplicaSummary {
        end: end_at(types::log_id_from_bytes(&bounds.last_meta)?),
        voters: membership.voter_ids().filter(|_| is_current).collect(),
        last_position: journal.last_position(shard)?,
        last_time_us,
        phase: phase.flatten().unwrap_or_default(),
    }))
}

async fn written(write: impl FnOnce(Done)) -> Result<(), StorageFailure> {
    let (sender, receiver) = oneshot::channel();
    write(Box::new(move |result| drop(sender.send(result))));
    receiver.await.unwrap_or(Err(StorageFailure::Closed))
}

/// Replaces the replica in `target` with the one in `source`.
pub async fn replace_replica(
    target: &Journal,
    source: &Journal,
    shard: ShardId,
    progress: &mut dyn FnMut(f64),
) -> Result<(), LogError> {
    target.refuse(
        shard,
        "this replica is being replaced with another surviving node's replica",
    );
    let kept = RetainedState {
        vote: types::vote_to_bytes(&RaftVote::new(0, 0))?,
        note: fence::note_to_keep(LogEnd { term: 0, index: 0 })?,
    };
    written(|done| target.discard(shard, kept, done)).await?;
    let bounds = source.log_bounds(shard)?;
    let (mut next, end) = bounds.map_or((0, 0), |log| (log.first_index, log.last_index + 1));
    let mut membership = RaftStoredMembership::default();
    while next < end {
        let entries = source.peek_log(shard, next..end, READ_BYTES)?;
        let (mut records, mut last) = (Vec::new(), None);
        for entry in &entries {
            follow(&mut membership, entry)?;
            if let LogPayload::Records(list) = &entry.payload {
                records.extend((0..).zip(list.iter()).map(|(slot, record)| AppliedRecord {
                    index: entry.index,
                    slot,
                    record: record.clone(),
                }));
            }
            last = Some(types::log_id_from_bytes(&entry.meta)?);
            next = entry.index + 1;
        }
        written(|done| target.append(shard, entries, done)).await?;
        // Apply each batch right away, because the journal keeps unapplied entries in memory.
        let applied = Applied {
            index: next - 1,
            state: types::applied_to_bytes(last, &membership)?,
        };
        target.apply(shard, records, applied);
        target
            .wait_indexed(shard, target.last_position(shard)?)
            .await?;
        progress(next as f64 / end as f64);
    }
    Ok(())
}

/// Appends `records`, and then a membership whose only voter is `node`. Both entries get a new term, later than any
/// that this replica has seen.
pub async fn make_sole_voter(
    journal: &Journal,
    shard: ShardId,
    node: NodeId,
    end: LogEnd,
    records: Vec<Record>,
) -> Result<(), LogError> {
    let vote = journal.read_vote(shard)?;
    let vote = vote.map(|vote| types::vote_from_bytes(&vote)).transpose()?;
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(end.term) + 1;
    // Store the vote under a later term than the new entries, so that the node never leads in their term.
    let vote = types::vote_to_bytes(&RaftVote::new(term + 1, node))?;
    written(|done| journal.save_vote(shard, vote, done)).await?;
    let nodes = BTreeMap::from([(node, BasicNode::default())]);
    let membership = RaftMembership::new(vec![BTreeSet::from([node])], nodes).map_err(|_| {
        CodecError::Encode(bincode::error::EncodeError::Other(
            "invalid raft membership",
        ))
    })?;
    let membership = types::payload_to_bytes(&EntryPayload::Membership(membership))?;
    let payloads = [
        LogPayload::Records(Arc::from(records)),
        LogPayload::Other(membership.unwrap_or_default()),
    ];
    let mut entries = Vec::new();
    for (index, payload) in (end.index + 1..).zip(payloads) {
        entries.push(LogEntry {
            index,
            meta: types::log_id_to_bytes(RaftLogId::new_term_index(term, index))?,
            payload,
        });
    }
    Ok(written(|done| journal.append(shard, entries, done)).await?)
}
