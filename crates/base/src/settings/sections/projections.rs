//! Section `[projections]`: this node's read models.
//!
//! No setting lets rows and offsets diverge: they are always written in the same transaction.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::settings::declaration::{Setting, Type, section};

/// Where read models are stored. The text may hold a password, which is never shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoreText(pub String);

impl Setting for StoreText {
    const TYPE: Type = Type::Secret;
}

impl fmt::Debug for StoreText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::settings::values::store_address::StoreAddress::shown(&self.0))
    }
}

section! {
    /// The read models of this node.
    #[non_exhaustive]
    pub struct ProjectionSettings {
        /// Whether this node maintains read models and answers queries on them. With false, they cost nothing and views
        /// answer 404.
        pub enabled: bool = true,
        /// Where read models are stored: "sqlite" for a file in the data directory, or the URL of a PostgreSQL database
        /// (12 or newer), `postgres://user:password@host:port/database`. The nodes of a cluster share that database, in
        /// the schema phalanx: one writes at a time, and all answer queries. The password is never shown. See
        /// `docs/projections/postgresql.md`.
        pub store: StoreText = StoreText("sqlite".to_owned()),
        /// Size of the batch of events that a projector reads from the journal, in bytes. Larger catches up faster;
        /// smaller saves memory for every projection and shard.
        #[key(range = 4096..=16_777_216)]
        pub batch_bytes: usize = 256 << 10,
        /// Minimum interval between commits of the read models while no query is waiting, in milliseconds. Under load,
        /// SQLite views extend it up to fourfold, but not beyond 60 ms, unless a change stream or live query is open.
        /// Larger leaves more resources for commands; smaller reduces the lag of views.
        #[key(range = 0..=10_000)]
        pub commit_interval_ms: u64 = 15,
        /// Commit interval while no view of this node has been read for ten seconds, in milliseconds, if it exceeds
        /// `commit_interval_ms`. Larger batches cost far less, and the next reader waits briefly for the view to catch
        /// up. It does not apply to PostgreSQL, where other nodes read the same rows. Larger leaves more resources for
        /// commands; smaller reduces the lag that metrics show meanwhile.
        #[key(range = 0..=60_000)]
        pub unread_interval_ms: u64 = 1000,
        /// Number of rows per projection that are cached for updates. Larger saves reads before updates; smaller saves
        /// memory.
        #[key(range = 1..=100_000_000)]
        pub cache_rows: usize = 50_000,
        /// Memory for rows that a store's view rebuilds buffer and write in bulk, in bytes; 0 turns buffering off.
        /// Under a memory limit below 2 GiB, the default value means an eighth of the limit. Each large rebuild also
        /// caches about 16 MiB of the log, which concurrent rebuilds share. Larger rebuilds large views faster; smaller
        /// saves memory.
        #[key(range = 0..=68_719_476_736)]
        pub rebuild_buffer_bytes: usize = 256 << 20,
        /// Number of projectors that run handlers at once; 0 for one per core. If there are several workers, neither
        /// one view nor all rebuilds together may occupy them all. A caught-up view handles a few quick events without
        /// a worker. Larger catches up faster; smaller leaves more resources for commands.
        #[key(range = 0..=1024)]
        pub workers: usize = 0,
        /// Maximum number of rows that a grouping query may match; a larger query is refused. Larger allows wider
        /// reports; smaller frees connections sooner.
        #[key(range = 1..=1_000_000_000)]
        pub max_group_rows: u64 = 1_000_000,
        /// Number of database connections for view queries; further queries wait up to 2 s. With SQLite each view has
        /// one more, so that slow lists on one view do not block the others. Larger runs more slow queries at once;
        /// smaller saves threads and memory.
        #[key(range = 1..=1024)]
        pub read_connections: u32 = 4,
        /// Interval at which a node polls PostgreSQL for the read models' offsets while another node writes them and a
        /// query is waiting, in milliseconds. Otherwise it polls twice a second. Larger reduces database load; smaller
        /// answers waiting queries sooner.
        #[key(range = 1..=10_000)]
        pub follow_interval_ms: u64 = 10,
        /// Maximum time that a query may wait for a view to catch up, in milliseconds; capped by
        /// `http.request_timeout_ms`. Larger hides longer lags; smaller fails faster.
        #[key(range = 0..=600_000)]
        pub max_wait_ms: u64 = 10_000,
        /// Whether the SQLite file is checked for corruption at startup. With false, only the periodic check finds a
        /// missing row.
        pub check_at_start: bool = true,
        /// How long views answer 503 not-ready while the startup check runs, in milliseconds. Rows are always verified
        /// when read. Larger lets bigger files be fully checked before the first answer; smaller lets views answer
        /// sooner.
        #[key(range = 0..=86_400_000)]
        pub check_wait_ms: u64 = 500,
        /// Interval between background checks of the SQLite file for corruption, in seconds; 0 turns them off. Rows are
        /// always verified when read; this check finds rows that are missing from lists. It reads the file in parts on
        /// its own connection while views keep answering, and is postponed when rows change so fast that it would hold
        /// up 256 MiB of the write-ahead log. A million rows take a few seconds of one core. Larger costs less; smaller
        /// finds corruption sooner.
        #[key(range = 0..=31_536_000)]
        pub check_interval_s: u64 = 3600,
    }
}

impl ProjectionSettings {
    /// Returns `rebuild_buffer_bytes`, scaled down under a low memory limit if it has its default value. `memory::fit`
    /// does not budget for this buffer, since that would shrink the caches even when no rebuild runs.
    #[doc(hidden)]
    #[must_use]
    pub fn fitted_rebuild_buffer_bytes(&self) -> usize {
        match self.rebuild_buffer_bytes {
            bytes if bytes == Self::default().rebuild_buffer_bytes => {
                crate::util::cgroup::scaled(bytes)
            }
            bytes => bytes,
        }
    }
}
