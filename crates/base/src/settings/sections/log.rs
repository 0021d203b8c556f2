//! Section `[log]`: log level and format.
//!
//! No setting enables logging of headers or bodies; see the rule in [`crate::telemetry`].

use serde::{Deserialize, Serialize};

/// Log level and format. Logs always go to standard error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LogSettings {
    /// Lowest level that is logged. It can also be set per module, as in `info,phalanx::journal=debug`.
    ///
    /// Default `info`. Use `off`, `error`, `warn`, `info`, `debug`, `trace`, or directives in the syntax
    /// of `tracing`'s `EnvFilter`. A more verbose level costs time and disk.
    pub level: String,
    /// Log format: `human`, `json` or `auto`.
    ///
    /// Default `auto`, which means `human` on a terminal and `json` otherwise.
    pub format: LogFormat,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self {
            level: "info".to_owned(),
            format: LogFormat::Auto,
        }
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
