//! Keeps the write-ahead log of the read-model file short.
//!
//! SQLite resets the WAL only when it is fully checkpointed and has no readers. With continuously
//! overlapping readers that never happens, and the WAL grows without bound. This module creates the
//! gap by briefly blocking new readers; if a reader does not finish in time, it retries later.

use std::path::Path;
use std::time::Duration;

use crate::pipeline::work::Control;
use crate::query::views::Shared;
use crate::store::sqlite::file::{log_length, log_of};

/// How often it is looked how long the log is.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long new readers wait for those who read already, at most.
const READER_HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after that was in vain.
const RETRY_BACKOFF: Duration = Duration::from_secs(30);

/// Where the disk is short of space, the log may have this part of its usual length.
const LOW_SPACE_DIVISOR: u64 = 8;

/// Has the log begin anew whenever it is longer than `log_bytes`, until it is dropped.
pub(crate) async fn keep_short(shared: &Shared, path: &Path, log_bytes: u64) {
    let log = log_of(path);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_short = shared.room.is_short();
        let most = if is_short {
            log_bytes / LOW_SPACE_DIVISOR
        } else {
            log_bytes
        };
        if log_length(&log) > most && !begin_anew(shared).await {
            phalanx_base::info!(
                log_bytes = log_length(&log),
                "cannot truncate the WAL of the read models while a reader is active"
            );
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }
}

/// Has the log begin anew; `false` when somebody reads from it all the time.
pub(super) async fn begin_anew(shared: &Shared) -> bool {
    let checkpoint = |anew| {
        let asked = shared
            .writer
            .ask(move |reply| Control::Checkpoint { anew, reply });
        async { asked.await == Some(true) }
    };
    // Most of the work is done before anybody has to wait.
    checkpoint(false).await;
    // Where nobody writes any more, those who read on do not need the log, and are not in the way.
    let _held = shared.readers.hold(READER_HOLD_TIMEOUT).await;
    // The writer may have other things to do first, for which no reader is to wait.
    let done = tokio::time::timeout(READER_HOLD_TIMEOUT, checkpoint(true)).await;
    done.unwrap_or(false)
}
