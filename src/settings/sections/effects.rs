//! Section `[effects]`: limits on the commands, timers and claims that aggregates set off.

use serde::{Deserialize, Serialize};

/// The delivery of effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct EffectSettings {
    /// Effects that the leader of a shard delivers at the same time, and as many timers.
    ///
    /// Default 256, range 1 to 65536. Larger works off a backlog sooner; smaller leaves more of
    /// `actors.max_in_flight` to clients.
    pub max_in_flight: usize,
    /// Effects that one command may have; a command with more is refused.
    ///
    /// Default 1000, range 1 to 100000. Larger allows a wider fan-out; smaller catches a mistake
    /// sooner.
    pub max_per_command: usize,
    /// Effects in a row, each set off by the one before, after which the next is parked.
    ///
    /// Default 100, range 1 to 1000000. Larger allows longer sagas; smaller ends a loop sooner.
    pub max_depth: u32,
}

impl Default for EffectSettings {
    fn default() -> Self {
        Self {
            max_in_flight: 256,
            max_per_command: 1000,
            max_depth: 100,
        }
    }
}
