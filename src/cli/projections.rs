//! `phalanx projections ...`: inspects and operates the projections of a running node.
//!
//! It only renders the responses of `/v1/projections`, which cover just the queried node.
//!
//! Invariants: `--json` prints a response verbatim; the exit code is 0 only if the operation is
//! complete or, for a rebuild without `--wait`, has started.

mod parked;
mod rebuild;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::parked::Letter;
use super::table::table;
use super::{output, refusal};
use crate::cli::client::{self, NodeUrl, RequestError};

/// The characters to percent-encode in a path segment.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments.")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    _url: NodeUrl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the node's projections with their state, lag and parked events
    List(Node),
    /// Pause the projection; queries return stale rows
    Pause(Named),
    /// Resume a paused projection
    Resume(Named),
    /// Rebuild the projection; the old rows serve queries until the new ones have caught up
    Rebuild(rebuild::Arguments),
    /// List the parked events and their reasons
    Parked(Named),
    /// Retry one or all parked events, then apply their aggregates' later events
    Retry(Letter),
    /// Skip one or all parked events, then apply their aggregates' later events
    Skip(Letter),
}

#[derive(Debug, Args)]
struct Node {
    #[arg(from_global)]
    url: String,
    /// Forward the request to this member; each member has its own read models
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct Named {
    /// Name of the projection and of its view
    name: String,
    #[command(flatten)]
    node: Node,
}

/// Why a command failed.
#[derive(Debug)]
enum Failed {
    /// The request failed or was refused.
    Request(RequestError),
    /// The operation did not complete. Holds the response with `--json`, otherwise an explanation.
    Incomplete(String),
    /// This aggregate has no parked event.
    NotParked(String),
    /// The response cannot be parsed.
    Malformed(serde_json::Error),
}

impl Failed {
    /// The problem code, if the node refused.
    fn refusal(&self) -> Option<String> {
        let Self::Request(error) = self else {
            return None;
        };
        let problem = refusal::problem(error)?;
        problem["code"].as_str().map(str::to_owned)
    }

    /// Whether a retry may succeed.
    fn is_retryable(&self) -> bool {
        let Self::Request(error) = self else {
            return true;
        };
        refusal::is_retryable(error)
    }
}

/// The displayed fields of a projection.
#[derive(Debug, Clone, Deserialize)]
struct Projection {
    name: String,
    version: u32,
    /// The generation of the served rows; grows with each rebuild.
    build: i64,
    state: String,
    /// Whether the view has caught up.
    whole: bool,
    #[serde(default)]
    kept_rows: bool,
    #[serde(default)]
    skipped_events: u64,
    store: String,
    moving_to: Option<String>,
    lag: Lag,
    events_per_second: f64,
    dead_letters: u64,
    rebuild: Option<Rebuild>,
    shards: Vec<Shard>,
}

#[derive(Debug, Clone, Deserialize)]
struct Lag {
    events: u64,
    seconds: f64,
}

#[derive(Debug, Clone, Deserialize)]
struct Rebuild {
    percent: f64,
    events_left: u64,
    events_per_second: f64,
    seconds_left: Option<f64>,
    failure: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Shard {
    shard: u32,
    failure: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Projections {
    node: u64,
    projections: Vec<Projection>,
    unavailable: Vec<Unavailable>,
    stores: Vec<Store>,
}

impl Projections {
    /// The node that writes the projection's store, if it is not the responding node.
    fn other_writer(&self, projection: &Projection) -> Option<u64> {
        let store = self.stores.iter().find(|it| it.name == projection.store)?;
        let writer: u64 = store.standing["writer"].as_str()?.parse().ok()?;
        (writer != self.node).then_some(writer)
    }
}

#[derive(Debug, Deserialize)]
struct Store {
    name: String,
    standing: serde_json::Value,
}

#[derive(Debug, Deserialize)]
struct Unavailable {
    name: String,
    reason: String,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match &self.command {
            Command::List(node) => node.end(node.list()),
            Command::Pause(named) => named.node.end(named.switch("pause")),
            Command::Resume(named) => named.node.end(named.switch("resume")),
            Command::Rebuild(rebuild) => rebuild.named.node.end(rebuild.run()),
            Command::Parked(named) => named.node.end(named.parked()),
            Command::Retry(letter) => letter.named.node.end(letter.attempt("retry")),
            Command::Skip(letter) => letter.named.node.end(letter.attempt("skip")),
        }
    }
}

impl Node {
    /// The `--url` and `--node` flags to include in a suggested command, so that it reaches the same node.
    fn node_flags(&self) -> String {
        match self.node {
            Some(node) => format!("--url {} --node {node}", self.url),
            None => format!("--url {}", self.url),
        }
    }

    /// Prints a command's outcome and returns the exit code.
    fn end(&self, done: Result<String, Failed>) -> ExitCode {
        match done {
            Ok(text) => output::result(text.as_bytes()),
            Err(Failed::Request(error)) => {
                let (url, node_flags) = (&self.url, &self.node_flags());
                refusal::show(
                    &error,
                    refusal::Subject::Projections { url, node_flags },
                    self.json,
                )
            }
            Err(Failed::Incomplete(answer)) if self.json => {
                _ = output::result(answer.as_bytes());
                ExitCode::FAILURE
            }
            Err(Failed::Incomplete(why)) => output::failed(&why),
            Err(Failed::NotParked(aggregate)) => output::failed(&format_args!(
                "the view has no parked event of {}",
                output::printable(&aggregate)
            )),
            Err(Failed::Malformed(error)) => output::failed(&format_args!(
                "failed to parse the response from {}: {error}",
                self.url
            )),
        }
    }

    fn get(&self, path: &str) -> Result<Vec<u8>, Failed> {
        client::get(&self.url, &self.addressed(path), REQUEST_TIMEOUT).map_err(Failed::Request)
    }

    fn post(&self, path: &str, time_limit: Duration) -> Result<Vec<u8>, Failed> {
        let path = self.addressed(path);
        client::post(&self.url, &path, "", time_limit).map_err(Failed::Request)
    }

    /// Appends the query parameter `node` to `path`, if `--node` was given.
    fn addressed(&self, path: &str) -> String {
        let Some(node) = self.node else {
            return path.to_owned();
        };
        let joint = if path.contains('?') { '&' } else { '?' };
        format!("{path}{joint}node={node}")
    }

    /// The response, verbatim or rendered as text.
    fn show<T: DeserializeOwned>(
        &self,
        answer: &[u8],
        words: impl FnOnce(&T) -> String,
    ) -> Result<String, Failed> {
        if self.json {
            return Ok(verbatim(answer));
        }
        Ok(words(&read(answer)?))
    }

    fn list(&self) -> Result<String, Failed> {
        self.show(&self.get("/v1/projections")?, listed)
    }
}

impl Named {
    /// A path under the projection, with its name encoded as one segment.
    fn path(&self, rest: &str) -> String {
        let name = utf8_percent_encode(&self.name, ENCODED);
        format!("/v1/projections/{name}{rest}")
    }

    fn switch(&self, what: &str) -> Result<String, Failed> {
        let answer = self
            .node
            .post(&self.path(&format!("/{what}")), REQUEST_TIMEOUT)?;
        self.node.show(&answer, |projection: &Projection| {
            format!("{} is {}\n", projection.name, projection.state)
        })
    }
}

fn verbatim(answer: &[u8]) -> String {
    format!("{}\n", String::from_utf8_lossy(answer))
}

fn read<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Failed> {
    serde_json::from_slice(answer).map_err(Failed::Malformed)
}

fn listed(all: &Projections) -> String {
    if all.projections.is_empty() && all.unavailable.is_empty() {
        return format!("node {} has no projections\n", all.node);
    }
    let header = [
        "PROJECTION",
        "VERSION",
        "STATE",
        "LAG",
        "SECONDS",
        "EVENTS/S",
        "PARKED",
        "REBUILD",
        "STORE",
    ];
    let row = |projection: &Projection| {
        let rebuild = match (&projection.rebuild, all.other_writer(projection)) {
            (None, _) => "-".to_owned(),
            (Some(it), None) => rebuild::progress_text(it),
            (Some(it), Some(writer)) => rebuild::lower_bound(it, writer),
        };
        vec![
            projection.name.clone(),
            projection.version.to_string(),
            projection.state.clone(),
            projection.lag.events.to_string(),
            format!("{:.1}", projection.lag.seconds),
            format!("{:.0}", projection.events_per_second),
            projection.dead_letters.to_string(),
            rebuild,
            projection.store.clone(),
        ]
    };
    let mut text = String::new();
    table(
        &mut text,
        &header,
        all.projections.iter().map(row).collect(),
    );
    for Unavailable { name, reason } in &all.unavailable {
        writeln!(text, "{name} is unavailable: {reason}").ok();
    }
    for projection in &all.projections {
        let name = &projection.name;
        if !projection.whole {
            writeln!(text, "{name} has not caught up on node {}", all.node).ok();
        }
        if let Some(store) = &projection.moving_to {
            writeln!(text, "{name} is moving to the store {store}").ok();
        }
        if let skipped @ 1.. = projection.skipped_events {
            writeln!(text, "{name} lacks skipped events: {skipped}").ok();
        }
        if projection.kept_rows {
            writeln!(
                text,
                "{name} still has rows written by earlier code; rebuild it to replace them"
            )
            .ok();
        }
        for Shard { shard, failure } in &projection.shards {
            if let Some(failure) = failure {
                // Writing to a string cannot fail.
                writeln!(text, "{name}, shard {shard}: {failure}").ok();
            }
        }
        let rebuild = projection.rebuild.as_ref();
        if let Some(failure) = rebuild.and_then(|rebuild| rebuild.failure.as_ref()) {
            writeln!(text, "{name}, rebuild: {failure}").ok();
        }
    }
    text
}

#[cfg(test)]
mod tests;
