//! Section `[node]`: this node's identity and data directory.
//!
//! The journal creates and checks the directory when it opens.

use std::path::PathBuf;

use crate::settings::declaration::{Setting, section};
use crate::settings::values::roles::Role;

section! {
    /// This node's identity, roles and data directory.
    #[non_exhaustive]
    pub struct NodeSettings {
        /// Id of this node, unique in its cluster and never reused. It is written into the data directory at the first
        /// start, and a directory with another id is refused.
        #[key(range = 1..=i64::MAX)]
        pub id: u64 = 1,
        /// Directory for the journal and all other data of the node; not empty. It is created if missing, and only one
        /// process can use it at a time. The default, too, starts at the settings file if there is one. `~/` is
        /// `$HOME`; variables are not expanded.
        pub data_dir: PathBuf = PathBuf::from("data/node-1"),
        /// Failure zone of this node, such as a rack, a room or a region: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
        /// The replicas of a shard are spread across zones.
        pub zone: String = "default".to_owned(),
        /// Roles of this node, at least one. "command": holds replicas of shards, votes and leads. "query": keeps the
        /// read models, from its own replicas or those of other members; a node without this role forwards queries to
        /// one that has it. "gateway": accepts client requests under `/v1` and routes them; a node without this role
        /// serves only health, metrics, cluster operations and, with "query", `/v1/views` and `/v1/events`. More roles
        /// per node save machines; fewer isolate workloads. A node without "command" needs `cluster.bootstrap = false`
        /// and joins a running cluster.
        pub roles: Vec<Role> = Role::ALL.to_vec(),
        /// Time limit for shutdown after SIGTERM, in milliseconds. Requests that are still running one second before
        /// the limit are aborted with an error. For limits below four seconds, that margin is a quarter of the limit.
        /// Larger lets slow requests finish; smaller restarts faster, but leaves more clients with an unknown outcome,
        /// which they resolve by retrying with the same key.
        #[key(range = 0..=600_000)]
        pub shutdown_grace_ms: u64 = 10_000,
    }
}

impl Setting for Role {}

impl NodeSettings {
    /// Whether this node has the given role.
    #[must_use]
    pub fn has(&self, role: Role) -> bool {
        self.roles.contains(&role)
    }
}
