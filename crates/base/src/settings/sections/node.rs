//! Section `[node]`: this node's identity and data directory.
//!
//! The journal creates and checks the directory when it opens.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::settings::values::roles::Role;

/// This node's identity, roles and data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NodeSettings {
    /// Id of this node, unique in its cluster and never reused.
    ///
    /// Default 1, range 1 to 9223372036854775807. It is written into the data directory at the first start,
    /// and a directory with another id is refused.
    pub id: u64,
    /// Directory for the journal and all other data of the node. A relative path starts at the settings
    /// file, or without one or in a variable at the working directory. `~/` is `$HOME`; variables are not expanded.
    ///
    /// Default `"data/node-1"`, not empty. It is created if missing, and only one process can use it at a
    /// time.
    pub data_dir: PathBuf,
    /// Failure zone of this node, such as a rack, a room or a region.
    ///
    /// Default `"default"`, 1 to 64 characters of `A-Z a-z 0-9 . _ -`. The replicas of a shard are spread
    /// across zones.
    pub zone: String,
    /// Roles of this node. `command`: holds replicas of shards, votes and leads. `query`: keeps the read
    /// models, from its own replicas or those of other members; a node without this role forwards queries to
    /// one that has it. `gateway`: accepts client requests under /v1 and routes them; a node without this
    /// role serves only health, metrics, cluster operations and, with `query`, /v1/views and /v1/events.
    ///
    /// Default `["command", "query", "gateway"]`, at least one. More roles per node save machines; fewer
    /// isolate workloads. A node without `command` needs `cluster.bootstrap = false` and joins a running
    /// cluster.
    pub roles: Vec<Role>,
    /// Time limit for shutdown after SIGTERM, in milliseconds. Requests that are still running one second
    /// before the limit are aborted with an error. For limits below four seconds, that margin is a quarter of
    /// the limit.
    ///
    /// Default 10000, range 0 to 600000. Larger lets slow requests finish; smaller restarts faster, but
    /// leaves more clients with an unknown outcome, which they resolve by retrying with the same key.
    pub shutdown_grace_ms: u64,
}

impl NodeSettings {
    /// Whether this node has the given role.
    #[must_use]
    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            id: 1,
            data_dir: PathBuf::from("data/node-1"),
            zone: "default".to_owned(),
            roles: Role::ALL.to_vec(),
            shutdown_grace_ms: 10_000,
        }
    }
}
