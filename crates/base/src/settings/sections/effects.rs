//! Section `[effects]`: limits on the commands, timers and claims that aggregates issue.

use crate::settings::declaration::section;

section! {
    /// The delivery of effects.
    #[non_exhaustive]
    pub struct EffectSettings {
        /// Maximum number of effects that a shard's leader delivers at once; timers have a separate limit of the same
        /// size. One aggregate gets at most an eighth. Each target shard and type has reserved deliveries beyond the
        /// limit. Larger clears a backlog sooner; smaller leaves more of `actors.max_in_flight` for clients.
        #[key(range = 1..=65_536)]
        pub max_in_flight: usize = 256,
        /// Maximum number of effects per command; a command with more is refused. An erasure may have more. Larger
        /// allows a wider fan-out; smaller catches a mistake sooner.
        #[key(range = 1..=100_000)]
        pub max_per_command: usize = 1000,
        /// Maximum length of a chain of effects, each caused by the previous one; the next effect is parked. Larger
        /// allows longer sagas; smaller stops a loop sooner.
        #[key(range = 1..=1_000_000)]
        pub max_depth: u32 = 100,
        /// Maximum number of copies of one command that a loop may have waiting in a shard; beyond it they are parked.
        /// A loop is a correlation id that sends the same command at three depths or more. Larger allows wider
        /// recursion; smaller stops a multiplying loop sooner.
        #[key(range = 1..=40_000)]
        pub max_loop_width: usize = 2000,
    }
}
