//! Section `[effects]`: limits on the commands, timers and claims that aggregates issue.

use serde::{Deserialize, Serialize};

/// The delivery of effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct EffectSettings {
    /// Maximum number of effects that a shard's leader delivers at once; timers have a separate limit of the
    /// same size. One aggregate may use at most an eighth of the limit. On top of the limit, a few deliveries are
    /// reserved for each pair of target shard and aggregate type.
    ///
    /// Default 256, range 1 to 65536. Larger clears a backlog sooner; smaller leaves more of
    /// `actors.max_in_flight` for clients.
    pub max_in_flight: usize,
    /// Maximum number of effects per command; a command with more is refused.
    ///
    /// Default 1000, range 1 to 100000. Larger allows a wider fan-out; smaller catches a mistake sooner.
    pub max_per_command: usize,
    /// Maximum length of a chain of effects, each caused by the previous one. An effect beyond that length is parked.
    ///
    /// Default 100, range 1 to 1000000. Larger allows longer sagas; smaller stops a loop sooner.
    pub max_depth: u32,
    /// Maximum number of copies of one command that a loop of effects may have pending in a shard. Further copies are
    /// parked. Effects count as a loop if they share a correlation id and send the same command at three or more
    /// depths of the effect chain.
    ///
    /// Default 2000, range 1 to 40000. Larger allows wider recursion; smaller stops a multiplying loop sooner.
    pub max_loop_width: usize,
}

impl Default for EffectSettings {
    fn default() -> Self {
        Self {
            max_in_flight: 256,
            max_per_command: 1000,
            max_depth: 100,
            max_loop_width: 2000,
        }
    }
}
