//! The `--url` option of the commands that talk to a node.

use clap::{Args, ValueHint};

const URL_VARIABLE: &str = "PHALANX_URL";
const DEFAULT_URL: &str = "http://127.0.0.1:8080";

/// Commands include this with `#[command(flatten)]`; subcommands read it with
/// `#[arg(from_global)] url: String`.
///
/// `PHALANX_URL` sets the default instead of using clap's `env`. That way it conflicts with no other
/// option, such as `export --from`, and an empty value counts as unset.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct NodeUrl {
    /// HTTP address of a node; the variable PHALANX_URL sets the default
    #[arg(long, global = true, value_name = "URL", value_hint = ValueHint::Url)]
    #[arg(help_heading = "Connecting to a node")]
    #[arg(default_value_t = Self::from_environment().unwrap_or_else(|| DEFAULT_URL.to_owned()))]
    pub(crate) url: String,
}

impl NodeUrl {
    /// The value of `PHALANX_URL`, unless it is unset or empty.
    pub(crate) fn from_environment() -> Option<String> {
        let url = std::env::var_os(URL_VARIABLE).filter(|url| !url.is_empty())?;
        Some(url.to_string_lossy().into_owned())
    }
}
