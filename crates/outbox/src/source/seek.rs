//! Where an operator moves a paused source, and what that skips or repeats.

use std::collections::BTreeMap;
use std::str::FromStr;

use jiff::Timestamp;
use phalanx_actors::request::Failure;
use serde::{Deserialize, Serialize};

use super::calls::{SourceError, not_ready};
use super::reader::{Reader, Topic};

/// Where a source continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SeekTarget {
    /// The oldest message of each partition.
    Start,
    /// After the last message of each partition.
    End,
    /// The first message of each partition at or after this time.
    Time(Timestamp),
    /// An offset in a topic that has only one partition.
    Offset(u64),
    /// Offsets by partition. The other partitions stay where they are.
    Offsets(BTreeMap<u32, u64>),
}

/// Text that is no [`SeekTarget`].
#[derive(Debug, thiserror::Error)]
#[error(
    "expected `start`, `end`, an offset, offsets of distinct partitions such as 0:17,3:908, or a time such as 2027-01-04T12:00:00Z"
)]
#[non_exhaustive]
pub struct InvalidSeekTarget;

impl FromStr for SeekTarget {
    type Err = InvalidSeekTarget;

    fn from_str(text: &str) -> Result<Self, InvalidSeekTarget> {
        match text {
            "start" => Ok(Self::Start),
            "end" | "now" => Ok(Self::End),
            _ => (text.parse().map(Self::Offset).ok())
                .or_else(|| parse_offsets(text).map(Self::Offsets))
                .or_else(|| text.parse().map(Self::Time).ok())
                .ok_or(InvalidSeekTarget),
        }
    }
}

fn parse_offsets(text: &str) -> Option<BTreeMap<u32, u64>> {
    let mut offsets = BTreeMap::new();
    for pair in text.split(',') {
        let (partition, offset) = pair.trim().split_once(':')?;
        if offsets
            .insert(partition.parse().ok()?, offset.parse().ok()?)
            .is_some()
        {
            return None;
        }
    }
    Some(offsets)
}

impl SeekTarget {
    /// The new offset of each partition that the target covers.
    pub(super) async fn resolve(
        &self,
        reader: &Reader,
        topic: &Topic,
    ) -> Result<BTreeMap<u32, u64>, SeekError> {
        let count = topic.partitions.len() + topic.unavailable.len();
        match self {
            Self::Offsets(offsets) => return checked(offsets.clone(), topic),
            Self::Offset(offset) if count == 1 => return checked([(0, *offset)].into(), topic),
            Self::Offset(_) => return Err(SeekRefusal::SeveralPartitions.into()),
            Self::Start | Self::End | Self::Time(_) => {}
        }
        if let Some(reason) = topic.unavailable.values().next() {
            return Err(not_ready(reason).into());
        }
        let mut offsets = BTreeMap::new();
        for &bounds in &topic.partitions {
            let offset = match self {
                Self::Time(time) => reader.offset_at(bounds, *time).await.map_err(not_ready)?,
                Self::Start => bounds.first,
                _ => bounds.end,
            };
            offsets.insert(bounds.partition, offset);
        }
        Ok(offsets)
    }
}

fn checked(offsets: BTreeMap<u32, u64>, topic: &Topic) -> Result<BTreeMap<u32, u64>, SeekError> {
    for (&partition, offset) in &offsets {
        if let Some(reason) = topic.unavailable.get(&partition) {
            return Err(not_ready(reason).into());
        }
        let bounds = topic.partitions.iter().find(|it| it.partition == partition);
        let bounds = bounds.ok_or(SeekRefusal::UnknownPartition(partition))?;
        let (first, end) = (bounds.first, bounds.end);
        if !(first..=end).contains(offset) {
            return Err(SeekRefusal::OutOfRange {
                partition,
                first,
                end,
            }
            .into());
        }
    }
    Ok(offsets)
}

/// Why a source was not moved.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SeekRefusal {
    #[error("the source is not paused; pause it first")]
    NotPaused,
    #[error("{0}; resume with `accept_gap=true` (`--accept-gap`) to read the topic from its start")]
    Replaced(String),
    #[error("the topic has several partitions, so name them, as in 0:17,3:908")]
    SeveralPartitions,
    #[error("the topic has no partition {0}")]
    UnknownPartition(u32),
    #[error("partition {partition} can continue only at offsets {first} to {end}")]
    OutOfRange {
        partition: u32,
        first: u64,
        end: u64,
    },
}

/// The error of a seek.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SeekError {
    #[error(transparent)]
    Refused(#[from] SeekRefusal),
    #[error(transparent)]
    Source(#[from] SourceError),
}

impl From<Failure> for SeekError {
    fn from(failure: Failure) -> Self {
        Self::Source(failure.into())
    }
}
