//! `phalanx backup status|point|begin|verify`, and the commands that move data in and out: `restore`, `export`
//! and `import`.

pub(super) mod code;
pub(super) mod export;
pub(super) mod import;
pub(super) mod offline;
pub(super) mod restore;
mod verify;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use phalanx_backup::{State, Status};
use serde_json::json;

use super::progress::{ProgressLine, WithoutTerminal};
use super::refusal::{self, Subject};
use super::{output, table};
use crate::cli::client::{self, NodeUrl, RequestError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to create a restore point while the backup lags.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done and healthy, 1 failed, refused or unhealthy, 2 wrong arguments."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    _url: NodeUrl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the backup's state and lag in a running cluster
    Status(Node),
    /// Create a named restore point, and wait until it is backed up
    Point {
        /// Name for `phalanx restore --point`: letters, digits and . _ : -
        name: String,
        #[command(flatten)]
        node: Node,
    },
    /// Begin a new backup in place of one that is lost for good; its points do not come back
    Begin(Node),
    /// Check a whole backup, and list its timelines and points; needs no node
    Verify(verify::Arguments),
}

#[derive(Debug, Args)]
struct Node {
    #[arg(from_global)]
    url: String,
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.command {
            Command::Status(node) => node.show_status(),
            Command::Point { name, node } => node.make_point(name.trim()),
            Command::Begin(node) => node.begin(),
            Command::Verify(arguments) => arguments.run(),
        }
    }
}

impl Node {
    fn show_status(&self) -> ExitCode {
        let answer = match client::get(&self.url, "/v1/backup", REQUEST_TIMEOUT) {
            Ok(answer) => answer,
            Err(error) => return self.refused(&error),
        };
        let status: Status = match serde_json::from_slice(&answer) {
            Ok(status) => status,
            Err(error) => {
                return output::failed(&format_args!("failed to parse the response: {error}"));
            }
        };
        let written = self.print(answer, &describe(&status));
        if status.state == State::Running {
            written
        } else {
            ExitCode::FAILURE
        }
    }

    fn make_point(&self, name: &str) -> ExitCode {
        match create_point(&self.url, name) {
            Ok(answer) => self.print(answer, &format!("restore point {name} is in the store\n")),
            Err(error) => self.refused(&error),
        }
    }

    fn begin(&self) -> ExitCode {
        let words =
            "the leaders copy what the store lacks; `phalanx backup point NAME` waits for that\n";
        match client::post(&self.url, "/v1/backup/begin", "{}", REQUEST_TIMEOUT) {
            Ok(answer) => self.print(answer, words),
            Err(error) => self.refused(&error),
        }
    }

    fn print(&self, mut answer: Vec<u8>, words: &str) -> ExitCode {
        answer.push(b'\n');
        output::result(if self.json { &answer } else { words.as_bytes() })
    }

    fn refused(&self, error: &RequestError) -> ExitCode {
        refusal::show(error, Subject::Node(&self.url), self.json)
    }
}

/// Creates a restore point. The node stops waiting for the backup after a few seconds, so the
/// request is retried for as long as the backup makes progress.
pub(super) fn create_point(url: &str, name: &str) -> Result<Vec<u8>, RequestError> {
    let body = json!({"name": name}).to_string();
    let mut line = ProgressLine::new(WithoutTerminal::EachChange);
    let mut stored = None;
    let made = loop {
        let made = client::post(url, "/v1/backup/points", &body, REQUEST_TIMEOUT);
        let problem = made.as_ref().err().and_then(refusal::problem);
        let is_behind = problem.is_some_and(|problem| problem["code"] == "not-ready");
        let Some(status) = is_behind.then(|| running_status(url)).flatten() else {
            break made;
        };
        let now: u64 = status.shards.iter().filter_map(|shard| shard.stored).sum();
        if stored.replace(now) == Some(now) {
            break made;
        }
        let left = status.lag.unwrap_or_default().events;
        line.show(&format!("waiting for the backup: {left} events to copy"));
        std::thread::sleep(RETRY_PAUSE);
    };
    line.erase();
    made
}

fn running_status(url: &str) -> Option<Status> {
    let answer = client::get(url, "/v1/backup", REQUEST_TIMEOUT).ok()?;
    let status: Status = serde_json::from_slice(&answer).ok()?;
    (status.state == State::Running).then_some(status)
}

fn describe(status: &Status) -> String {
    if status.drill {
        return "the backup is off: this cluster was made with --drill\n".to_owned();
    }
    let (Some(url), Some(lag)) = (&status.url, status.lag) else {
        return "the backup is off: this node has no backup.url\n".to_owned();
    };
    let state = match status.state {
        State::Failing => "FAILING",
        State::Running | State::Off => "running",
    };
    let mut text = format!(
        "backup to {}: {state}, timeline {}, every {} s\n{} events are not backed up yet, the oldest for {:.1} s\n\n",
        output::printable(url),
        status.timeline,
        status.interval_s,
        lag.events,
        lag.seconds
    );
    let rows = status.shards.iter().map(|shard| {
        vec![
            shard.shard.to_string(),
            shard.leader.to_string(),
            shard.committed.to_string(),
            shard.stored.map_or("?".to_owned(), |at| at.to_string()),
            shard.lag.events.to_string(),
        ]
    });
    let header = ["SHARD", "LEADER", "COMMITTED", "STORED", "LAG"];
    table::table(&mut text, &header, rows.collect());
    for shard in &status.shards {
        if let Some(error) = &shard.error {
            writeln!(text, "shard {}: {}", shard.shard, output::printable(error)).ok();
        }
    }
    text
}
