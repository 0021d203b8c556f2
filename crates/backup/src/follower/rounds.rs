//! Divides the source's records into rounds of one batch per standby shard, never splitting a transaction.

use std::collections::BTreeSet;

use phalanx_actors::format::modules;
use phalanx_actors::format::record::Record;
use phalanx_actors::format::{erasure, group};
use phalanx_actors::hidden::{self, MODULES_TYPE};
use phalanx_actors::names::{Position, ShardId, StreamName};

use super::batch::Batch;
use super::error::CopyError;
use super::history::{self, LastCopied};
use super::mark::{self, Rest, State};
use super::plan::Plan;
use crate::cut::Cut;
use crate::rewrite::{self, Placement};

/// How many transactions or single records are rewritten before yielding to other tasks.
const GROUPS_PER_YIELD: u64 = 256;

/// A transaction or single record of a source shard, with the place where each record belongs in the standby.
type Group = (ShardId, Vec<(Record, Placement)>);

/// Reads the backup in rounds of one batch per standby shard. Discard it after an error or a cancelled call.
#[derive(Debug)]
pub(super) struct Rounds {
    plan: Plan,
    cut: Cut,
    batches: Vec<Batch>,
    /// The position and time of each source shard's last consumed record.
    positions: Vec<u64>,
    times_us: Vec<i64>,
    /// The records after which reading resumed, until their shards advance. The first object that follows is linked
    /// to no checksum, so the history is checked again once it is read.
    unlinked: Vec<LastCopied>,
    /// A deferred error. It is reported once the records that were read before it have been returned.
    error: Option<CopyError>,
    is_source_lost: bool,
    /// Streams whose tombstones were copied. Tracked only when taking over from a lost source cluster.
    pub(super) tombstones: BTreeSet<StreamName>,
    split_transactions: u64,
}

impl Rounds {
    /// Starts following the source's backup, after the positions that the standby has already copied.
    pub(super) async fn following(plan: &Plan, states: &[State]) -> Result<Self, CopyError> {
        history::check(plan, history::last_copied(plan, states)).await?;
        let from = mark::positions(states);
        let cut = plan.cut(&from, mark::revision(states), None).await?;
        Self::new(plan, states, cut, from)
    }

    /// Reads the remainder of the backup after the source cluster was lost. A retry also starts at `rest.from`: it
    /// must see every omitted record again, in order to omit the records that depend on it.
    pub(super) async fn of_rest(
        plan: &Plan,
        states: &[State],
        rest: &Rest,
    ) -> Result<Self, CopyError> {
        history::check(plan, history::last_copied(plan, states)).await?;
        let until = Some(rest.until.as_slice());
        let cut = plan.cut(&rest.from, rest.revision, until).await?;
        Ok(Self {
            is_source_lost: true,
            ..Self::new(plan, states, cut, rest.from.clone())?
        })
    }

    fn new(plan: &Plan, states: &[State], cut: Cut, from: Vec<u64>) -> Result<Self, CopyError> {
        Ok(Self {
            plan: plan.clone(),
            cut,
            batches: Batch::all(plan, states)?,
            times_us: vec![0; from.len()],
            positions: from,
            unlinked: history::last_copied(plan, states),
            error: None,
            is_source_lost: false,
            tombstones: BTreeSet::new(),
            split_transactions: 0,
        })
    }

    /// Like [`Self::next`], but looks for new objects first.
    pub(super) async fn poll(&mut self) -> Result<Option<Vec<Batch>>, CopyError> {
        Box::pin(self.cut.refresh()).await?;
        let round = Box::pin(self.next()).await;
        if !matches!(round, Ok(None)) {
            // Check the manifest again, in case the objects just read have a newer format. The source cluster updates
            // the manifest's format version before it writes such objects.
            self.plan.manifest().await?;
        }
        round
    }

    /// Builds the next round of batches from the objects that are already listed. Returns `None` if the round would
    /// change nothing.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Batch>>, CopyError> {
        let (mut groups, mut is_full, mut has_caught_up) = (0_u64, false, false);
        while !is_full && self.error.is_none() {
            match self.next_group().await {
                Ok(Some(group)) => {
                    is_full = self.add(group)?;
                    groups += 1;
                }
                Ok(None) => {
                    has_caught_up = self.cut.has_first_copy();
                    break;
                }
                Err(error) => self.error = Some(error),
            }
            if groups.is_multiple_of(GROUPS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
        }
        let catches_up = has_caught_up && self.batches.iter().any(|it| !it.state.has_caught_up);
        if groups == 0 && !catches_up {
            return self.error.take().map_or(Ok(None), Err);
        }
        let is_passed = |it: &mut LastCopied| self.positions[it.shard as usize] > it.position;
        let passed: Vec<LastCopied> = self.unlinked.extract_if(.., is_passed).collect();
        history::check(&self.plan, passed).await?;
        let mut round = Vec::new();
        for batch in &mut self.batches {
            batch.state.has_caught_up |= has_caught_up;
            round.push(batch.take(&self.positions, &self.times_us));
        }
        Ok(Some(round))
    }

    /// Describes the data that could not be copied after the source cluster was lost. Call this after reading the
    /// whole backup.
    pub(super) fn left_out(&self) -> Vec<String> {
        let mut lines: Vec<String> = self
            .cut
            .left_out()
            .iter()
            .map(ToString::to_string)
            .collect();
        if self.split_transactions > 0 && !self.plan.split_transactions {
            lines.push(format!(
                "{} of the source's transactions were split into single commands to fit this cluster's shards; \
                 their idempotency keys were dropped",
                self.split_transactions
            ));
        }
        lines
    }

    async fn next_group(&mut self) -> Result<Option<Group>, CopyError> {
        let Some((parent, records)) = self.cut.next(&mut |_| {}).await? else {
            return Ok(None);
        };
        let mut placed = Vec::with_capacity(records.len());
        for record in records {
            // Records of the hidden retry streams must be renumbered. Use 1 as a placeholder, because only the shard's
            // leader knows the next sequence number.
            let record = rewrite::follow_aggregate(record, &self.plan.layout, |_| 1)?;
            let placement = self.place(parent, &record)?;
            placed.push((record, placement));
        }
        Ok(Some((parent, placed)))
    }

    /// Decides where a record of the source shard `parent` goes in the standby. Fails if the standby cannot store
    /// it.
    fn place(&self, parent: ShardId, record: &Record) -> Result<Placement, CopyError> {
        let position = Position {
            shard: parent,
            number: record.first_position,
        };
        if record.last_position() >= self.plan.timeline {
            return Err(CopyError::PositionsExhausted(position));
        }
        let kind = record.stream.aggregate_type();
        if kind == MODULES_TYPE && !modules::is_code(record) {
            return Ok(Placement::Local);
        }
        match rewrite::place(record, &self.plan.layout)? {
            Placement::Shard(_) if record.stream.is_hidden() && hidden::find(kind).is_none() => {
                let kind = kind.to_owned();
                Err(CopyError::UnknownType { position, kind })
            }
            Placement::Shard(shard) if self.plan.parent_of(shard) != parent => {
                Err(CopyError::Misplaced(position))
            }
            Placement::SplitHeader if !self.plan.split_transactions && !self.is_source_lost => {
                let participants = group::participants(record)?;
                let types: BTreeSet<&str> = participants
                    .iter()
                    .map(StreamName::aggregate_type)
                    .collect();
                let types = types.into_iter().collect::<Vec<&str>>().join(", ");
                Err(CopyError::Split { position, types })
            }
            placement => Ok(placement),
        }
    }

    /// Adds a transaction or single record to the batches that it belongs in. Returns whether one of them is now
    /// full.
    fn add(&mut self, (parent, records): Group) -> Result<bool, CopyError> {
        let (parent, parents) = (parent as usize, self.positions.len());
        let mut is_full = false;
        for (record, placement) in records {
            let children = match placement {
                Placement::Shard(shard) => shard as usize..shard as usize + 1,
                _ => parent..self.batches.len(),
            };
            for batch in self.batches[children].iter_mut().step_by(parents) {
                batch.copy(&record, &placement)?;
                is_full |= batch.contents.bytes >= self.plan.batch_bytes;
            }
            self.positions[parent] = record.last_position();
            self.times_us[parent] = record.time_us;
            self.split_transactions += u64::from(matches!(placement, Placement::SplitHeader));
            if self.is_source_lost && erasure::is_tombstone(&record) {
                self.tombstones.insert(record.stream);
            }
        }
        Ok(is_full)
    }
}
