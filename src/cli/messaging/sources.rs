//! `phalanx sources ...`: inspects and operates the sources that feed inboxes from Kafka and NATS.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use phalanx_answers::sources::{
    ParkedMessageDetails, ParkedMessageList, ResolvedMessage, SeekBody, SourceList, SourceMove,
    SourceMoves, SourcePartition, SourceStatus,
};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::cli::ask::{Answer, Failure, Node, Report, Topic, encoded};
use crate::cli::client::NodeUrl;
use crate::cli::output::printable;
use crate::cli::parked::{Action, Page, ParkedWork, Selection};
use crate::cli::table::{or_dash, table, variant_name};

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

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        let node = Node {
            topic: Topic::Sources,
            ..Node::new(&self.node.url, self.json)
        };
        node.finish(self.command.unwrap_or(Command::List).run(node))
    }
}

impl Command {
    fn run(self, node: Node<'_>) -> Result<Report, Failure> {
        let source = |name: &str| Source {
            node,
            path: format!("/v1/sources/{}", encoded(name)),
        };
        let status = match self {
            Self::List => {
                let list = node.get::<SourceList>("/v1/sources")?;
                return Ok(list.report(render_sources(&list.sources)));
            }
            Self::Show { name } => node.get::<SourceStatus>(&source(&name).path)?,
            Self::Pause { name } => node.post(&(source(&name).path + "/pause"), "")?,
            Self::Resume { name, accept_gap } => {
                let query = if accept_gap { "?accept_gap=true" } else { "" };
                node.post(&(source(&name).path + "/resume" + query), "")?
            }
            Self::Seek { name, to } => {
                let body = json!(SeekBody { to }).to_string();
                let moves: Answer<SourceMoves> = source(&name).post_when_ready("/seek", &body)?;
                return Ok(moves.report(render_moves(&moves.partitions)));
            }
            Self::Parked { name } => return source(&name).list(),
            Self::Retry(it) => return source(&it.name).retry(&it.selection),
            Self::Skip(it) => return source(&it.name).skip(&it.selection),
        };
        Ok(status.report(render_source(&status.value)))
    }
}

struct Source<'a> {
    node: Node<'a>,
    path: String,
}

impl Source<'_> {
    fn post_when_ready<T: DeserializeOwned>(
        &self,
        rest: &str,
        body: &str,
    ) -> Result<Answer<T>, Failure> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            match self.node.post(&format!("{}{rest}", self.path), body) {
                Err(failure) if failure.has_code("not-ready") && Instant::now() < deadline => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                answer => return answer,
            }
        }
    }
}

impl ParkedWork for Source<'_> {
    const NOUN: &'static str = "messages";
    type Id = String;
    type Details = ParkedMessageDetails;

    fn page(&self, _: Option<&str>) -> Result<Page<Self::Details>, Failure> {
        let path = format!("{}/parked", self.path);
        let list = self.node.get::<ParkedMessageList>(&path)?;
        Ok((list.value.parked, None))
    }

    fn subject(_: &Self::Details) -> Option<String> {
        None
    }

    fn resolve(&self, id: &String, action: Action) -> Result<Report, Failure> {
        let rest = format!("/parked/{}/{action}", encoded(id));
        let answer = self.post_when_ready::<ResolvedMessage>(&rest, "")?;
        let (outcome, id) = (outcome(action), printable(id));
        Ok(answer.report(format!("{outcome} the message {id}\n")))
    }

    /// No route does this, so the messages are resolved one by one. If one stays parked, the rest are still tried.
    fn resolve_all(&self, action: Action) -> Result<Report, Failure> {
        let (messages, _) = self.page(None)?;
        let (mut resolved, mut failed, mut remaining) = (Vec::new(), Vec::new(), 0);
        for (index, id) in messages.iter().map(|it| &it.id).enumerate() {
            let Err(failure) = self.resolve(id, action) else {
                resolved.push(id);
                continue;
            };
            let problem = failure.problem().unwrap_or_default();
            match problem.status {
                // Another operator has resolved it since it was listed.
                404 => {}
                409 => failed.push((id, problem.detail)),
                // Stop, because the remaining messages would probably get the same error. Print the error to
                // standard error even with `--json`, so that standard output stays a single JSON document.
                _ => {
                    let mut node = self.node;
                    node.json = false;
                    let _code = node.fail(&failure);
                    remaining = messages.len() - index;
                    break;
                }
            }
        }
        let (outcome, done, left) = (outcome(action), resolved.len(), failed.len() + remaining);
        let row = |(id, reason): &(&String, String)| vec![(*id).clone(), reason.clone()];
        let reasons = tabulate(&["ID", "REASON"], failed.iter().map(row).collect(), "");
        let text = format!("messages {outcome}: {done}, still parked: {left}\n{reasons}");
        let failed = failed
            .iter()
            .map(|(id, why)| json!({"id": id, "reason": why}));
        let failed = Vec::from_iter(failed);
        let json = json!({"resolved": resolved, "failed": failed, "remaining": remaining});
        Ok(Report::new(text, json.to_string()).exit_if(left > 0, 1))
    }
}

fn outcome(action: Action) -> &'static str {
    match action {
        Action::Retry => "handled",
        Action::Skip => "skipped",
    }
}

fn render_sources(sources: &[SourceStatus]) -> String {
    let header = [
        "NAME", "KIND", "TOPIC", "INBOX", "STATE", "NODE", "LAG", "PARKED", "BLOCKED", "REASON",
    ];
    let row = |it: &SourceStatus| {
        vec![
            it.name.clone(),
            it.kind.clone(),
            it.topic.clone(),
            it.inbox.clone(),
            variant_name(it.state),
            or_dash(it.node),
            or_dash(it.lag),
            it.parked.to_string(),
            it.blocked.to_string(),
            or_dash(it.reason.as_ref()),
        ]
    };
    tabulate(&header, sources.iter().map(row).collect(), "no sources\n")
}

fn render_source(source: &SourceStatus) -> String {
    let summary = render_sources(std::slice::from_ref(source));
    let header = ["PARTITION", "OFFSET", "END", "LAG", "STATE", "REASON"];
    let row = |it: &SourcePartition| {
        vec![
            it.partition.to_string(),
            it.offset.to_string(),
            or_dash(it.end),
            or_dash(it.lag),
            variant_name(it.state),
            or_dash(it.reason.as_ref()),
        ]
    };
    let rows = source.partitions.iter().map(row).collect();
    let partitions = tabulate(&header, rows, "no partitions are known\n");
    let loss = match source.dropped.len() {
        0 => String::new(),
        count => format!(
            "\nAccepting the gap has dropped the parked and blocked messages, {count} in all: {}\n\
             Have the producer send them again, unless the topic still has them.\n",
            source.dropped.join(" ")
        ),
    };
    format!("{summary}\n{partitions}{loss}")
}

fn render_moves(moves: &[SourceMove]) -> String {
    let header = ["PARTITION", "FROM", "TO", "SKIPPED", "REPEATED"];
    let row = |it: &SourceMove| {
        let numbers = [it.partition.into(), it.from, it.to, it.skipped, it.repeated];
        numbers.iter().map(u64::to_string).collect()
    };
    format!(
        "{}\noffsets to skip: {}, to repeat: {}; the source stays paused until you resume it\n",
        tabulate(&header, moves.iter().map(row).collect(), ""),
        moves.iter().map(|it| it.skipped).sum::<u64>(),
        moves.iter().map(|it| it.repeated).sum::<u64>(),
    )
}

fn tabulate(header: &[&str], rows: Vec<Vec<String>>, if_empty: &str) -> String {
    if rows.is_empty() {
        return if_empty.to_owned();
    }
    let mut text = String::new();
    table(&mut text, header, rows);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_lag_is_a_dash_and_a_reason_cannot_control_the_terminal() {
        let source = json!({
            "name": "s", "kind": "nats", "topic": "t", "inbox": "i", "state": "failing", "node": 1, "lag": null,
            "parked": 0, "reason": "bad\u{1b}[2J", "partitions": [],
        });
        assert_eq!(
            render_sources(&[serde_json::from_value(source).unwrap()]),
            "NAME  KIND  TOPIC  INBOX  STATE    NODE  LAG  PARKED  BLOCKED  REASON\n\
             s     nats  t      i      failing  1     -    0       0        bad\\u{1b}[2J\n"
        );
    }
}
