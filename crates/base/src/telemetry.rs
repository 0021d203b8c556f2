//! The node's telemetry: log format and filtering, the metrics recorder, and spans.
//!
//! Client data and credentials are never logged, at any level:
//!
//! 1. No header value or body appears in a field or message; log names, sizes, ids and statuses.
//! 2. A secret that a struct must keep (a token, a cookie, a password) has its own type whose
//!    `Debug` hides it, like the settings' `StoreText`, so that a derived `Debug` cannot leak it.
//! 3. Libraries that parse requests are capped at `info` regardless of `log.level`, because their
//!    finer levels print what they parse.
//!
//! Invariant: a failure to write a log line never fails or stops the node.

pub mod activity;
mod logging;
pub mod metrics;
mod panics;
pub mod target;
pub mod trace;
pub mod user_code;
pub mod variables;

pub use self::logging::set_level;
pub use self::logging::{LoggingError, init};
#[doc(hidden)]
pub use self::panics::without_panic_log;
