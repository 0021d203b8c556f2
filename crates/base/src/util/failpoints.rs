//! Named crash points in the write path, at which fault tests can kill the process as if by
//! `kill -9`.
//!
//! The environment variable `FAILPOINTS` selects the crash point and the hit on which it fires:
//! `journal::before_write=37*off->return` fires on the 38th. The action `return` kills the process; the `fail`
//! crate's other actions (`sleep`, `pause`, `delay`) work as usual. Without the `failpoints` feature no crash
//! point is compiled in, and a node refuses to start if `FAILPOINTS` is set.
//!
//! Invariant: a crash point affects nothing but the moment at which the process ends. Failpoints that inject
//! other faults, such as a failed read, do not use `crash_point!`.

use std::ffi::OsStr;

#[cfg(feature = "failpoints")]
pub use fail::fail_point;

pub use crate::crash_point;
#[cfg(not(feature = "failpoints"))]
pub use crate::no_fail_point as fail_point;

/// Marks a step at which the process can be made to die.
#[macro_export]
macro_rules! crash_point {
    ($name:literal) => {
        $crate::util::failpoints::fail_point!($name, |_| $crate::util::failpoints::die())
    };
}

/// Replaces `fail::fail_point!` in builds without the `failpoints` feature.
#[macro_export]
macro_rules! no_fail_point {
    ($($arguments:tt)+) => {};
}

/// Names the crash points that are to fire in this process.
const VARIABLE: &str = "FAILPOINTS";

/// The crash points are armed while this lives.
#[derive(Debug)]
#[must_use]
pub struct Armed {
    #[cfg(feature = "failpoints")]
    _scenario: fail::FailScenario<'static>,
}

/// `FAILPOINTS` is set, but this binary lacks the `failpoints` feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the variable {VARIABLE} is set, but this binary was built without crash points; rebuild it with `--features \
     phalanx/failpoints`, or unset the variable (`phalanx --version` shows whether a binary has them)"
)]
pub struct NotCompiledIn;

/// Arms the crash points in `FAILPOINTS`.
///
/// # Errors
/// The variable is set but the `failpoints` feature is off, so nothing would fire.
pub fn arm() -> Result<Armed, NotCompiledIn> {
    may_fire(
        std::env::var_os(VARIABLE).as_deref(),
        cfg!(feature = "failpoints"),
    )?;
    Ok(Armed {
        #[cfg(feature = "failpoints")]
        _scenario: fail::FailScenario::setup(),
    })
}

fn may_fire(set: Option<&OsStr>, compiled_in: bool) -> Result<(), NotCompiledIn> {
    match set {
        Some(set) if !set.is_empty() && !compiled_in => Err(NotCompiledIn),
        _ => Ok(()),
    }
}

/// Ends the process at once: no destructor runs and nothing is flushed.
#[cfg(feature = "failpoints")]
pub fn die() -> ! {
    use rustix::process::{Signal, getpid, kill_process};
    if let Err(error) = kill_process(getpid(), Signal::KILL) {
        crate::error!(%error, "failed to kill this process");
    }
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_set_and_not_there_is_refused() {
        let set = |text: &'static str| Some(OsStr::new(text));
        let some = "journal::before_write=return";
        assert_eq!(may_fire(set(some), false), Err(NotCompiledIn));
        assert_eq!(may_fire(set(some), true), Ok(()));
        assert_eq!(may_fire(set(""), false), Ok(()));
        assert_eq!(may_fire(None, false), Ok(()));
        assert!(NotCompiledIn.to_string().contains(VARIABLE));
    }
}
