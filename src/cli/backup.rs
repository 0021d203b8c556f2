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
use phalanx_answers::backup::{NewPoint, State, Status};
use phalanx_backup::Point;
use serde_json::json;

use super::ask::{Answer, Connection, Failure, Node, Report};
use super::progress::{ProgressLine, WithoutTerminal};
use super::{output, table};
use crate::cli::client::NodeUrl;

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
    Status(Connection),
    /// Create a named restore point, and wait until it is backed up
    Point {
        /// Name for `phalanx restore --point`: letters, digits and . _ : -
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Begin a new backup in place of one that is lost for good; its points do not come back
    Begin(Connection),
    /// Check a whole backup, and list its timelines and points; needs no node
    Verify(verify::Arguments),
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.command {
            Command::Status(connection) => ask(&connection, show_status),
            Command::Point { name, connection } => ask(&connection, |node| {
                let name = name.trim();
                let point = create_point(node, name)?;
                Ok(point.report(format!("restore point {name} is in the store\n")))
            }),
            Command::Begin(connection) => ask(&connection, begin),
            Command::Verify(arguments) => arguments.run(),
        }
    }
}

fn ask(
    connection: &Connection,
    command: impl FnOnce(Node<'_>) -> Result<Report, Failure>,
) -> ExitCode {
    let node = Node {
        timeout: REQUEST_TIMEOUT,
        ..connection.node()
    };
    node.finish(command(node))
}

fn show_status(node: Node<'_>) -> Result<Report, Failure> {
    let status = node.get::<Status>("/v1/backup")?;
    let report = status.report(describe(&status));
    Ok(report.exit_if(status.state != State::Running, 1))
}

fn begin(node: Node<'_>) -> Result<Report, Failure> {
    let status = node.post::<Status>("/v1/backup/begin", "{}")?;
    Ok(status.report(
        "the leaders copy what the store lacks; `phalanx backup point NAME` waits for that\n",
    ))
}

/// Creates a restore point. The node stops waiting for the backup after a few seconds, so the
/// request is retried for as long as the backup makes progress.
pub(super) fn create_point(node: Node<'_>, name: &str) -> Result<Answer<Point>, Failure> {
    let node = Node {
        timeout: REQUEST_TIMEOUT,
        ..node
    };
    let body = json!(NewPoint {
        name: name.to_owned()
    });
    let mut line = ProgressLine::new(WithoutTerminal::EachChange);
    let mut stored = None;
    let made = loop {
        let made = node.post("/v1/backup/points", &body);
        let is_behind = made.as_ref().is_err_and(|it| it.has_code("not-ready"));
        let status = is_behind.then(|| node.get::<Status>("/v1/backup").ok());
        let Some(status) = status.flatten().filter(|it| it.state == State::Running) else {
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
