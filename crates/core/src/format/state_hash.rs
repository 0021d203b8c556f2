//! An eight-byte hash of an aggregate's state, as computed by the binary that stored an event.
//!
//! Most records carry the hash of their resulting state. A later binary replays the same events and
//! compares hashes to find the first event that it interprets differently; see `verify`. Only a fixed
//! number of state bytes is hashed per command on average, so records of large states carry a hash
//! only occasionally. A failure to hash never fails the command.

use serde::Serialize;

use super::codec::CodecError;
use super::payload::Encoding;
use crate::api::aggregate::Aggregate;
use crate::replay::fold::guarded;
use crate::replay::rules::{DynState, Native, Rules};

/// The hashing budget per record, in state bytes.
const BYTES_PER_RECORD: usize = 256;

/// The hash of the state that a record's events produced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateHash {
    /// The version of the state's shape. Hashes of different versions cannot be compared.
    pub state_version: u16,
    /// xxh3-64 of the state in bincode, or in MessagePack where bincode cannot write it.
    pub hash: u64,
}

impl StateHash {
    /// The encoded length: version, hash (LE).
    pub(crate) const LEN: usize = 10;

    /// Hashes a state.
    ///
    /// # Errors
    /// When the state cannot be represented.
    pub fn of<A: Aggregate>(state: &A::State) -> Result<Self, CodecError> {
        let version = Native::<A>::default().state_version();
        Ok(Self::of_bytes(version, &encode(state, 0)?))
    }

    pub fn by(rules: &dyn Rules, state: &DynState) -> Result<Self, CodecError> {
        let bytes = rules.state_bytes(state, 0)?;
        Ok(Self::of_bytes(rules.state_version(), &bytes))
    }

    fn of_bytes(state_version: u16, bytes: &[u8]) -> Self {
        Self {
            state_version,
            hash: xxhash_rust::xxh3::xxh3_64(bytes),
        }
    }

    pub(crate) fn append(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.state_version.to_le_bytes());
        out.extend_from_slice(&self.hash.to_le_bytes());
    }

    pub(crate) fn read(bytes: &[u8; Self::LEN]) -> Self {
        let [v0, v1, hash @ ..] = *bytes;
        Self {
            state_version: u16::from_le_bytes([v0, v1]),
            hash: u64::from_le_bytes(hash),
        }
    }
}

/// Hashes one aggregate's states within a byte budget.
#[derive(Debug, Clone, Default)]
pub struct Hasher {
    /// The encoded size of the last hashed state, which estimates the cost of the next hash.
    last_bytes: usize,
    /// The accumulated budget, in bytes.
    budget_bytes: usize,
    /// The aggregate type's state version, cached on first use.
    state_version: Option<u16>,
}

impl Hasher {
    /// Makes the next record carry a hash, whatever it costs.
    pub fn make_due(&mut self) {
        self.budget_bytes = self.last_bytes;
    }

    /// Whether the budget covers the next record's state.
    pub fn is_due(&self) -> bool {
        self.budget_bytes.saturating_add(BYTES_PER_RECORD) >= self.last_bytes
    }

    /// Hashes `state`, the result of the next record. Returns `None` if the accumulated budget does not yet cover
    /// a hash, or if encoding fails.
    pub fn next(&mut self, rules: &dyn Rules, state: &DynState) -> Option<StateHash> {
        if !self.is_due() {
            self.budget_bytes += BYTES_PER_RECORD;
            return None;
        }
        self.budget_bytes = 0;
        let bytes = guarded(|| Ok(rules.state_bytes(state, self.last_bytes).ok())).ok()??;
        self.last_bytes = bytes.len();
        let version = *self
            .state_version
            .get_or_insert_with(|| rules.state_version());
        Some(StateHash::of_bytes(version, &bytes))
    }
}

/// The size of a state's encoding in bytes; 0 if the state cannot be encoded.
pub fn encoded_len(rules: &dyn Rules, state: &DynState) -> usize {
    guarded(|| Ok(rules.state_bytes(state, 0).map_or(0, |bytes| bytes.len()))).unwrap_or(0)
}

/// Encodes a state for hashing. The bytes need not round-trip.
pub(crate) fn encode<S: Serialize>(state: &S, capacity: usize) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::with_capacity(capacity.max(64));
    if Encoding::Bincode.append(&mut bytes, state).is_err() {
        bytes.clear();
        Encoding::MessagePack.append(&mut bytes, state)?;
    }
    Ok(bytes)
}
