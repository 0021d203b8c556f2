//! The high-water mark: how far each shard's log and votes are known to be durable. It is kept
//! outside the write-ahead log to detect a log that has lost its tail.
//!
//! Invariants: the mark never covers data that is not synced yet. It may lag, which only weakens the check.
//! When a log is truncated, the mark is lowered and synced in both slots before any row is removed. A corrupt
//! shard being discarded is marked as abandoned before its rows are deleted, and as empty afterwards.
//!
//! The file has two slots, each a copy of the mark, because with more than a few shards the mark exceeds the
//! disk's atomic write size. Writes go to the same slot until the next sync, and then to the other, so a power
//! loss can tear only one.

use phalanx_actors::format::codec::{self, CodecError, HEADER_LEN, ValueType};

use crate::write::shard::Shard;

/// The file's name in the data directory.
pub(crate) const FILE_NAME: &str = "mark";
/// Slots begin at multiples of this: writing one never touches a page of the other.
const ALIGNMENT: usize = 4096;
pub(crate) const SLOTS: usize = 2;
const SCHEMA: u16 = 1;

/// One shard's high-water mark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ShardMark {
    /// Index of the first log entry plus one; 0 when the log is empty.
    pub(crate) first: u64,
    /// Index of the last log entry plus one; 0 when the log is empty.
    pub(crate) end: u64,
    /// The number of votes saved so far.
    pub(crate) votes: u64,
}

impl ShardMark {
    /// The `end` of a shard that is being discarded. Every log ends before it and so seems to have lost its tail.
    /// That keeps the shard out of service, even after a crash, until the discard completes.
    const ABANDONED: u64 = u64::MAX;

    /// Records that the replica is being discarded, so that it stays out of service after a crash. The vote counter is
    /// kept.
    pub(crate) fn abandon(&mut self) {
        self.end = Self::ABANDONED;
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.end == Self::ABANDONED
    }
}

/// The high-water marks of all shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Marks {
    /// Grows with every write, to tell which of the file's two slots is newer.
    pub(crate) generation: u64,
    /// The slot that is written until the next sync. It is not stored.
    pub(crate) slot: usize,
    pub(crate) shards: Vec<ShardMark>,
}

impl Marks {
    /// The marks of an empty directory.
    pub(crate) fn new(shards: u32) -> Self {
        let shards = usize::try_from(shards).unwrap_or(0);
        Self {
            generation: 0,
            slot: 0,
            shards: vec![ShardMark::default(); shards],
        }
    }

    /// Advances the high-water marks, which may lag after a power loss, to the recovered logs' ends. A damaged
    /// shard's log appears empty, so its mark is unchanged.
    pub(crate) fn catch_up(&mut self, shards: &[Shard]) {
        for (mark, shard) in self.shards.iter_mut().zip(shards) {
            let log = shard.log.lock();
            if let (0, Some(first)) = (mark.first, log.first_index) {
                mark.first = first + 1;
            }
            mark.end = mark.end.max(log.written_end);
            mark.votes = mark.votes.max(log.votes);
        }
    }

    /// Switches to the other slot after a sync.
    pub(crate) fn synced(&mut self) {
        self.slot = (self.slot + 1) % SLOTS;
    }

    /// Encodes the marks: `generation, (first, end, votes) per shard`, u64 LE each.
    pub(crate) fn seal(&self) -> Result<Vec<u8>, CodecError> {
        let capacity = encoded_len(self.shards.len());
        let mut out = codec::draft(ValueType::Mark, SCHEMA, capacity, |out| {
            out.extend_from_slice(&self.generation.to_le_bytes());
            for shard in &self.shards {
                for number in [shard.first, shard.end, shard.votes] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
            }
            Ok(())
        })?;
        codec::finish(&mut out);
        Ok(out)
    }

    /// Encodes the mark file, filling both slots with consecutive generations.
    pub(crate) fn whole_file(&mut self) -> Result<Vec<u8>, CodecError> {
        let mut file = self.seal()?;
        file.resize(file.len().next_multiple_of(ALIGNMENT), 0);
        self.generation += 1;
        file.extend_from_slice(&self.seal()?);
        Ok(file)
    }

    fn open(bytes: &[u8], shards: usize) -> Result<Self, CodecError> {
        let (_, payload) = codec::open(ValueType::Mark, bytes)?;
        let mut numbers = payload
            .as_chunks::<8>()
            .0
            .iter()
            .map(|n| u64::from_le_bytes(*n));
        let mut next = || numbers.next().ok_or(CodecError::Short { len: bytes.len() });
        let generation = next()?;
        let mut marks = Vec::with_capacity(shards);
        for _ in 0..shards {
            marks.push(ShardMark {
                first: next()?,
                end: next()?,
                votes: next()?,
            });
        }
        Ok(Self {
            generation,
            slot: 0,
            shards: marks,
        })
    }
}

fn encoded_len(shards: usize) -> usize {
    HEADER_LEN + 8 + shards * 24
}

/// A slot's offset in the mark file. `len` is the length of the encoded `Marks`.
pub(crate) fn slot_offset(slot: usize, len: usize) -> u64 {
    let offset = slot * len.next_multiple_of(ALIGNMENT);
    u64::try_from(offset).unwrap_or(u64::MAX)
}

/// Splits a mark file into its slots; a missing slot is empty.
pub(crate) fn split(file: &[u8], shards: u32) -> [&[u8]; SLOTS] {
    let len = encoded_len(usize::try_from(shards).unwrap_or(0));
    let stride = len.next_multiple_of(ALIGNMENT);
    [0, stride].map(|at| file.get(at..at + len).unwrap_or_default())
}

/// Reads the newest valid slot; the next write goes to the other one.
///
/// # Errors
/// When neither slot is valid.
pub(crate) fn load(slots: [&[u8]; SLOTS], shards: u32) -> Result<Marks, CodecError> {
    let shards = usize::try_from(shards).unwrap_or(0);
    let damaged = |error: CodecError| {
        phalanx_base::warn!(%error, "one of the two copies of the log's high-water mark is damaged; using the other");
    };
    let (mut marks, slot) = match slots.map(|slot| Marks::open(slot, shards)) {
        [Ok(a), Ok(b)] if a.generation > b.generation => (a, 0),
        [Ok(_), Ok(b)] => (b, 1),
        [Ok(a), Err(error)] => {
            damaged(error);
            (a, 0)
        }
        [Err(error), Ok(b)] => {
            damaged(error);
            (b, 1)
        }
        [Err(error), Err(_)] => return Err(error),
    };
    marks.slot = slot;
    marks.synced();
    Ok(marks)
}

/// The file of an empty directory: both slots, generation 0 and 1.
///
/// # Errors
/// When there are too many shards to encode.
pub(crate) fn initial_file(shards: u32) -> Result<Vec<u8>, CodecError> {
    Marks::new(shards).whole_file()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::shard::LogState;

    /// A file whose newest slot is generation 2 (slot 0) with shard 1 at `end`.
    fn file(end: u64) -> Vec<u8> {
        let mut file = initial_file(2).unwrap();
        let mut marks = Marks::new(2);
        marks.generation = 2;
        marks.shards[1].end = end;
        let bytes = marks.seal().unwrap();
        let at = usize::try_from(slot_offset(0, bytes.len())).unwrap();
        file[at..at + bytes.len()].copy_from_slice(&bytes);
        file
    }

    #[test]
    fn the_newest_slot_counts() {
        let marks = load(split(&file(7), 2), 2).unwrap();
        assert_eq!((marks.shards[1].end, marks.slot), (7, 1));
    }

    #[test]
    fn a_mark_that_lagged_catches_up_with_the_disk_and_a_refused_shard_keeps_its_own() {
        let mut marks = Marks::new(2);
        marks.shards[1].end = 9;
        let mut log = LogState::default();
        log.first_index = Some(0);
        log.written_end = 7;
        log.votes = 2;
        let found = [Shard::new(0, log, 0), Shard::new(1, LogState::default(), 0)];
        marks.catch_up(&found);
        let caught_up = ShardMark {
            first: 1,
            end: 7,
            votes: 2,
        };
        assert_eq!(marks.shards[0], caught_up);
        assert_eq!(marks.shards[1].end, 9);
    }

    #[test]
    fn a_torn_slot_leaves_the_other_and_two_are_an_error() {
        let mut torn = file(7);
        torn[20] ^= 1;
        assert_eq!(load(split(&torn, 2), 2).unwrap().generation, 1);
        let last = torn.len() - 1;
        torn[last] ^= 1;
        assert!(load(split(&torn, 2), 2).is_err());
        assert!(load(split(&[], 2), 2).is_err());
    }
}
