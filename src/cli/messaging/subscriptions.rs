//! `phalanx subscriptions ...`: defines, inspects and operates the subscriptions of a cluster.
//!
//! It only renders the responses of `/v1/subscriptions`; `--json` prints them verbatim.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{REQUEST_TIMEOUT, cell, parse};
use crate::cli::client::{self, NodeUrl, RequestError};
use crate::cli::parked::{Owner, Selection};
use crate::cli::table::table;
use crate::cli::{output, refusal};

#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments.")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    node: NodeUrl,
    /// Print the node's response as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the subscriptions with their state, lag, circuit breaker and parked messages
    List,
    /// Show one subscription
    Show {
        /// Name of the subscription
        name: String,
    },
    /// Create a subscription
    Create {
        /// Name of the subscription
        name: String,
        /// The publication to deliver
        #[arg(long)]
        publication: String,
        /// A sink from the nodes' settings; omit it for a pull subscription
        #[arg(long)]
        sink: Option<String>,
        /// Where to start: `now`, `start`, or positions such as 0:17,3:908
        #[arg(long, default_value = "now")]
        start: String,
    },
    /// Delete a subscription with its checkpoints and parked messages
    Delete {
        /// Name of the subscription
        name: String,
    },
    /// Pause delivery; no message is lost
    Pause {
        /// Name of the subscription
        name: String,
    },
    /// Resume delivery
    Resume {
        /// Name of the subscription
        name: String,
    },
    /// Make delivery continue from other positions, and drop the parked messages of the affected shards
    Seek {
        /// Name of the subscription
        name: String,
        /// `now`, `start`, or positions such as 0:17,3:908
        to: String,
    },
    /// List the parked messages and their reasons
    Parked {
        /// Name of the subscription
        name: String,
    },
    /// Retry one or all parked messages, then deliver their aggregates' later messages
    Retry(Letters),
    /// Skip one or all parked messages, then deliver their aggregates' later messages
    Skip(Letters),
}

#[derive(Debug, Args)]
struct Letters {
    /// Name of the subscription
    name: String,
    #[command(flatten)]
    selection: Selection,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        self.execute()
            .map_or_else(|code| code, |printed| output::result(&printed))
    }

    /// Returns what to print. After an `Err`, the error has been printed.
    fn execute(&self) -> Result<Vec<u8>, ExitCode> {
        let subject = refusal::Subject::Subscriptions(&self.node.url);
        let body = self
            .ask()
            .map_err(|error| refusal::show(&error, subject, self.json))?;
        let answer = parse(&self.node.url, &body)?;
        if matches!(self.command, Command::Parked { .. }) {
            let list = Owner::Subscription.list(self.json, |_| Ok(answer.clone()));
            return list.map(String::into_bytes);
        }
        Ok(match self.json {
            true => [body.as_slice(), b"\n"].concat(),
            false => self.render(&answer).into_bytes(),
        })
    }

    fn ask(&self) -> Result<Vec<u8>, RequestError> {
        let get = |segments: &[&str]| client::get(&self.node.url, &path(segments), REQUEST_TIMEOUT);
        let post = |segments: &[&str], body: &str| {
            client::post(&self.node.url, &path(segments), body, REQUEST_TIMEOUT)
        };
        let attempt = |Letters { name, selection }: &Letters, action: &str| match &selection.id {
            Some(letter) => post(&[name, "dead-letters", letter, action], ""),
            None => post(&[name, "dead-letters", action], ""),
        };
        match &self.command {
            Command::List => get(&[]),
            Command::Show { name } => get(&[name]),
            Command::Create {
                name,
                publication,
                sink,
                start,
            } => {
                let body = json!({"publication": publication, "sink": sink, "start": start});
                client::put(
                    &self.node.url,
                    &path(&[name]),
                    &body.to_string(),
                    REQUEST_TIMEOUT,
                )
            }
            Command::Delete { name } => {
                client::delete(&self.node.url, &path(&[name]), REQUEST_TIMEOUT)
            }
            Command::Pause { name } => post(&[name, "pause"], ""),
            Command::Resume { name } => post(&[name, "resume"], ""),
            Command::Seek { name, to } => post(&[name, "seek"], &json!({"to": to}).to_string()),
            Command::Parked { name } => get(&[name, "dead-letters"]),
            Command::Retry(letters) => attempt(letters, "retry"),
            Command::Skip(letters) => attempt(letters, "skip"),
        }
    }

    fn render(&self, answer: &Value) -> String {
        let list = |name: &str| answer[name].as_array().cloned().unwrap_or_default();
        match &self.command {
            Command::List => subscriptions(&list("subscriptions")),
            Command::Delete { name } => format!("deleted {}\n", output::printable(name)),
            Command::Retry(letters) | Command::Skip(letters) if letters.selection.all => {
                match list("dead_letters").len() {
                    0 => "no dead letters are waiting\n".to_owned(),
                    count if matches!(self.command, Command::Skip(_)) => format!(
                        "failed messages skipped: {count}; each dead letter goes away once its \
                         aggregate's later messages are delivered\n"
                    ),
                    1 => "delivering 1 aggregate again; its dead letter goes away once its messages are delivered\n".to_owned(),
                    count => format!(
                        "delivering {count} aggregates again; each dead letter goes away once its aggregate's \
                         messages are delivered\n"
                    ),
                }
            }
            Command::Skip(_) => format!(
                "skipped the failed message of {}; its dead letter goes away once its later messages are \
                 delivered\n",
                output::printable(&aggregate(answer))
            ),
            Command::Retry(_) => format!(
                "delivering {} again; its dead letter goes away once its messages are delivered\n",
                output::printable(&aggregate(answer))
            ),
            _ => subscriptions(std::slice::from_ref(answer)),
        }
    }
}

fn path(segments: &[&str]) -> String {
    super::path("subscriptions", segments)
}

fn aggregate(letter: &Value) -> String {
    let (kind, id) = (&letter["aggregate_type"], &letter["aggregate_id"]);
    format!("{}/{}", cell(kind), cell(id))
}

fn subscriptions(all: &[Value]) -> String {
    if all.is_empty() {
        return "no subscriptions\n".to_owned();
    }
    let row = |it: &Value| {
        let seconds = it["lag"]["seconds"].as_f64().unwrap_or(0.0);
        vec![
            cell(&it["name"]),
            cell(&it["publication"]),
            it["sink"].as_str().unwrap_or("(pull)").to_owned(),
            cell(&it["state"]),
            format!("{} events, {seconds:.1} s", it["lag"]["events"]),
            cell(&it["parked"]),
            cell(&it["breaker"]),
        ]
    };
    let header = [
        "NAME",
        "PUBLICATION",
        "SINK",
        "STATE",
        "LAG",
        "PARKED",
        "BREAKER",
    ];
    let mut text = String::new();
    table(&mut text, &header, all.iter().map(row).collect());
    for subscription in all {
        for field in ["paused_reason", "last_error", "unavailable_shards"] {
            let value = &subscription[field];
            if !value.is_null() && *value != json!([]) {
                let (name, label) = (cell(&subscription["name"]), field.replace('_', " "));
                let note = output::printable(&format!("{name}: {label}: {}", cell(value)));
                // Writing to a string cannot fail.
                writeln!(text, "{note}").ok();
            }
        }
    }
    text
}
