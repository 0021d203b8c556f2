//! A *mark* is the record that ends each batch copied to a standby shard. It holds the copy's progress and the
//! batch's source positions.
//!
//! A mark's content is a version byte followed by bincode, so never reorder fields or variants. Marks are never
//! purged, so they must hold no event data.

use phalanx_actors::format::codec::{self, CodecError};
use phalanx_actors::format::phase::{Mark, Predecessor};
use phalanx_actors::names::ShardId;
use phalanx_outbox::restore::Location;
use serde::{Deserialize, Serialize};

use super::error::CopyError;
use super::purge_request::PurgeRequest;

const VERSION: u8 = 1;

/// A copied record's distance from the previous one in the source log, and its event count.
pub(super) type Move = (u64, u32);

/// What one shard of the standby has copied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// One position per source shard. For the source shard that this shard copies, it is the position copied so
    /// far. For each other source shard, it is an upper bound on the positions that the copied records depend on.
    /// Views also read this field, through [`phalanx_actors::format::phase::copy_progress`].
    pub(super) cut: Vec<u64>,
    /// The timestamp of the last source record processed.
    pub(super) time_us: i64,
    pub(super) seal: Option<Seal>,
    /// The clusters that the source itself took over from in earlier switches.
    pub(super) predecessors: Vec<Predecessor>,
    pub(super) purge: Option<PurgeRequest>,
    pub(super) has_tombstone: bool,
    /// The newest generation of the source's subscription state that has been copied to this shard.
    pub(super) generation: u64,
    /// The newest module revision whose code is in this shard.
    pub(super) revision: u64,
    /// The last sequence number of the stream into which this shard's bookkeeping records are copied.
    pub(super) bookkeeping: u64,
    pub(super) has_caught_up: bool,
    pub(super) end: Option<End>,
    /// Describes what the promotion left out. Only the shard's final batch sets this.
    pub(super) left_out: Option<Vec<String>>,
}

/// The record that has sealed a source shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seal {
    pub(super) number: u64,
    pub(super) position: u64,
}

/// Why the standby stops copying: its source cluster was sealed or lost, or the standby becomes a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Sealed,
    Lost,
    Drill,
}

/// The decisions that a promotion makes about how to finish copying the source's backup. They are stored before they
/// are carried out, so that a retry has the same result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct End {
    pub(super) ending: Ending,
    pub(super) time_us: i64,
    /// The part of the backup still to be copied. `None` unless the source is lost and its store works.
    pub(super) rest: Option<Rest>,
}

/// The part of a lost source's backup that was not copied when the promotion began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rest {
    pub(super) from: Vec<u64>,
    /// The newest module revision whose code the standby had copied when it reached the positions in `from`.
    pub(super) revision: u64,
    pub(super) until: Vec<u64>,
}

impl State {
    pub(super) fn empty(source_shards: u32) -> Self {
        Self {
            cut: vec![0; source_shards as usize],
            ..Self::default()
        }
    }

    pub(super) fn position(&self, source_shard: ShardId) -> u64 {
        self.cut.get(source_shard as usize).copied().unwrap_or(0)
    }

    pub(super) fn is_final(&self) -> bool {
        self.left_out.is_some()
    }
}

pub(super) fn encode(state: &State, moves: &[Move]) -> Result<Vec<u8>, CodecError> {
    let mut content = vec![VERSION];
    codec::append(&mut content, &(state, moves))?;
    Ok(content)
}

pub(super) fn decode(content: &[u8]) -> Result<(State, Vec<Move>), CopyError> {
    match content.split_first() {
        Some((&VERSION, rest)) => Ok(codec::from_bytes(rest)?),
        _ => Err(CopyError::NewerMark),
    }
}

/// For each source shard, the state of the slowest standby shard copying it. `states` is indexed by standby shard.
pub(super) fn slowest_children(states: &[State]) -> Vec<&State> {
    let parents = states.first().map_or(0, |it| it.cut.len());
    let mut slowest = Vec::new();
    for parent in 0..parents {
        let children = states.iter().skip(parent).step_by(parents);
        slowest.extend(children.min_by_key(|it| it.cut.get(parent).copied()));
    }
    slowest
}

/// For each source shard, the position up to which every standby shard that copies it has done so.
pub(super) fn positions(states: &[State]) -> Vec<u64> {
    let slowest = (0..).zip(slowest_children(states));
    slowest.map(|(parent, it)| it.position(parent)).collect()
}

pub(super) fn revision(states: &[State]) -> u64 {
    states.iter().map(|it| it.revision).max().unwrap_or(0)
}

/// Whether the most recent batches reached only some of the standby's shards. A copied record may then depend on a
/// record that was not copied.
pub(super) fn is_torn(states: &[State]) -> bool {
    let copied = positions(states);
    let is_ahead = |state: &State| state.cut.iter().zip(&copied).any(|(cut, has)| cut > has);
    states.iter().any(is_ahead)
}

/// Maps one batch's source positions to standby positions.
#[derive(Debug, Clone)]
pub(super) struct PositionMap {
    /// The number of the batch's `Mark`.
    pub(super) number: u64,
    /// The source position after the batch.
    pub(super) end: u64,
    /// The standby position before the batch.
    before: u64,
    moves: Vec<Move>,
}

impl PositionMap {
    pub(super) fn of(mark: &Mark, parent: ShardId) -> Result<Self, CopyError> {
        let (state, moves) = decode(&mark.content)?;
        let events: u64 = moves.iter().map(|(_, events)| u64::from(*events)).sum();
        Ok(Self {
            number: mark.number,
            end: state.position(parent),
            before: mark.position.saturating_sub(events + 1),
            moves,
        })
    }

    /// Translates the source position `wanted` into a standby position. Call this on the map of the first batch
    /// with `end >= wanted`.
    pub(super) fn locate(&self, wanted: u64) -> Location {
        let (mut old, mut position, mut is_exact) = (0_u64, self.before, false);
        for &(distance, events) in &self.moves {
            old += distance;
            let Some(offset) = wanted.checked_sub(old) else {
                break;
            };
            is_exact = offset < u64::from(events);
            position += offset.saturating_add(1).min(u64::from(events));
        }
        Location { position, is_exact }
    }
}
