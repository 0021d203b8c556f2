//! Writes the log of a new shard offline, as a Raft group of one voter would have left it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::{BasicNode, EntryPayload};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_journal::{Applied, AppliedRecord, Done, Journal, LogEntry, LogPayload};
use phalanx_net::NodeId;

use super::types::{self, RaftLogId, RaftMembership, RaftStoredMembership, RaftVote};

/// The Raft term of the entries that hold records. The membership entry is in term 0, as after a bootstrap.
const TERM: u64 = 1;

/// Appends to an empty shard that no Raft group is using. Entries are marked as applied immediately, so do not use the
/// journal until every append has called its `done` callback.
#[derive(Debug)]
pub struct LogSeed {
    journal: Journal,
    shard: ShardId,
    membership: RaftStoredMembership,
    next_index: u64,
}

impl LogSeed {
    /// Writes the vote, and the entry that makes `node` the only voter.
    pub fn begin(
        journal: Journal,
        shard: ShardId,
        node: NodeId,
        done: Done,
    ) -> Result<Self, CodecError> {
        let voters = vec![BTreeSet::from([node])];
        let nodes = BTreeMap::from([(node, BasicNode::default())]);
        let membership = RaftMembership::new(voters, nodes).map_err(|_| {
            CodecError::Encode(bincode::error::EncodeError::Other(
                "invalid raft membership",
            ))
        })?;
        // Store the vote under a later term than the entries, so that the node never leads in their term.
        let vote = types::vote_to_bytes(&RaftVote::new(TERM + 1, node))?;
        // The result can be ignored: writes are ordered, so if this one fails, the next one reports the failure.
        journal.save_vote(shard, vote, Box::new(drop));
        let payload = types::payload_to_bytes(&EntryPayload::Membership(membership.clone()))?;
        let log_id = RaftLogId::new_term_index(0, 0);
        let mut seed = Self {
            journal,
            shard,
            membership: RaftStoredMembership::new(Some(log_id), membership),
            next_index: 0,
        };
        let payload = LogPayload::Other(payload.unwrap_or_default());
        seed.write(log_id, payload, Vec::new(), done)?;
        Ok(seed)
    }

    /// Appends `records` as one log entry. They must not be empty, and must start at the shard's next position.
    pub fn append(&mut self, records: Vec<Record>, done: Done) -> Result<(), CodecError> {
        let index = self.next_index;
        let applied = (0..).zip(&records).map(|(slot, record)| AppliedRecord {
            index,
            slot,
            record: record.clone(),
        });
        let applied = applied.collect();
        let payload = LogPayload::Records(Arc::from(records));
        self.write(
            RaftLogId::new_term_index(TERM, index),
            payload,
            applied,
            done,
        )
    }

    fn write(
        &mut self,
        log_id: RaftLogId,
        payload: LogPayload,
        records: Vec<AppliedRecord>,
        done: Done,
    ) -> Result<(), CodecError> {
        let index = self.next_index;
        let entry = LogEntry {
            index,
            meta: types::log_id_to_bytes(log_id)?,
            payload,
        };
        let state = types::applied_to_bytes(Some(log_id), &self.membership)?;
        self.journal.append(self.shard, vec![entry], done);
        self.journal
            .apply(self.shard, records, Applied { index, state });
        self.next_index += 1;
        Ok(())
    }
}
