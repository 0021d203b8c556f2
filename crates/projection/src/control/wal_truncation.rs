//! Keeps the write-ahead log (WAL) of the read-model file short.
//!
//! SQLite resets the WAL only when it is fully checkpointed and has no readers. If reads overlap continuously, that
//! never happens, and the WAL grows without bound. So this module briefly blocks new readers until the active ones have
//! finished. If they do not finish in time, it tries again later.

use std::path::Path;
use std::time::Duration;

use crate::pipeline::work::Control;
use crate::query::views::Shared;
use crate::store::sqlite::file::{log_length, log_of};

/// How often the WAL size is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long new readers are blocked, at most, while waiting for the active readers to finish.
const READER_HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failed truncation.
const RETRY_BACKOFF: Duration = Duration::from_secs(30);

/// The WAL size limit is divided by this number while disk space is low.
const LOW_SPACE_DIVISOR: u64 = 8;

/// Truncates the WAL whenever it exceeds `log_bytes`, until the future is dropped.
pub(crate) async fn limit_wal_size(shared: &Shared, path: &Path, log_bytes: u64) {
    let log = log_of(path);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_short = shared.disk_quota.is_short();
        let most = if is_short {
            log_bytes / LOW_SPACE_DIVISOR
        } else {
            log_bytes
        };
        if log_length(&log) > most && !truncate_wal(shared).await {
            phalanx_base::info!(
                log_bytes = log_length(&log),
                "cannot truncate the WAL of the read models while a reader is active"
            );
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }
}

/// Truncates the WAL. Returns `false` if that fails, for example during a long read.
pub(super) async fn truncate_wal(shared: &Shared) -> bool {
    let checkpoint = |truncate| {
        let asked = shared
            .writer
            .ask(move |reply| Control::Checkpoint { truncate, reply });
        async { asked.await == Some(true) }
    };
    // Checkpoint most of the WAL first, so that readers are blocked only for the remainder.
    checkpoint(false).await;
    // Try to truncate even if some readers are still active after the timeout. If nothing was written since the
    // checkpoint above, those readers may not be using the WAL.
    let _held = shared.readers.hold(READER_HOLD_TIMEOUT).await;
    // Use a timeout, because the writer task may have other work queued, and readers are blocked while this waits.
    let done = tokio::time::timeout(READER_HOLD_TIMEOUT, checkpoint(true)).await;
    done.unwrap_or(false)
}
