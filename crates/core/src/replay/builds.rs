//! Tracks which build (compiled binary) wrote a snapshot, and so whether to trust it.
//!
//! A build with a faulty `evolve` writes wrong snapshots, which must not stay in use after that build is replaced.
//! So a saved snapshot ends with its build's id. A build trusts its own snapshots. It may use an earlier build's
//! snapshot only until it has replayed the stream itself (see `snapshots`). It never uses the snapshots of a
//! rolled-back build.
//!
//! Invariant: a snapshot carries a build's id only if that build folded all of the snapshot's events.

use crate::format::codec;

/// The id for binaries that write no id into snapshots, such as release 0.2.0.
const UNSIGNED: u64 = 0;
/// How many earlier binaries are remembered. Snapshots of older ones are not used.
const MAX_EARLIER: usize = 1_000;

/// The ids of the running binary and of the binaries that ran on the same journal before it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Builds {
    running: u64,
    /// Oldest first.
    earlier: Vec<u64>,
}

/// Which code wrote a snapshot, from most to least trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SnapshotOrigin {
    Running,
    Earlier,
    RolledBack,
}

impl Builds {
    /// The value to use for a journal that does not track which binary wrote a snapshot.
    pub const ONE: Self = Self {
        running: UNSIGNED,
        earlier: Vec::new(),
    };

    /// Appends the id `running` to a stored [`Self::history`]. If the id is already listed, this is a rollback, and
    /// the ids after it are dropped.
    #[must_use]
    pub fn after(history: &[u64], running: u64) -> Self {
        let earlier = history.split(|build| *build == running).next();
        let earlier = earlier.unwrap_or_default();
        let forgotten = earlier.len().saturating_sub(MAX_EARLIER);
        Self {
            running,
            earlier: earlier.iter().skip(forgotten).copied().collect(),
        }
    }

    /// The ids to persist for the next start.
    #[must_use]
    pub fn history(&self) -> Vec<u64> {
        [&self.earlier[..], &[self.running]].concat()
    }

    pub fn running(&self) -> u64 {
        self.running
    }

    pub fn sign(&self, mut snapshot: Vec<u8>) -> Vec<u8> {
        if self.running != UNSIGNED {
            snapshot.extend_from_slice(&self.running.to_le_bytes());
        }
        snapshot
    }

    pub(crate) fn maker_of(&self, snapshot: &[u8]) -> SnapshotOrigin {
        self.maker(split(snapshot).1)
    }

    pub fn maker(&self, build: u64) -> SnapshotOrigin {
        if build == self.running {
            SnapshotOrigin::Running
        } else if build == UNSIGNED || self.earlier.contains(&build) {
            SnapshotOrigin::Earlier
        } else {
            SnapshotOrigin::RolledBack
        }
    }
}

/// Splits a snapshot into its envelope and its binary's id.
pub(super) fn split(snapshot: &[u8]) -> (&[u8], u64) {
    match snapshot.split_last_chunk() {
        Some((envelope, build)) if codec::has_stated_length(envelope) => {
            (envelope, u64::from_le_bytes(*build))
        }
        _ => (snapshot, UNSIGNED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollback_ends_the_history_and_a_long_one_forgets_its_beginning() {
        assert_eq!(Builds::after(&[1, 2, 3], 4).history(), [1, 2, 3, 4]);
        assert_eq!(Builds::after(&[1, 2, 3], 3).history(), [1, 2, 3]);
        assert_eq!(Builds::after(&[1, 2, 3], 1).history(), [1]);
        let many: Vec<u64> = (1..=1_001).collect();
        assert_eq!(
            Builds::after(&many, 1_002).history(),
            (2..=1_002).collect::<Vec<_>>()
        );
    }
}
