//! The roles of a cluster member.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A role of a node.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Role {
    /// Holds replicas of shards, and may lead them.
    Command,
    /// Keeps the read models, and serves views and event streams.
    Query,
    /// Accepts client requests.
    Gateway,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 3] = [Self::Command, Self::Query, Self::Gateway];

    /// The role's name in the settings.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Query => "query",
            Self::Gateway => "gateway",
        }
    }
}

/// Every role.
#[must_use]
pub fn all() -> BTreeSet<Role> {
    Role::ALL.into()
}
