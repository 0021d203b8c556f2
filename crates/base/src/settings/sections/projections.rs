//! Section `[projections]`: this node's read models.
//!
//! No setting lets rows and offsets diverge: they are always written in the same transaction.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Where read models are stored. The text may hold a password, which is never shown.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StoreText(pub String);

impl fmt::Debug for StoreText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::settings::values::store_address::StoreAddress::shown(&self.0))
    }
}

/// The read models of this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ProjectionSettings {
    /// Whether this node maintains read models and answers queries on them.
    ///
    /// Default true. With false, they cost nothing and views answer 404.
    pub enabled: bool,
    /// Where read models are stored: `sqlite` for a file in the data directory, or the URL of a PostgreSQL
    /// database (12 or newer), `postgres://user:password@host:port/database`. The nodes of a cluster share
    /// that database, in the schema `phalanx`: one writes at a time, and all answer queries. The password is
    /// never shown. See `docs/projections/postgresql.md`.
    ///
    /// Default `"sqlite"`.
    pub store: StoreText,
    /// Size of the batch of events that a projector reads from the journal, in bytes.
    ///
    /// Default 262144 (256 KiB), range 4096 to 16777216. Larger catches up faster; smaller saves memory for
    /// every projection and shard.
    pub batch_bytes: usize,
    /// Minimum interval between commits of the read models while no query is waiting, in milliseconds.
    ///
    /// Default 15, range 0 to 10000. Larger leaves more resources for commands; smaller reduces the lag of
    /// views.
    pub commit_interval_ms: u64,
    /// The commit interval that applies once no view of this node has been read for ten seconds, in milliseconds. It
    /// has no effect unless it exceeds `commit_interval_ms`. Larger batches cost far less, but the next reader waits
    /// briefly for the view to catch up. It does not apply to PostgreSQL, where other nodes read the same rows.
    ///
    /// Default 1000, range 0 to 60000. Larger leaves more resources for commands; smaller reduces the lag
    /// that metrics show while nobody reads.
    pub unread_interval_ms: u64,
    /// Number of rows per projection that are cached for updates.
    ///
    /// Default 50000, range 1 to 100000000. Larger saves reads before updates; smaller saves memory.
    pub cache_rows: usize,
    /// Memory in which view rebuilds buffer rows to write them in bulk, in bytes. All rebuilds in one store share it.
    /// 0 turns the buffering off.
    ///
    /// Default 268435456 (256 MiB), range 0 to 68719476736.
    pub rebuild_buffer_bytes: usize,
    /// How many projectors run handlers at once; 0 for one per core.
    ///
    /// Default 0, range 0 to 1024.
    pub workers: usize,
    /// Maximum number of rows that a grouping query may match.
    ///
    /// Default 1000000, range 1 to 1000000000.
    pub max_group_rows: u64,
    /// Number of database connections for view queries; further queries wait up to 2 s. With SQLite each view
    /// has one more, so that slow lists on one view do not block the others.
    ///
    /// Default 4, range 1 to 1024. Larger runs more slow queries at once; smaller saves threads and memory.
    pub read_connections: u32,
    /// Interval at which a node polls PostgreSQL for the read models' offsets, in milliseconds. It applies while
    /// another node writes the read models and a query is waiting for them to catch up. Without a waiting query, the
    /// node polls twice a second.
    ///
    /// Default 10, range 1 to 10000. Larger reduces database load; smaller answers waiting queries sooner.
    pub follow_interval_ms: u64,
    /// Maximum time that a query may wait for a view to catch up, in milliseconds; capped by
    /// `http.request_timeout_ms`.
    ///
    /// Default 10000, range 0 to 600000. Larger hides longer lags; smaller fails faster.
    pub max_wait_ms: u64,
    /// Whether the SQLite file is checked for corruption at startup.
    ///
    /// Default true. With false, only the periodic check finds a missing row.
    pub check_at_start: bool,
    /// How long views answer 503 `not-ready` while the startup check runs, in milliseconds. Rows are always
    /// verified when read.
    ///
    /// Default 500, range 0 to 86400000. Larger lets bigger files be fully checked before the first answer;
    /// smaller lets views answer sooner.
    pub check_wait_ms: u64,
    /// Interval between background checks of the SQLite file for corruption, in seconds; 0 turns them off.
    /// Rows are always verified when read; this check finds rows that are missing from lists. It reads the
    /// file in parts on its own connection while views keep answering, and is postponed when rows change so
    /// fast that it would hold up the write-ahead log. A million rows take a few seconds of one core.
    ///
    /// Default 3600, range 0 to 31536000. Larger costs less; smaller finds corruption sooner.
    pub check_interval_s: u64,
}

impl Default for ProjectionSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            store: StoreText("sqlite".to_owned()),
            batch_bytes: 256 * 1024,
            commit_interval_ms: 15,
            unread_interval_ms: 1000,
            cache_rows: 50_000,
            rebuild_buffer_bytes: 256 * 1024 * 1024,
            workers: 0,
            max_group_rows: 1_000_000,
            read_connections: 4,
            follow_interval_ms: 10,
            max_wait_ms: 10_000,
            check_at_start: true,
            check_wait_ms: 500,
            check_interval_s: 3600,
        }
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
