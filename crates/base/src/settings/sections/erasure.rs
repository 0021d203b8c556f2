//! Section `[erasure]`: when and how fast the data of erased aggregates is purged.

use crate::settings::declaration::section;

section! {
    /// The settings of the purge.
    #[non_exhaustive]
    pub struct ErasureSettings {
        /// Longest time for which an erased aggregate waits for a purge, in seconds; use the same on all members. A
        /// purge covers all aggregates that are erased when it starts, and rebuilds the views of their types. Larger
        /// purges less often; smaller leaves less time to undo a mistake.
        #[key(range = 1..=31_536_000)]
        pub purge_interval_s: u64 = 604_800,
        /// Rate at which a purge goes through the backup, and through the log of a busy node, in bytes per second.
        /// Larger ends a purge sooner; smaller leaves more of the disk for commands.
        #[key(range = 65_536..=10_737_418_240)]
        pub bytes_per_second: u64 = 32 << 20,
    }
}
