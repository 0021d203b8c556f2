//! Section `[log]`: log level and format.
//!
//! No setting enables logging of headers or bodies; see the rule in [`crate::telemetry`].

use serde::{Deserialize, Serialize};

use crate::settings::declaration::{Setting, section};

section! {
    /// Log level and format. Logs always go to standard error.
    #[non_exhaustive]
    pub struct LogSettings {
        /// Lowest level that is logged: "off", "error", "warn", "info", "debug" or "trace", also per module, as in
        /// "info,phalanx::journal=debug". The syntax is that of `EnvFilter` in the crate `tracing`. A finer level costs
        /// time and disk.
        pub level: String = "info".to_owned(),
        /// Log format: "human", "json", or "auto", which is human on a terminal and JSON otherwise.
        pub format: LogFormat = LogFormat::Auto,
    }
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human on a terminal, JSON otherwise.
    Auto,
    /// Human-readable lines, coloured on a terminal.
    Human,
    /// One JSON object per line.
    Json,
}

impl Setting for LogFormat {}
