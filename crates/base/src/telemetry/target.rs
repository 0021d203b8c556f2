//! Wrappers for the `tracing` macros that log under `phalanx::*` targets.
//!
//! Users' log filters name targets such as `phalanx::journal`, but by default `tracing` would use the crate's
//! name, `phalanx_journal`. The crates built on this one do not depend on `tracing` directly, so they can log
//! only through these wrappers.

pub use tracing;

const PREFIX: &str = "phalanx::";

/// The part of a module's log target after [`PREFIX`]: its path without the leading `phalanx_`, or without
/// `phalanx_base::` for a module of this crate.
const fn suffix(module_path: &str) -> &[u8] {
    match module_path.as_bytes().split_at("phalanx_".len()).1 {
        [b'b', b'a', b's', b'e', b':', b':', suffix @ ..] => suffix,
        suffix => suffix,
    }
}

/// The length of a module's target.
pub const fn len(module_path: &str) -> usize {
    PREFIX.len() + suffix(module_path).len()
}

/// The bytes of a module's target.
pub const fn bytes<const LEN: usize>(module_path: &str) -> [u8; LEN] {
    let mut target = [0; LEN];
    let (start, rest) = target.split_at_mut(PREFIX.len());
    start.copy_from_slice(PREFIX.as_bytes());
    rest.copy_from_slice(suffix(module_path));
    target
}

/// Calls `tracing::event!` with the target of the calling module.
#[macro_export]
macro_rules! log {
    ($level:ident, $($arguments:tt)+) => {{
        const LOG_TARGET: &str = {
            use $crate::telemetry::target::{bytes, len};
            const BYTES: [u8; len(module_path!())] = bytes(module_path!());
            match str::from_utf8(&BYTES) {
                Ok(target) => target,
                Err(_) => unreachable!(),
            }
        };
        $crate::telemetry::target::tracing::event!(
            target: LOG_TARGET,
            $crate::telemetry::target::tracing::Level::$level,
            { $($arguments)+ }
        )
    }};
}

/// Like [`tracing::error`].
#[macro_export]
macro_rules! error {
    ($($arguments:tt)+) => { $crate::log!(ERROR, $($arguments)+) };
}

/// Like [`tracing::warn`].
#[macro_export]
macro_rules! warn {
    ($($arguments:tt)+) => { $crate::log!(WARN, $($arguments)+) };
}

/// Like [`tracing::info`].
#[macro_export]
macro_rules! info {
    ($($arguments:tt)+) => { $crate::log!(INFO, $($arguments)+) };
}

/// Like [`tracing::debug`].
#[macro_export]
macro_rules! debug {
    ($($arguments:tt)+) => { $crate::log!(DEBUG, $($arguments)+) };
}
