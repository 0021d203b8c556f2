//! Small shared utilities.

pub mod aligned_interval;
mod backoff;
pub mod blocking;
pub mod cgroup;
pub mod circuit;
pub mod duration;
pub mod failpoints;
pub mod file_watch;
pub mod files;
pub mod interfaces;
pub mod log_throttle;
pub mod mounts;
pub mod ownership;
pub mod privacy;
pub mod rate_limit;
pub mod secret;
pub mod text_file;
pub mod verifier;

pub use self::backoff::Backoff;
