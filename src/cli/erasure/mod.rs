//! `phalanx erase`, `purge` and `claims`: erase an aggregate, remove the erased data, and release its claims.
//!
//! Invariant: with `--status` or `--wait`, the exit code is 0 only if the node says that the data is purged.

mod claims;
mod erase;
mod letters;
mod purge;

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::de::DeserializeOwned;

pub(super) use self::claims::Claims;
pub(super) use self::erase::Erase;
pub(super) use self::purge::Purge;
use super::client::{self, NodeUrl, RequestError};
use super::{output, refusal};

/// The request timeout. It is slightly longer than a node's default request timeout, so that the CLI receives the
/// node's timeout response instead of giving up first.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Exit code for data that is erased and not purged yet.
const EXIT_NOT_PURGED: u8 = 3;
const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments, 3 with --status: not purged yet.";

/// The node to ask, and the form of the output.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
struct Connection {
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeUrl,
}

impl Connection {
    fn get(&self, path: &str) -> Result<Vec<u8>, RequestError> {
        client::get(&self.node.url, path, REQUEST_TIMEOUT)
    }

    fn post(&self, path: &str) -> Result<Vec<u8>, RequestError> {
        client::post(&self.node.url, path, "{}", REQUEST_TIMEOUT)
    }

    /// Prints a response or an error. `render` returns the text and the exit code, which also applies with `--json`.
    fn show<T: DeserializeOwned>(
        &self,
        answer: Result<Vec<u8>, RequestError>,
        render: impl FnOnce(T) -> (String, u8),
    ) -> ExitCode {
        let url = &self.node.url;
        let body = match answer {
            Ok(body) => body,
            Err(error) => return refusal::show(&error, refusal::Subject::Node(url), self.json),
        };
        let (text, code) = match serde_json::from_slice(&body) {
            Ok(answer) => render(answer),
            Err(error) => {
                return output::failed(&format_args!(
                    "failed to parse the response from {url}: {error}"
                ));
            }
        };
        let shown = if self.json {
            &body[..]
        } else {
            text.as_bytes()
        };
        let written = output::result(&[shown, b"\n"].concat());
        if code == 0 {
            written
        } else {
            ExitCode::from(code)
        }
    }
}

/// Formats the list of things that a purge is waiting for, adding advice for those that may need an operator.
fn obstacles(waiting_for: &[String]) -> String {
    let explain = |name: &String| match name.as_str() {
        "effects" => "effects (check `phalanx effects list` for parked or paused ones)".to_owned(),
        _ if name.starts_with("timeline-") => format!(
            "{name} (another cluster's backup: delete that folder only if that cluster is gone for good)"
        ),
        _ if name.starts_with("standby-") => format!(
            "{name} (`phalanx standby status` shows the standby's name; if the standby is gone for good, run \
             `phalanx standby forget NAME`)"
        ),
        _ => name.clone(),
    };
    let names: Vec<String> = waiting_for.iter().map(explain).collect();
    output::printable(&names.join(", "))
}

/// `1 aggregate`, `2 aggregates`.
fn aggregates(count: u64) -> String {
    format!("{count} aggregate{}", if count == 1 { "" } else { "s" })
}
