//! The answer of `/v1/modules/{module}/logs`.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a module has printed, and its failed calls.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ModuleLogs {
    /// Oldest first, by the clocks of their nodes.
    pub entries: Vec<ModuleLogEntry>,
    /// Whether earlier entries are missing because of `limit`, a full buffer or a purge.
    pub truncated: bool,
    /// The members whose entries are missing.
    pub missing: Vec<MissingModuleLog>,
    /// Pass this as `after` to get only later entries.
    pub next_after: String,
}

/// One use of `console`, or one failed call.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ModuleLogEntry {
    pub time: Timestamp,
    pub node: u64,
    /// The module's version.
    pub version: u64,
    /// `debug`, `info`, `warn` or `error` for output, and `failure` for a failed call.
    pub level: String,
    /// `file:line` in the source, or only the file.
    pub location: String,
    pub text: String,
}

/// A member that has not sent its entries.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct MissingModuleLog {
    pub node: u64,
    pub reason: String,
}
