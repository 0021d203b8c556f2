//! Small shared utilities that contain no policy.

pub(crate) mod aligned_interval;
mod backoff;
pub(crate) mod failpoints;
pub(crate) mod files;
pub(crate) mod log_throttle;

pub(crate) use self::backoff::Backoff;
