//! Section `[erasure]`: when and how fast the data of erased aggregates is purged.

use serde::{Deserialize, Serialize};

/// The settings of the purge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ErasureSettings {
    /// Longest time for which an erased aggregate waits for a purge, in seconds. A purge covers all
    /// aggregates that are erased when it starts.
    ///
    /// Default 604800 (seven days), range 1 to 31536000.
    pub purge_interval_s: u64,
    /// Rate limit for a purge, in bytes per second. It always applies to purging the backup. It applies to purging a
    /// node's log only while that node is busy.
    ///
    /// Default 33554432, range 65536 to 10737418240.
    pub bytes_per_second: u64,
}

impl Default for ErasureSettings {
    fn default() -> Self {
        Self {
            purge_interval_s: 604_800,
            bytes_per_second: 32 << 20,
        }
    }
}
