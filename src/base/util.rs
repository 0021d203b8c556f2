//! Small shared utilities that contain no policy.

pub(crate) mod aligned_interval;
mod backoff;
pub(crate) mod blocking;
pub(crate) mod cgroup;
pub(crate) mod duration;
pub(crate) mod failpoints;
pub(crate) mod file_watch;
pub(crate) mod files;
pub(crate) mod interfaces;
pub(crate) mod log_throttle;
pub(crate) mod mounts;
pub(crate) mod ownership;
pub(crate) mod rate_limit;
pub(crate) mod secret;

pub(crate) use self::backoff::Backoff;
