//! Persists why a node without a log refused to bootstrap, so that it still refuses after a restart.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use phalanx_base::util::files::{remove_if_present, replace_synced};
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};

/// A dotfile, so that a restore still regards the data directory as empty.
const FILE: &str = ".founding-refused";

/// Why a node has refused to bootstrap a cluster. Empty by default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingRefusal {
    /// The URL of the backup, if the node refused because that backup already holds a cluster's history.
    pub backup: Option<String>,
    /// The initial members that, when last asked, already belonged to a cluster that does not know this data
    /// directory.
    pub peers: BTreeSet<NodeId>,
}

impl FoundingRefusal {
    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join(FILE)
    }

    pub fn read(data_dir: &Path) -> io::Result<Self> {
        match fs::read(Self::path(data_dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }

    /// Stores the refusal, or deletes the file if the refusal is empty.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let path = Self::path(data_dir);
        if *self == Self::default() {
            return remove_if_present(&path);
        }
        replace_synced(&path, &serde_json::to_vec(self)?)
    }
}
