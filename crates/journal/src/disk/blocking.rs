//! Says whether the current thread may wait for the device, and counts reads that wait where they
//! must not.

use std::cell::Cell;

use metrics::counter;

/// Journal reads that could have blocked a runtime worker; stays near 0.
pub(crate) const WORKER_READS: &str = "phalanx_journal_worker_reads_total";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Reads may block, unless a task makes them.
    Unspecified,
    /// A blocking thread, although it runs a task.
    Blocking,
    /// Reads must be answered from memory.
    MemoryOnly,
    /// One of them could not be.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Unspecified) };
    static CAN_BLOCK_IN_PLACE: Cell<bool> = const { Cell::new(false) };
}

/// Restores the previous mode, also after a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read` with the disk limited to memory. `None` if that was not enough.
pub(crate) fn from_memory<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(MODE.replace(Mode::MemoryOnly));
    let result = read();
    (MODE.get() == Mode::MemoryOnly).then_some(result)
}

/// Runs `read`, which may wait for the device. Only for blocking threads.
pub(crate) fn allow<T>(read: impl FnOnce() -> T) -> T {
    let _restore = Restore(MODE.replace(Mode::Blocking));
    read()
}

/// Marks a thread of the node's own multi-threaded runtime. Elsewhere `block_in_place` may panic.
pub fn mark_runtime_thread() {
    CAN_BLOCK_IN_PLACE.set(true);
}

/// Runs `read` for a caller that cannot await: from memory, or else again after the worker has moved
/// to another thread. It must have no side effects.
pub(crate) fn in_place<T>(read: impl Fn() -> T) -> T {
    if MODE.get() != Mode::Unspecified || !CAN_BLOCK_IN_PLACE.get() {
        return read();
    }
    from_memory(&read).unwrap_or_else(|| tokio::task::block_in_place(|| allow(read)))
}

pub(super) fn is_memory_only() -> bool {
    matches!(MODE.get(), Mode::MemoryOnly | Mode::Missed)
}

/// Notes that a read could not be answered from memory.
pub(super) fn note_miss() {
    MODE.set(Mode::Missed);
}

/// Notes that a read is about to begin that may wait for the device.
pub(super) fn note_device_read() {
    if MODE.get() == Mode::Unspecified && tokio::task::try_id().is_some() {
        counter!(WORKER_READS).increment(1);
    }
    phalanx_base::util::failpoints::fail_point!("journal::disk_read");
}
