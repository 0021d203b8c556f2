//! Logs panics as ordinary log lines.
//!
//! The standard hook writes several lines of plain text, which a JSON log parser cannot read.
//!
//! Invariant: a panic is one line, in the same format as all others. A handler may panic for every
//! event, so each place in the code is logged at most once a minute.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::panic::PanicHookInfo;

use crate::util::log_throttle::LogThrottle;

thread_local! {
    static IS_MUTED: Cell<bool> = const { Cell::new(false) };
}

/// Calls `run` with panic logging turned off on this thread. For code that catches its own panics.
pub fn without_panic_log<T>(run: impl FnOnce() -> T) -> T {
    let was_muted = IS_MUTED.replace(true);
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
    IS_MUTED.set(was_muted);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Installs a panic hook that logs the panics of this process.
///
/// Does nothing in tests, where the process-wide hook would hide every panic message from the test runner's
/// report.
pub(crate) fn log() {
    if is_test() {
        return;
    }
    let throttle = LogThrottle::default();
    std::panic::set_hook(Box::new(move |info| log_panic(info, &throttle)));
}

/// Whether the caller is a cargo test. Both `cargo run` and `cargo test` set `CARGO_MANIFEST_DIR`, but only
/// tests call this from a thread other than `main`.
fn is_test() -> bool {
    std::env::var_os("CARGO_MANIFEST_DIR").is_some()
        && std::thread::current().name() != Some("main")
}

fn log_panic(info: &PanicHookInfo<'_>, throttle: &LogThrottle) {
    let reason = info.payload_as_str().unwrap_or("non-string panic payload");
    let place = info.location().map(ToString::to_string);
    let place = place.as_deref().unwrap_or("unknown");
    if IS_MUTED.get() || !throttle.should_log(place) {
        return;
    }
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    // Captured only if `RUST_BACKTRACE` enables it.
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        crate::error!(reason, place, thread, %backtrace, "panicked");
    } else {
        crate::error!(reason, place, thread, "panicked");
    }
}
