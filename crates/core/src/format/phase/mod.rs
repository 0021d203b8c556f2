//! The stored forms of a shard's *phase*, which decides what its leader accepts, and of *marks*, which record a
//! standby's progress after each copied batch. Every shard has one hidden stream for phases and one for marks.
//!
//! These types are stored as JSON and sent in bincode: never rename or reorder their fields or variants.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::names::{ShardId, StreamName};
use crate::format::codec::{self, CodecError};
use crate::format::record::{Draft, FLAG_GENERATED_KEY, Record, RecordHead, RecordView};
use crate::hidden::PHASE_TYPE;

/// How the name of every [`phase_stream`] begins.
const PHASE_STREAM_PREFIX: &str = "_phase\0phase.";

/// The phase of a shard, which determines what its leader accepts. A shard whose log has no phase record is `Serving`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// A standby whose log is still empty. Never stored.
    Unfounded,
    /// The shard copies another cluster's records.
    Standby(Origin),
    /// The shard accepts commands.
    Serving {
        /// The highest number of a cancelled `Seal` request, or 0. `Seal` requests up to this number are ignored.
        seal: u64,
        /// Set if the cluster began as a standby.
        promotion: Option<Promotion>,
    },
    /// The shard accepts no commands and stores only membership changes, so that a standby can take over.
    Sealed {
        /// The number of the request that sealed the shard, from 1.
        seal: u64,
        /// Set if the cluster began as a standby.
        promotion: Option<Promotion>,
    },
    /// The shard accepts commands for practice, while its source goes on serving. This phase is final.
    Drill(Promotion),
}

impl Default for Phase {
    fn default() -> Self {
        Self::Serving {
            seal: 0,
            promotion: None,
        }
    }
}

impl Phase {
    /// Whether the shard accepts commands.
    #[must_use]
    #[inline]
    pub fn is_serving(&self) -> bool {
        matches!(self, Self::Serving { .. } | Self::Drill(_))
    }

    /// Whether the shard belongs to a standby that was promoted only for practice.
    #[must_use]
    pub fn is_drill(&self) -> bool {
        matches!(self, Self::Drill(_))
    }

    /// Whether the shard belongs to a standby, even with an empty log.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        matches!(self, Self::Unfounded | Self::Standby(_))
    }

    /// The promotion, if the shard has had one.
    #[must_use]
    pub fn promotion(&self) -> Option<&Promotion> {
        match self {
            Self::Serving { promotion, .. } | Self::Sealed { promotion, .. } => promotion.as_ref(),
            Self::Drill(promotion) => Some(promotion),
            Self::Unfounded | Self::Standby(_) => None,
        }
    }

    /// The phase after a change; `None` if the change does not apply in this phase. Repeating a change has no effect.
    #[must_use]
    pub fn after(&self, change: &PhaseChange) -> Option<Self> {
        let promotion = self.promotion().cloned();
        match (self, change) {
            (Self::Unfounded, PhaseChange::Found { origin, .. }) => Some(Self::Standby(*origin)),
            (Self::Standby(_), PhaseChange::Promote(promotion)) => Some(Self::Serving {
                seal: 0,
                promotion: Some(promotion.clone()),
            }),
            (Self::Standby(_), PhaseChange::Drill(promotion)) => {
                Some(Self::Drill(promotion.clone()))
            }
            (
                Self::Serving { seal: last, .. } | Self::Sealed { seal: last, .. },
                &PhaseChange::Seal(seal),
            ) => (*last < seal).then_some(Self::Sealed { seal, promotion }),
            (Self::Sealed { seal: last, .. }, &PhaseChange::Unseal(seal)) => {
                (*last <= seal).then_some(Self::Serving { seal, promotion })
            }
            // An `Unseal` may arrive before its `Seal`. Record the number, so that the late `Seal` is ignored.
            (Self::Serving { seal: last, .. }, &PhaseChange::Unseal(seal)) => {
                (*last < seal).then_some(Self::Serving { seal, promotion })
            }
            _ => None,
        }
    }
}

/// The cluster that a standby copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The timeline of the source cluster: the position at which its current history began.
    pub source: u64,
    /// The source's shard count.
    pub source_shards: u32,
    /// A random number that tells two standbys of one name apart.
    pub instance: u64,
}

/// A sealed cluster whose entire history was copied here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// The timeline of that cluster: the position at which its history began.
    pub timeline: u64,
    /// For each shard of that cluster, the position of the record that sealed it.
    pub seals: Vec<u64>,
}

/// How a standby took over. It is the same in all shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The cluster that was copied.
    pub origin: Origin,
    /// When the promotion began, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// The sealed clusters that this one succeeds, oldest first; the last is the source. Empty if and only if the
    /// source was lost rather than sealed.
    pub predecessors: Vec<Predecessor>,
    /// For each shard, the position of its last record of copying progress (a `Mark`).
    pub ends: Vec<u64>,
    /// Descriptions of uncopied data, for the operator.
    pub left_out: Vec<String>,
}

/// A request to change a shard's phase; see [`Phase::after`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PhaseChange {
    /// Starts a standby's log.
    Found {
        /// The position of this record, which is the first in the standby's log. It also serves as the standby's
        /// timeline id.
        timeline: u64,
        /// The cluster to copy.
        origin: Origin,
    },
    /// Lets a standby accept commands.
    Promote(Promotion),
    /// Stops the shard from accepting commands, so that a standby can take over. An `Unseal` refers to this request by
    /// its number.
    Seal(u64),
    /// Cancels every `Seal` up to this number. A shard that one of them has stopped accepts commands again.
    Unseal(u64),
    /// Lets a standby accept commands for practice.
    Drill(Promotion),
}

/// The record that a standby writes after each batch of copied records, to note how far it has copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The record's sequence number in its stream.
    pub number: u64,
    /// The record's position in the standby's shard.
    pub position: u64,
    /// A version byte, the position up to which each source shard is copied, and then the copying task's own state.
    pub content: Vec<u8>,
}

/// The events of [`PHASE_TYPE`]. Each record holds one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PhaseEvent {
    /// The shard has a new phase.
    Changed {
        /// The phase.
        json: String,
    },
    /// A standby has copied a batch of records from its source cluster.
    Marked {
        /// How far the standby has copied, in encoded form.
        content: Vec<u8>,
    },
}

/// The stream of a shard's phase changes.
fn phase_stream(shard: ShardId, shards: u32) -> Result<StreamName, CodecError> {
    StreamName::in_shard(PHASE_TYPE, "phase", shard, shards).map_err(CodecError::encoding)
}

pub fn mark_stream(shard: ShardId, shards: u32) -> Result<StreamName, CodecError> {
    StreamName::in_shard(PHASE_TYPE, "mark", shard, shards).map_err(CodecError::encoding)
}

/// Whether a record changes its shard's phase.
#[must_use]
#[inline]
pub fn is_change(record: &Record) -> bool {
    record.stream.as_str().starts_with(PHASE_STREAM_PREFIX)
}

/// The phase that a record sets; `None` unless it [is a change](is_change).
///
/// # Errors
/// When the record is damaged, or a newer release wrote it.
pub fn phase_of(record: &Record) -> Result<Option<Phase>, CodecError> {
    if !is_change(record) {
        return Ok(None);
    }
    let PhaseEvent::Changed { json } = event_of(record)? else {
        return Err(CodecError::decoding("the record is not a phase change"));
    };
    let phase = serde_json::from_str(&json).map_err(CodecError::decoding)?;
    Ok(Some(phase))
}

/// The `Mark` in a record of [`PHASE_TYPE`].
///
/// # Errors
/// When the record is damaged, or is no mark.
pub fn mark_of(record: &Record) -> Result<Mark, CodecError> {
    let PhaseEvent::Marked { content } = event_of(record)? else {
        return Err(CodecError::decoding("not a standby progress record"));
    };
    Ok(Mark {
        number: record.first_sequence,
        position: record.first_position,
        content,
    })
}

/// Returns how far a standby had copied as of this record: the sum of the source positions in a `Mark`, or 0 for the
/// standby's first record. After a complete round of copying, all shards have the same value. Returns `None` for other
/// records and damaged ones.
#[must_use]
pub fn copy_progress(record: &Record) -> Option<u64> {
    if record.stream.aggregate_type() != PHASE_TYPE {
        return None;
    }
    if let Some(phase) = phase_of(record).ok()? {
        return phase.is_standby().then_some(0);
    }
    let mark = mark_of(record).ok()?;
    let (positions, _) = codec::take_borrowed::<Vec<u64>>(mark.content.get(1..)?).ok()?;
    Some(positions.into_iter().fold(0, u64::saturating_add))
}

fn event_of(record: &Record) -> Result<PhaseEvent, CodecError> {
    let view = RecordView::open(&record.bytes)?;
    let event = view.events().next();
    let event = event.ok_or_else(|| CodecError::decoding("the record has no event"))??;
    codec::from_bytes(event.bytes)
}

/// Builds the record for phase change number `sequence`. Its position is left at 0.
///
/// # Errors
/// When there is no such shard.
pub fn change_record(
    shard: ShardId,
    shards: u32,
    sequence: u64,
    time_us: i64,
    phase: &Phase,
) -> Result<Record, CodecError> {
    let json = serde_json::to_string(phase).map_err(CodecError::encoding)?;
    let stream = phase_stream(shard, shards)?;
    record(&stream, sequence, time_us, PhaseEvent::Changed { json })
}

/// Builds a record that holds `event`. Its position is left at 0.
pub fn record(
    stream: &StreamName,
    sequence: u64,
    time_us: i64,
    event: PhaseEvent,
) -> Result<Record, CodecError> {
    let head = RecordHead {
        stream: stream.as_str(),
        first_sequence: sequence,
        event_count: 1,
        time_us,
        command: "Record",
        key: "",
        fingerprint: [0; 16],
        flags: FLAG_GENERATED_KEY,
        traceparent: "",
    };
    Record::from_stored(Draft::new(&head, 1, &[event])?.finish(0))
}

#[cfg(test)]
mod tests;
