//! What the included files import from modules that are not included. No decoder depends on more
//! than the names.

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
