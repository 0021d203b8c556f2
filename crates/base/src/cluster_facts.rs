//! What a cluster's nodes have in common although their settings need not say it. A data directory remembers these
//! facts, and a joining node, a standby and a restore inherit them.
//!
//! They are not in the log, because a node needs them before it has one. They travel as JSON in places that release
//! 0.6.0 ignores: the file `facts`, a header of the handshake, and the backup's manifest. Never rename a field.
//!
//! Invariant: `has_policy` never turns false.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use phalanx_actors::format::codec::{self, ValueType};
use serde::{Deserialize, Serialize};

use crate::util::files::{open_and_restore, read_or_backup, replace_with_backup};

const FILE: &str = "facts";
/// The schema number in the file's envelope, which tells it from the other files of `ValueType::Format`.
const SCHEMA: u16 = 0x101;

/// Why a node without a policy serves no data.
pub const LACKS_POLICY: &str = "this node has no policy, but its data has been served under one; set \
    auth.policy_file, or auth.open = true to serve it to everybody";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterFacts {
    /// Whether the nodes run the sample types.
    pub has_samples: bool,
    /// Whether the data has ever been served under a policy.
    pub has_policy: bool,
}

impl ClusterFacts {
    /// Reads a data directory's facts without writing anything. `None` if it has recorded none.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        let path = data_dir.join(FILE);
        let bytes = match read_or_backup(&path, decode) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read,
        };
        let facts = bytes.and_then(|bytes| decode(&bytes));
        facts
            .map(Some)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    pub fn store(self, data_dir: &Path) -> io::Result<()> {
        let json = serde_json::to_string(&self)?;
        let bytes = codec::seal(ValueType::Format, SCHEMA, &json).map_err(io::Error::other)?;
        replace_with_backup(&data_dir.join(FILE), &bytes)
    }
}

fn decode(bytes: &[u8]) -> io::Result<ClusterFacts> {
    let json: String = codec::unseal(ValueType::Format, bytes).map_err(io::Error::other)?;
    Ok(serde_json::from_str(&json)?)
}

/// What a node takes from its directory, its peers or its source, where its settings are silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    pub shards: u32,
    #[serde(flatten)]
    pub facts: ClusterFacts,
}

impl Inheritance {
    pub const NEW_CLUSTER: Self = Self {
        shards: 1,
        facts: ClusterFacts {
            has_samples: false,
            has_policy: false,
        },
    };

    /// The defaults up to release 0.6.0, which tells no facts.
    pub const FORMER_DEFAULTS: Self = Self {
        shards: 8,
        facts: ClusterFacts {
            has_samples: true,
            has_policy: false,
        },
    };

    #[must_use]
    pub fn to_json(self) -> String {
        // Serializing a number and flags cannot fail.
        serde_json::to_string(&self).unwrap_or_default()
    }

    #[must_use]
    pub fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

/// The facts as a running node knows them.
#[derive(Debug, Default)]
pub struct KnownFacts {
    node: OnceLock<Node>,
    has_policy: AtomicBool,
    writing: Mutex<()>,
}

#[derive(Debug)]
struct Node {
    data_dir: PathBuf,
    has_samples: bool,
    may_serve_protected_data: bool,
}

impl KnownFacts {
    /// Sets the facts with which the node starts, and records them in its locked directory. A node
    /// `may_serve_protected_data` if it has a policy, or is meant to have none.
    pub fn begin(&self, data_dir: &Path, facts: ClusterFacts, may_serve_protected_data: bool) {
        self.node.get_or_init(|| Node {
            data_dir: data_dir.to_owned(),
            has_samples: facts.has_samples,
            may_serve_protected_data,
        });
        self.has_policy.store(facts.has_policy, Ordering::Release);
        self.record();
    }

    pub fn get(&self) -> ClusterFacts {
        ClusterFacts {
            has_samples: self.node.get().is_some_and(|it| it.has_samples),
            has_policy: self.has_policy.load(Ordering::Acquire),
        }
    }

    /// Notes that the cluster which this node joins or copies has a policy.
    pub fn note_policy(&self) {
        if !self.has_policy.swap(true, Ordering::AcqRel) {
            self.record();
        }
    }

    /// Whether the node must serve no data; see [`LACKS_POLICY`].
    pub fn lacks_policy(&self) -> bool {
        let is_unguarded = |node: &Node| !node.may_serve_protected_data;
        self.has_policy.load(Ordering::Acquire) && self.node.get().is_some_and(is_unguarded)
    }

    fn record(&self) {
        let Some(Node { data_dir, .. }) = self.node.get() else {
            return;
        };
        if self.lacks_policy() {
            crate::error!("{LACKS_POLICY}");
        }
        let _alone = self.writing.lock();
        let stored = open_and_restore(&data_dir.join(FILE), decode);
        let facts = self.get();
        if stored.ok().flatten() != Some(facts)
            && let Err(error) = facts.store(data_dir)
        {
            // A full disk must not keep a node from starting.
            crate::warn!(%error, "failed to record the cluster's facts; the next start tries again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_keep_their_json_and_later_ones_are_ignored() {
        let json = r#"{"shards":8,"has_samples":true,"has_policy":false}"#;
        assert_eq!(Inheritance::FORMER_DEFAULTS.to_json(), json);
        let later = json.replace('}', r#","later":1}"#);
        let read = Inheritance::from_json(later.as_bytes());
        assert_eq!(read, Some(Inheritance::FORMER_DEFAULTS));
    }
}
