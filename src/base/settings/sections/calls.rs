//! Sections `[calls.NAME]`: the limits of one call's handler.

use serde::{Deserialize, Serialize};

/// The settings of the call that the program has registered under the section's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CallSettings {
    /// Time after which an attempt is cancelled and counts as failed, in milliseconds.
    ///
    /// Default 30000, range 10 to 3600000.
    pub timeout_ms: u64,
    /// Maximum number of attempts that one node runs at once.
    ///
    /// Default 32, range 1 to 65536.
    pub max_in_flight: usize,
    /// Age at which a call without an outcome is parked, in seconds. Keep it below the time for which the
    /// provider remembers a key.
    ///
    /// Default 82800 (23 hours), range 1 to 31536000.
    pub give_up_after_s: u64,
}

impl Default for CallSettings {
    fn default() -> Self {
        Self {
            timeout_ms: 30_000,
            max_in_flight: 32,
            give_up_after_s: 82_800,
        }
    }
}
