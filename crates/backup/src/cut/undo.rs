//! Decides which records a restore drops to undo erasures.
//!
//! An erasure's *cascade* is everything that its tombstone caused. It has one *branch* for each of the tombstone's
//! effects: the outcome of that effect, and all that the outcome caused in turn, up to the next undone tombstone.
//!
//! Invariant: an undo drops no event but tombstones and their branches. A branch stays if a record that stays depends
//! on it, such as a later event of the same aggregate. That is known only at the end, so the backup is read twice.
//! A branch stays whole, because any effect whose outcome was dropped would run again.

use std::collections::{HashMap, HashSet};

use phalanx_actors::effects::claims::{Claim, ClaimEvent};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects;
use phalanx_actors::format::erasure;
use phalanx_actors::format::group;
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::format::unique::{ClaimChange, UniqueClaim};
use phalanx_actors::hidden::{BOOKKEEPING_TYPE, UNIQUE_TYPE};
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::fold;

use crate::erasure::{KeptRecord, Remains, TakenValue, is_undoable, is_visible};

/// One branch of a cascade.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Branch {
    erased: StreamName,
    /// The position of the branch's first record.
    root: Position,
}

/// The state of one pass over a backup. The default undoes nothing.
#[derive(Debug, Default)]
pub(super) struct Undo {
    /// The streams whose erasure is undone.
    streams: HashSet<StreamName>,
    /// The branches that stay, as the first pass has found them.
    kept: HashSet<Branch>,
    tombstones: HashMap<Position, StreamName>,
    /// The branch of each position that belongs to a cascade.
    branches: HashMap<Position, Branch>,
    /// The streams whose latest record belongs to a cascade.
    latest: HashMap<StreamName, Branch>,
    /// The branches that a record outside all cascades depends on.
    needed: HashSet<Branch>,
    /// For each branch, the branches that its records depend on.
    needs: HashMap<Branch, Vec<Branch>>,
    kept_records: Vec<KeptRecord>,
    /// The streams that were erased by an effect which stays.
    pending_again: Vec<StreamName>,
    /// The claims and unique values that an erasure has freed and that stay freed, with the erased aggregate.
    freed: Vec<(StreamName, StreamName)>,
    /// The current holders of each of those.
    holders: HashMap<StreamName, Vec<String>>,
}

impl Undo {
    pub(super) fn first_pass(streams: HashSet<StreamName>) -> Self {
        Self {
            streams,
            ..Self::default()
        }
    }

    pub(super) fn second_pass(self) -> Self {
        Self {
            kept: self.needed_branches(),
            ..Self::first_pass(self.streams)
        }
    }

    /// Whether this pass has kept every branch that is needed. Only a backup that has grown since the first pass
    /// makes this false.
    pub(super) fn is_consistent(&self) -> bool {
        self.needed_branches().is_subset(&self.kept)
    }

    fn needed_branches(&self) -> HashSet<Branch> {
        let mut found = HashSet::new();
        let mut open = Vec::from_iter(&self.needed);
        while let Some(branch) = open.pop() {
            if found.insert(branch.clone()) {
                open.extend(self.needs.get(branch).into_iter().flatten());
            }
        }
        found
    }

    /// Whether to drop a transaction or single record. Call it for all that the cut keeps, dependencies first.
    pub(super) fn drops(&mut self, shard: ShardId, records: &[Record]) -> Result<bool, CodecError> {
        let Some(first) = records.first().filter(|_| !self.streams.is_empty()) else {
            return Ok(false);
        };
        let number = first.first_position;
        let position = Position { shard, number };
        if erasure::is_stub(first) {
            // A purge has begun, so the stream stays erased.
            self.streams.remove(&first.stream);
        }
        if is_undoable(first) && self.streams.contains(&first.stream) {
            let cause = effects::section(first)?.cause;
            if cause.is_some_and(|it| !self.is_dropped(&it.position)) {
                self.pending_again.push(first.stream.clone());
            }
            self.tombstones.insert(position, first.stream.clone());
            return Ok(true);
        }
        let mut dependencies = Vec::new();
        for record in records {
            dependencies.extend(effects::dependencies(record)?);
        }
        let branch = self.branch_of(position, records)?;
        if records.iter().all(is_bookkeeping) {
            // A receipt or a settlement changes no aggregate, so it keeps no branch. A rejected command stays
            // rejected, and an effect whose outcome is dropped is pending again.
            return Ok(match &branch {
                Some(branch) => !self.kept.contains(branch),
                None => dependencies.iter().any(|it| self.is_dropped(it)),
            });
        }
        self.link(shard, records, &dependencies, branch.as_ref())?;
        if branch.as_ref().is_some_and(|it| !self.kept.contains(it)) {
            return Ok(true);
        }
        for record in records {
            self.note_kept(record, &dependencies, branch.as_ref())?;
        }
        Ok(false)
    }

    fn is_dropped(&self, position: &Position) -> bool {
        let branch = self.branches.get(position);
        self.tombstones.contains_key(position) || branch.is_some_and(|it| !self.kept.contains(it))
    }

    /// The branch that the records at `root` begin or continue, if any.
    fn branch_of(&self, root: Position, records: &[Record]) -> Result<Option<Branch>, CodecError> {
        for record in records {
            if let Some(cause) = effects::section(record)?.cause {
                let erased = self.tombstones.get(&cause.position).cloned();
                let begun = erased.map(|erased| Branch { erased, root });
                return Ok(begun.or_else(|| self.branches.get(&cause.position).cloned()));
            }
        }
        Ok(None)
    }

    /// Notes which branches the records depend on, and adds them to their own `branch`.
    fn link(
        &mut self,
        shard: ShardId,
        records: &[Record],
        dependencies: &[Position],
        branch: Option<&Branch>,
    ) -> Result<(), CodecError> {
        let named = dependencies.iter().filter_map(|it| self.branches.get(it));
        let mut needs: Vec<Branch> = named.cloned().collect();
        for record in records {
            needs.extend(self.latest.remove(&record.stream));
            for participant in group::participants(record)? {
                needs.extend(self.latest.get(&participant).cloned());
            }
        }
        let Some(branch) = branch else {
            self.needed.extend(needs);
            return Ok(());
        };
        self.needs.entry(branch.clone()).or_default().extend(needs);
        for record in records.iter().filter(|it| !is_bookkeeping(it)) {
            if erasure::is_tombstone(record) {
                // This erasure is final, so its branch cannot be dropped.
                self.needed.insert(branch.clone());
            }
            self.latest.insert(record.stream.clone(), branch.clone());
            for number in record.first_position..=record.last_position() {
                let position = Position { shard, number };
                self.branches.insert(position, branch.clone());
            }
        }
        Ok(())
    }

    /// Collects what the report says about a record that stays.
    fn note_kept(
        &mut self,
        record: &Record,
        dependencies: &[Position],
        branch: Option<&Branch>,
    ) -> Result<(), CodecError> {
        let stream = &record.stream;
        let former_holders: Vec<&StreamName> = match erasure::claims::is_claim(stream) {
            true => {
                let tombstones = dependencies.iter().filter_map(|it| self.tombstones.get(it));
                tombstones.collect()
            }
            false => Vec::new(),
        };
        if !former_holders.is_empty() || self.holders.contains_key(stream) {
            self.holders.insert(stream.clone(), holders(record)?);
        }
        let freed = former_holders.into_iter().cloned();
        self.freed.extend(freed.map(|it| (stream.clone(), it)));
        if let Some(branch) = branch.filter(|_| is_visible(stream)) {
            self.kept_records.push(KeptRecord {
                aggregate: stream.to_string(),
                sequence_number: record.first_sequence,
                command: RecordView::open(&record.bytes)?.head.command.to_owned(),
                erasure: branch.erased.to_string(),
            });
        }
        Ok(())
    }

    /// What stays of the undone erasures. Call this after the second pass.
    pub(super) fn remains(&self) -> Remains {
        let mut remains = Remains {
            kept_cascades: self.kept_records.clone(),
            pending_again: (self.pending_again.iter())
                .filter(|it| is_visible(it))
                .map(ToString::to_string)
                .collect(),
            ..Remains::default()
        };
        for (claim, erased) in &self.freed {
            let is_unique = claim.aggregate_type() == UNIQUE_TYPE;
            let name = |holder: &String| match is_unique {
                true => format!("{}/{holder}", erased.aggregate_type()),
                false => holder.clone(),
            };
            let holders = self.holders.get(claim).into_iter().flatten();
            let value = TakenValue {
                aggregate: erased.to_string(),
                holders: holders.map(name).collect(),
            };
            if is_unique {
                remains.shared_values.push(value);
            } else if !value.holders.contains(&value.aggregate) {
                remains.lost_claims.push(value);
            }
        }
        remains
    }
}

fn is_bookkeeping(record: &Record) -> bool {
    record.stream.aggregate_type() == BOOKKEEPING_TYPE
}

/// Who holds a value after this record of its claim. A unique value lists ids, and a claim has `type/id`.
fn holders(record: &Record) -> Result<Vec<String>, CodecError> {
    let view = RecordView::open(&record.bytes)?;
    if record.stream.aggregate_type() == UNIQUE_TYPE {
        let events = fold::decode_events::<UniqueClaim>(&view)?;
        return Ok(match events.last().and_then(|it| it.events().last()) {
            Some(ClaimChange::Listed { holders, .. }) => holders.clone(),
            None => Vec::new(),
        });
    }
    let events = fold::decode_events::<Claim>(&view)?;
    Ok(match events.last().and_then(|it| it.events().last()) {
        Some(ClaimEvent::Claimed { owner }) => vec![owner.clone()],
        Some(ClaimEvent::Released {}) | None => Vec::new(),
    })
}
