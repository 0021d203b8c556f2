//! Stubs for types that the included parsers import. No parser depends on their contents.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy)]
pub enum CallKind {
    Command,
    Read,
    History,
    Past,
}

#[derive(Debug, Clone, Copy)]
pub enum Lane {
    Command,
    Bulk,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct MembershipSnapshot;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderHint {
    pub node: u64,
    pub term: u64,
}
