//! `phalanx sources ...`: inspects and operates the sources that feed inboxes from Kafka and NATS.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{REQUEST_TIMEOUT, cell, parse, path};
use crate::cli::client::{self, NodeUrl, RequestError};
use crate::cli::parked::{Owner, Selection};
use crate::cli::table::table;
use crate::cli::{output, refusal};

const SOURCE_FIELDS: &[&str] = &[
    "name", "kind", "topic", "inbox", "state", "node", "lag", "parked", "blocked", "reason",
];
const PARTITION_FIELDS: &[&str] = &["partition", "offset", "end", "lag", "state", "reason"];
const MOVE_FIELDS: &[&str] = &["partition", "from", "to", "skipped", "repeated"];
/// How long a retry, a skip or a seek waits for a node that is not ready, for example just after a deployment.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments.")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    node: NodeUrl,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the sources with their state, lag and parked messages (the default)
    List,
    /// Show one source and its partitions
    Show {
        /// Name of the source
        name: String,
    },
    /// Pause reading; messages wait in the broker for as long as it retains them
    Pause {
        /// Name of the source
        name: String,
    },
    /// Resume reading
    Resume {
        /// Name of the source
        name: String,
        /// Skip the messages that the broker no longer has, and continue at its oldest remaining offset
        #[arg(long)]
        accept_gap: bool,
    },
    /// Move a paused source to other offsets, and print what it will skip or repeat
    Seek {
        /// Name of the source
        name: String,
        /// `start`, `end`, an offset, offsets by partition such as 0:17,3:908, or a time such as 2027-01-04T12:00:00Z
        to: String,
    },
    /// List the parked messages and their reasons
    Parked {
        /// Name of the source
        name: String,
    },
    /// Read one or all parked messages from the broker again, and apply them
    Retry(Messages),
    /// Skip one or all parked messages without applying them
    Skip(Messages),
}

#[derive(Debug, Args)]
struct Messages {
    /// Name of the source
    name: String,
    #[command(flatten)]
    selection: Selection,
}

/// A method here that returns `Err(ExitCode)` has already printed the error.
impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        self.execute().unwrap_or_else(|code| code)
    }

    fn execute(&self) -> Result<ExitCode, ExitCode> {
        let (answer, render): (Value, fn(&Value) -> String) = match &self.command {
            None | Some(Command::List) => (self.get(&[])?, render_list),
            Some(Command::Show { name }) => (self.get(&[name])?, render_source),
            Some(Command::Parked { name }) => {
                let text = Owner::Source.list(self.json, |_| self.get(&[name, "parked"]))?;
                return Ok(output::result(text.as_bytes()));
            }
            Some(Command::Pause { name }) => {
                let response = self.post(&[name, "pause"], "");
                (self.checked(response)?, render_source)
            }
            Some(Command::Resume { name, accept_gap }) => {
                let query = if *accept_gap { "?accept_gap=true" } else { "" };
                let response = self.post(&[name, "resume"], query);
                (self.checked(response)?, render_source)
            }
            Some(Command::Seek { name, to }) => {
                let response =
                    self.post_when_ready(&[name, "seek"], &json!({"to": to}).to_string());
                (self.checked(response)?, render_moves)
            }
            Some(Command::Retry(messages)) => return self.resolve(messages, "retry", "handled"),
            Some(Command::Skip(messages)) => return self.resolve(messages, "skip", "skipped"),
        };
        Ok(self.print(&answer, &render(&answer)))
    }

    /// Retries or skips the selected parked messages. If one of them fails, the rest are still processed.
    fn resolve(
        &self,
        Messages { name, selection }: &Messages,
        action: &str,
        outcome: &str,
    ) -> Result<ExitCode, ExitCode> {
        let attempt = |id: &str| self.post_when_ready(&[name, "parked", id, action], "");
        if let (Some(id), false) = (&selection.id, selection.all) {
            let answer = self.checked(attempt(id))?;
            let text = format!("{outcome} the message {}\n", output::printable(id));
            return Ok(self.print(&answer, &text));
        }
        let parked = self.get(&[name, "parked"])?;
        let (mut resolved, mut failed) = (Vec::new(), Vec::new());
        let (messages, mut remaining) = (items(&parked["parked"]), 0);
        for (index, message) in messages.iter().enumerate() {
            let id = cell(&message["id"]);
            let Err(error) = attempt(&id) else {
                resolved.push(id);
                continue;
            };
            let problem = refusal::problem(&error).unwrap_or_default();
            match problem["status"].as_u64() {
                // Another operator has resolved it since it was listed.
                Some(404) => {}
                Some(409) => failed.push(json!({"id": id, "reason": problem["detail"]})),
                // Stop, because the remaining messages would probably get the same error. Print the error to
                // standard error even with `--json`, so that standard output stays a single JSON document.
                _ => {
                    let _code =
                        refusal::show(&error, refusal::Subject::Sources(&self.node.url), false);
                    remaining = messages.len() - index;
                    break;
                }
            }
        }
        let (done, left) = (resolved.len(), failed.len() + remaining);
        let reasons = tabulate(&failed, &["id", "reason"], "");
        let text = format!("messages {outcome}: {done}, still parked: {left}\n{reasons}");
        let answer = json!({"resolved": resolved, "failed": failed, "remaining": remaining});
        let code = self.print(&answer, &text);
        Ok(if left == 0 { code } else { ExitCode::FAILURE })
    }

    fn get(&self, segments: &[&str]) -> Result<Value, ExitCode> {
        let target = path("sources", segments);
        self.checked(client::get(&self.node.url, &target, REQUEST_TIMEOUT))
    }

    fn post(&self, segments: &[&str], query: &str) -> Result<Vec<u8>, RequestError> {
        let target = path("sources", segments) + query;
        client::post(&self.node.url, &target, "", REQUEST_TIMEOUT)
    }

    fn post_when_ready(&self, segments: &[&str], body: &str) -> Result<Vec<u8>, RequestError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let response = client::post(
                &self.node.url,
                &path("sources", segments),
                body,
                REQUEST_TIMEOUT,
            );
            let problem = response.as_ref().err().and_then(refusal::problem);
            if problem.is_none_or(|it| it["code"] != "not-ready") || Instant::now() >= deadline {
                return response;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn checked(&self, response: Result<Vec<u8>, RequestError>) -> Result<Value, ExitCode> {
        let body = response.map_err(|error| self.refused(&error))?;
        parse(&self.node.url, &body)
    }

    fn refused(&self, error: &RequestError) -> ExitCode {
        refusal::show(error, refusal::Subject::Sources(&self.node.url), self.json)
    }

    fn print(&self, answer: &Value, text: &str) -> ExitCode {
        match self.json {
            true => output::result(format!("{answer}\n").as_bytes()),
            false => output::result(text.as_bytes()),
        }
    }
}

fn render_list(answer: &Value) -> String {
    tabulate(items(&answer["sources"]), SOURCE_FIELDS, "no sources\n")
}

fn render_source(source: &Value) -> String {
    let summary = tabulate(std::slice::from_ref(source), SOURCE_FIELDS, "");
    let partitions = items(&source["partitions"]);
    let partitions = tabulate(partitions, PARTITION_FIELDS, "no partitions are known\n");
    let dropped = Vec::from_iter(items(&source["dropped"]).iter().map(cell));
    let loss = match dropped.len() {
        0 => String::new(),
        count => format!(
            "\nAccepting the gap has dropped the parked and blocked messages, {count} in all: {}\n\
             Have the producer send them again, unless the topic still has them.\n",
            dropped.join(" ")
        ),
    };
    format!("{summary}\n{partitions}{loss}")
}

fn render_moves(answer: &Value) -> String {
    let moves = items(&answer["partitions"]);
    let total = |field: &str| -> u64 { moves.iter().filter_map(|it| it[field].as_u64()).sum() };
    format!(
        "{}\noffsets to skip: {}, to repeat: {}; the source stays paused until you resume it\n",
        tabulate(moves, MOVE_FIELDS, ""),
        total("skipped"),
        total("repeated")
    )
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Renders JSON objects as a table with one column for each field.
fn tabulate(objects: &[Value], fields: &[&str], if_empty: &str) -> String {
    if objects.is_empty() {
        return if_empty.to_owned();
    }
    let titles = Vec::from_iter(fields.iter().map(|it| it.to_uppercase().replace('_', " ")));
    let header = Vec::from_iter(titles.iter().map(String::as_str));
    let row = |object: &Value| Vec::from_iter(fields.iter().map(|it| cell(&object[*it])));
    let mut text = String::new();
    table(&mut text, &header, objects.iter().map(row).collect());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_lag_is_a_dash_and_a_reason_cannot_control_the_terminal() {
        let source = json!({"lag": null, "reason": "bad\u{1b}[2J"});
        let text = tabulate(&[source], &["lag", "reason"], "");
        assert_eq!(text, "LAG  REASON\n-    bad\\u{1b}[2J\n");
    }
}
