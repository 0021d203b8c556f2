//! Records each peer's incarnation, the random id of its data directory, on first contact (trust on first use).
//!
//! The incarnation is written to `data_dir/peers` and synced before the handshake succeeds. A known node id with a
//! different incarnation is always rejected, because a Raft voter that has lost its log may have lost entries it
//! acknowledged. Invariant: a recorded incarnation never changes while this node has a log.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use phalanx_actors::format::codec::{self, ValueType};
use phalanx_base::util::files::{open_and_restore, replace_with_backup};
use uuid::Uuid;

use crate::NodeId;

const FILE: &str = "peers";
const SCHEMA: u16 = 1;

/// Why an incarnation check failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KnownPeersError {
    /// The node id is already recorded with a different data directory id (incarnation).
    #[error("known as {known}")]
    Other {
        /// The recorded incarnation.
        known: Uuid,
    },
    /// The file could not be written.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The peer incarnations recorded in one data directory.
#[derive(Debug)]
pub(crate) struct KnownPeers {
    dir: PathBuf,
    known: Mutex<BTreeMap<NodeId, [u8; 16]>>,
}

impl KnownPeers {
    /// Reads the recorded incarnations; a new data directory has none.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let unseal = |bytes: &[u8]| codec::unseal(ValueType::Peers, bytes);
        let known = open_and_restore(&dir.join(FILE), unseal)?.unwrap_or_default();
        Ok(Self {
            dir: dir.to_owned(),
            known: Mutex::new(known),
        })
    }

    /// Checks a node's incarnation against the recorded one, or records it on first contact.
    pub(crate) fn check(&self, node: NodeId, incarnation: Uuid) -> Result<(), KnownPeersError> {
        let mut known = self.known.lock();
        if let Some(pinned) = known.get(&node) {
            let pinned = Uuid::from_bytes(*pinned);
            return if pinned == incarnation {
                Ok(())
            } else {
                Err(KnownPeersError::Other { known: pinned })
            };
        }
        let mut with = known.clone();
        with.insert(node, incarnation.into_bytes());
        self.save(&with)?;
        *known = with;
        Ok(())
    }

    /// Records a node's announced incarnation, unless one is already known.
    pub(crate) fn learn(&self, node: NodeId, incarnation: Uuid) {
        if let Err(error) = self.check(node, incarnation) {
            // Logging is enough, because handshakes with that node will fail with the same error.
            phalanx_base::debug!(node, %error, "failed to record the id of a member's data directory");
        }
    }

    /// Forgets all incarnations. Call only while this node has no log.
    pub(crate) fn clear(&self) -> io::Result<()> {
        let mut known = self.known.lock();
        self.save(&BTreeMap::new())?;
        known.clear();
        Ok(())
    }

    /// A node's recorded incarnation.
    pub(crate) fn of(&self, node: NodeId) -> Option<Uuid> {
        self.known.lock().get(&node).copied().map(Uuid::from_bytes)
    }

    fn save(&self, known: &BTreeMap<NodeId, [u8; 16]>) -> io::Result<()> {
        let bytes = codec::seal(ValueType::Peers, SCHEMA, known).map_err(io::Error::other)?;
        replace_with_backup(&self.dir.join(FILE), &bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_first_incarnation_stays_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (first, second) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let pins = KnownPeers::open(dir.path()).unwrap();
        assert_eq!(pins.of(7), None);
        pins.check(7, first).unwrap();
        pins.check(7, first).unwrap();
        assert!(
            matches!(pins.check(7, second), Err(KnownPeersError::Other { known }) if known == first)
        );

        let pins = KnownPeers::open(dir.path()).unwrap();
        assert!(matches!(
            pins.check(7, second),
            Err(KnownPeersError::Other { .. })
        ));
        pins.check(8, second).unwrap();
        assert_eq!(pins.of(8), Some(second));
    }

    #[test]
    fn a_damaged_file_is_reported_and_not_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        KnownPeers::open(dir.path())
            .unwrap()
            .check(7, Uuid::from_u128(1))
            .unwrap();
        let file = dir.path().join(FILE);
        let mut bytes = fs::read(&file).unwrap();
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        replace_with_backup(&file, &bytes).unwrap();
        assert!(
            KnownPeers::open(dir.path())
                .unwrap_err()
                .to_string()
                .contains("damaged")
        );
    }
}
