//! Tracks whether the current thread may block on disk I/O, and counts reads that could block a runtime worker.

use std::cell::Cell;

phalanx_actors::declare_metrics! {
    /// Journal reads that could have blocked a runtime worker; stays near 0.
    pub(crate) fn worker_reads() -> Counter = "phalanx_journal_worker_reads_total";
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// The default. Reads may block, but one inside a Tokio task is counted in [`worker_reads`].
    Unspecified,
    /// A blocking thread: reads may block even inside a task.
    Blocking,
    /// Reads must be answered from memory.
    MemoryOnly,
    /// A memory-only read missed the cache.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Unspecified) };
    static FILLS_CACHE: Cell<bool> = const { Cell::new(true) };
    static CAN_BLOCK_IN_PLACE: Cell<bool> = const { Cell::new(false) };
}

/// Restores the previous mode when dropped, even during a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read` so that the log rows which it looks up stay out of the block cache.
pub(crate) fn uncached<T>(read: impl FnOnce() -> T) -> T {
    struct Refill;
    impl Drop for Refill {
        fn drop(&mut self) {
            FILLS_CACHE.set(true);
        }
    }
    FILLS_CACHE.set(false);
    let _refill = Refill;
    read()
}

pub(crate) fn fills_cache() -> bool {
    FILLS_CACHE.get()
}

/// Runs `read` in memory-only mode; `None` on a cache miss.
pub(crate) fn from_memory<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(MODE.replace(Mode::MemoryOnly));
    let result = read();
    (MODE.get() == Mode::MemoryOnly).then_some(result)
}

/// Runs `read`, and allows it to block on disk I/O. Call this only on a thread that may block.
pub(crate) fn allow<T>(read: impl FnOnce() -> T) -> T {
    let _restore = Restore(MODE.replace(Mode::Blocking));
    read()
}

/// Marks the current thread as part of the node's own multi-threaded runtime. Only such threads use
/// `block_in_place`, because it may panic on others.
pub fn mark_runtime_thread() {
    CAN_BLOCK_IN_PLACE.set(true);
}

/// Runs `read` for a synchronous caller. Tries memory first, and retries under `block_in_place` on a cache
/// miss. `read` must have no side effects.
pub(crate) fn in_place<T>(read: impl Fn() -> T) -> T {
    if MODE.get() != Mode::Unspecified || !CAN_BLOCK_IN_PLACE.get() {
        return read();
    }
    from_memory(&read).unwrap_or_else(|| tokio::task::block_in_place(|| allow(read)))
}

pub(super) fn is_memory_only() -> bool {
    matches!(MODE.get(), Mode::MemoryOnly | Mode::Missed)
}

pub(super) fn note_miss() {
    MODE.set(Mode::Missed);
}

/// Call before any read that may block on disk I/O.
pub(super) fn note_device_read() {
    if MODE.get() == Mode::Unspecified && tokio::task::try_id().is_some() {
        worker_reads().increment(1);
    }
    phalanx_base::util::failpoints::fail_point!("journal::disk_read");
}
