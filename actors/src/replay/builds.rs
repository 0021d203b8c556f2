//! Which build made a snapshot, and so whether this build may start from it.
//!
//! A build with a faulty `evolve` writes wrong snapshots, which must not outlive it. So a saved snapshot ends in
//! its build's id. That build trusts it. A later build uses it at most until it has replayed the stream (see
//! `snapshots`), and snapshots of a rolled-back build are never used.
//!
//! Invariant: a snapshot is signed only by the code that has folded all of its events.

use crate::format::codec;

/// Stands for every build that signs nothing, such as release 0.2.0.
const UNSIGNED: u64 = 0;
/// How many earlier builds are remembered. Snapshots of older ones are not used.
const MAX_EARLIER: usize = 1_000;

/// The running build, and those that led up to it on one journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Builds {
    running: u64,
    /// Oldest first.
    earlier: Vec<u64>,
}

/// Who made a snapshot, from the most trusted to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Maker {
    Running,
    Earlier,
    RolledBack,
}

impl Builds {
    /// For a journal that does not distinguish builds.
    pub const ONE: Self = Self {
        running: UNSIGNED,
        earlier: Vec::new(),
    };

    /// Appends `running` to a stored [`Self::history`]. If it is already listed, the later builds were rolled back.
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

    /// What to store for the next start.
    #[must_use]
    pub fn history(&self) -> Vec<u64> {
        [&self.earlier[..], &[self.running]].concat()
    }

    pub(crate) fn running(&self) -> u64 {
        self.running
    }

    pub(crate) fn sign(&self, mut snapshot: Vec<u8>) -> Vec<u8> {
        if self.running != UNSIGNED {
            snapshot.extend_from_slice(&self.running.to_le_bytes());
        }
        snapshot
    }

    pub(crate) fn maker_of(&self, snapshot: &[u8]) -> Maker {
        self.maker(split(snapshot).1)
    }

    pub(crate) fn maker(&self, build: u64) -> Maker {
        if build == self.running {
            Maker::Running
        } else if build == UNSIGNED || self.earlier.contains(&build) {
            Maker::Earlier
        } else {
            Maker::RolledBack
        }
    }
}

/// A snapshot's envelope, and the id of its build.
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
