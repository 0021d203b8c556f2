//! Runs the journal's reads for async code, so that no runtime worker waits for the device.
//!
//! A read is first tried inline from memory (log cache, memtables, block cache), because a thread hop costs
//! more than most reads. Otherwise it runs on one of a bounded number of blocking threads. On the simulated
//! disk every read runs inline, which keeps a simulation deterministic.

use std::ops::Range;
use std::sync::Arc;

use metrics::Counter;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::Journal;
use crate::disk::blocking::{self, worker_reads};
use crate::format::types::{Done, LogEntry};

phalanx_actors::declare_metrics! {
    /// Journal reads that ran on a blocking thread, mostly because memory could not answer them.
    fn pool_reads() -> Counter = "phalanx_journal_pool_reads_total";
}

/// The limit on concurrent non-Raft reads.
const GENERAL_THREADS: usize = 32;
/// A separate limit for Raft's reads, which must not queue behind aggregate loading.
const RAFT_THREADS: usize = 8;

/// Limits the number of blocking threads used for reads. Callers wait in FIFO order. There is no limit here on how
/// many may wait, because each caller limits its own concurrency.
#[derive(Debug)]
pub(crate) struct ReadPool {
    general: Arc<Semaphore>,
    raft: Arc<Semaphore>,
    reads: Counter,
}

impl Default for ReadPool {
    fn default() -> Self {
        worker_reads().increment(0);
        Self {
            general: Arc::new(Semaphore::new(GENERAL_THREADS)),
            raft: Arc::new(Semaphore::new(RAFT_THREADS)),
            reads: pool_reads(),
        }
    }
}

impl Journal {
    /// Runs `read` inline against cached data only. After a cache miss, runs it again on a blocking thread, so
    /// `read` must have no side effects.
    pub async fn read<T: Send + 'static>(&self, read: impl Fn(&Self) -> T + Send + 'static) -> T {
        self.read_on(&self.0.pool.general, read).await
    }

    /// Runs `read` on a blocking thread, without first trying it inline against cached data.
    pub async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        self.offload(&self.0.pool.general, read).await
    }

    /// [`Journal::read_blocking`] for records that nobody has asked for. In the block cache they would evict the index,
    /// and hide later damage of their files from the scrub.
    pub async fn read_uncached<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        self.read_blocking(move |journal| blocking::uncached(|| read(journal)))
            .await
    }

    /// [`Journal::read_log`] for Raft's async code. It has its own thread limit, so it never waits for other reads.
    pub async fn fetch_log(
        &self,
        shard: ShardId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, JournalError> {
        let read = move |journal: &Self| journal.read_log(shard, range.clone(), max_bytes);
        self.read_on(&self.0.pool.raft, read).await
    }

    /// Async [`Journal::truncate_after`], which may read the new last entry from disk.
    pub async fn truncate_log(&self, shard: ShardId, last_kept: Option<u64>, done: Done) {
        let state = self.0.shared.shard(shard);
        let is_cached =
            |kept| state.is_some_and(|state| state.log.lock().cached_end(kept).is_some());
        if last_kept.is_none_or(is_cached) {
            return self.truncate_after(shard, last_kept, done);
        }
        let truncate = move |journal: &Self| journal.truncate_after(shard, last_kept, done);
        self.offload(&self.0.pool.raft, truncate).await;
    }

    /// Runs `open` without counting its reads in `worker_reads`. Call only on a blocking thread.
    pub fn on_blocking_thread<T>(open: impl FnOnce() -> T) -> T {
        blocking::allow(open)
    }

    async fn read_on<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        read: impl Fn(&Self) -> T + Send + 'static,
    ) -> T {
        if let Some(result) = blocking::from_memory(|| read(self)) {
            return result;
        }
        // Boxed, so that the future of a read from memory stays small.
        Box::pin(self.offload(slots, read)).await
    }

    async fn offload<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        read: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        if self.0.shared.inline || Handle::try_current().is_err() {
            return read(self);
        }
        // The semaphore is never closed. The thread keeps the permit even if the caller is cancelled.
        let slot = Arc::clone(slots).acquire_owned().await.ok();
        self.0.pool.reads.increment(1);
        let journal = self.clone();
        let read = super::damage::in_current_scope(move || read(&journal));
        phalanx_base::util::blocking::run(move || {
            let _slot = slot;
            blocking::allow(read)
        })
        .await
    }
}
