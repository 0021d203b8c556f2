//! Tracks the encoded size of a state in memory. The state is measured again only after enough new events, so
//! the cost of measuring stays proportional to the bytes appended.

use crate::format::state_hash::encoded_len;
use crate::replay::rules::{DynState, Rules};

/// A state below this size takes less memory than its actor does, so the limit on the number of actors is
/// enough to bound the memory of such states.
const LARGE_STATE_BYTES: usize = 4096;

#[derive(Clone)]
pub(super) struct StateSize {
    measured: usize,
    /// Record bytes appended since the measurement.
    appended: usize,
}

impl StateSize {
    pub(super) fn new(measured: usize) -> Self {
        Self {
            measured,
            appended: 0,
        }
    }

    pub(super) fn of(rules: &dyn Rules, state: &DynState) -> Self {
        Self::new(encoded_len(rules, state))
    }

    /// Counts an appended record, and measures the state again once it could have grown by a quarter.
    pub(super) fn note_record(&mut self, record_bytes: usize, rules: &dyn Rules, state: &DynState) {
        self.appended += record_bytes;
        if self.appended >= LARGE_STATE_BYTES.max(self.measured / 4) {
            *self = Self::of(rules, state);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.measured
    }

    /// Bytes counted against the node's memory limit; 0 for a small state.
    pub(super) fn large_bytes(&self) -> usize {
        match self.measured {
            ..LARGE_STATE_BYTES => 0,
            large => large,
        }
    }
}
