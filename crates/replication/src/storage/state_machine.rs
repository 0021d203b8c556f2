//! The Raft state machine: applying a committed entry adds its events to the journal's index.
//!
//! The log already holds the events, so applying writes only index rows and the last applied log id, atomically.
//! After a crash, the entries after that log id are applied again, with the same result.

use std::io;

use futures_util::{Stream, StreamExt};
use openraft::entry::RaftEntry as _;
use openraft::storage::{
    EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta,
};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_base::util::failpoints::crash_point;
use phalanx_journal::{Applied, AppliedRecord, Journal};

use super::log_store::{codec_error, journal_error};
use super::types::{self, CommandBatch, RaftLogId, RaftStoredMembership, TypeConfig};

/// Records are applied in chunks of this size, and each chunk waits for the previous one to be indexed. This bounds
/// memory use after a crash, when a shard may have to reapply everything that was in the memtables.
const APPLIED_BYTES: usize = 4 << 20;

/// One shard's index, as openraft's state machine.
#[derive(Debug)]
pub(crate) struct ShardIndex {
    journal: Journal,
    shard: ShardId,
    last: Option<RaftLogId>,
    membership: RaftStoredMembership,
}

impl ShardIndex {
    /// Reads how far the shard was applied.
    ///
    /// # Errors
    /// When the stored applied state is damaged.
    pub(crate) fn open(journal: Journal, shard: ShardId) -> Result<Self, io::Error> {
        let stored = journal.applied(shard).map_err(journal_error)?;
        let (last, membership) = stored
            .map(|applied| types::applied_from_bytes(&applied.state))
            .transpose()
            .map_err(codec_error)?
            .unwrap_or_default();
        Ok(Self {
            journal,
            shard,
            last,
            membership,
        })
    }

    fn save(&self, records: Vec<AppliedRecord>) -> Result<(), io::Error> {
        let Some(last) = self.last else {
            return Ok(());
        };
        let applied = Applied {
            index: last.index(),
            state: types::applied_to_bytes(Some(last), &self.membership).map_err(codec_error)?,
        };
        self.journal.apply(self.shard, records, applied);
        Ok(())
    }

    fn snapshot(&self) -> Result<SnapshotOf<TypeConfig, Vec<u8>>, io::Error> {
        let bytes = types::applied_to_bytes(self.last, &self.membership).map_err(codec_error)?;
        Ok(Snapshot {
            meta: SnapshotMeta {
                last_log_id: self.last,
                last_membership: self.membership.clone(),
            },
            snapshot: bytes.to_vec(),
        })
    }
}

impl RaftStateMachine<TypeConfig> for ShardIndex {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = ShardSnapshot;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<RaftLogId>, RaftStoredMembership), io::Error> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut saved = 0;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let log_id = entry.log_id();
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(CommandBatch { records: batch, .. }) => {
                    bytes += batch.iter().map(|r| r.bytes.len()).sum::<usize>();
                    records.extend((0..).zip(batch.iter()).map(|(slot, record)| AppliedRecord {
                        index: log_id.index(),
                        slot,
                        record: record.clone(),
                    }));
                }
                EntryPayload::Membership(membership) => {
                    self.membership = RaftStoredMembership::new(Some(log_id), membership);
                }
            }
            self.last = Some(log_id);
            if let Some(responder) = responder {
                responder.send(());
            }
            if bytes >= APPLIED_BYTES {
                bytes = 0;
                let last: Option<&AppliedRecord> = records.last();
                let position = last.map_or(0, |applied| applied.record.last_position());
                self.save(std::mem::take(&mut records))?;
                // Wait only until the previous chunk of records is indexed, so that the current chunk is indexed
                // while the next is read.
                let before = std::mem::replace(&mut saved, position);
                let indexed = self.journal.wait_indexed(self.shard, before).await;
                // Ignore the error if this replica is damaged and only takes part in votes: it indexes nothing.
                if !self.journal.only_votes(self.shard) {
                    indexed.map_err(journal_error)?;
                }
            }
        }
        crash_point!("replication::before_apply");
        self.save(records)
    }

    async fn get_snapshot_builder(&mut self) -> ShardSnapshot {
        ShardSnapshot(Some(self.snapshot()))
    }

    /// Adopts another node's applied state. A snapshot carries no events, since they are replicated with the log. No
    /// node purges its log, so openraft should never need to send a snapshot.
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: Vec<u8>,
    ) -> Result<(), io::Error> {
        types::applied_from_bytes(&snapshot).map_err(codec_error)?;
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.save(Vec::new())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, Vec<u8>>>, io::Error> {
        match self.last {
            Some(_) => self.snapshot().map(Some),
            None => Ok(None),
        }
    }
}

/// A snapshot builder that holds an already finished snapshot.
#[derive(Debug)]
pub(crate) struct ShardSnapshot(Option<Result<SnapshotOf<TypeConfig, Vec<u8>>, io::Error>>);

impl RaftSnapshotBuilder<TypeConfig> for ShardSnapshot {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Vec<u8>>, io::Error> {
        self.0
            .take()
            .unwrap_or_else(|| Err(io::Error::other("the snapshot builder was already used")))
    }
}
