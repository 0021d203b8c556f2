//! `phalanx subscriptions ...`: defines, inspects and operates the subscriptions of a cluster.
//!
//! It only renders the responses of `/v1/subscriptions`; `--json` prints them verbatim.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use phalanx_answers::subscriptions::{
    DefinitionBody, ParkedAggregate, ParkedAggregateDetails, ParkedAggregateList, ParkedState,
    SeekBody, Subscription, SubscriptionList,
};
use serde::de::IgnoredAny;
use serde_json::json;

use crate::cli::ask::{Failure, Node, Report, Topic, encoded};
use crate::cli::client::NodeUrl;
use crate::cli::output::printable;
use crate::cli::parked::{Action, Page, ParkedWork, Selection};
use crate::cli::table::{table, variant_name};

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
        let node = Node {
            topic: Topic::Subscriptions,
            ..Node::new(&self.node.url, self.json)
        };
        node.finish(self.command.run(node))
    }
}

impl Command {
    fn run(self, node: Node<'_>) -> Result<Report, Failure> {
        let letters = |name: &str| DeadLetters {
            node,
            path: path(name, "/dead-letters"),
        };
        let answer = match self {
            Self::List => {
                let list = node.get::<SubscriptionList>("/v1/subscriptions")?;
                return Ok(list.report(render(&list.subscriptions)));
            }
            Self::Show { name } => node.get::<Subscription>(&path(&name, ""))?,
            Self::Create {
                name,
                publication,
                sink,
                start,
            } => {
                let body = DefinitionBody {
                    publication,
                    sink,
                    start: Some(start),
                };
                node.put(&path(&name, ""), json!(body))?
            }
            Self::Delete { name } => {
                let answer = node.delete::<IgnoredAny>(&path(&name, ""))?;
                return Ok(answer.report(format!("deleted {}\n", printable(&name))));
            }
            Self::Pause { name } => node.post(&path(&name, "/pause"), "")?,
            Self::Resume { name } => node.post(&path(&name, "/resume"), "")?,
            Self::Seek { name, to } => node.post(&path(&name, "/seek"), json!(SeekBody { to }))?,
            Self::Parked { name } => return letters(&name).list(),
            Self::Retry(it) => return letters(&it.name).retry(&it.selection),
            Self::Skip(it) => return letters(&it.name).skip(&it.selection),
        };
        Ok(answer.report(render(std::slice::from_ref(&answer.value))))
    }
}

fn path(name: &str, rest: &str) -> String {
    format!("/v1/subscriptions/{}{rest}", encoded(name))
}

struct DeadLetters<'a> {
    node: Node<'a>,
    path: String,
}

impl ParkedWork for DeadLetters<'_> {
    const NOUN: &'static str = "messages";
    type Id = String;
    type Details = ParkedAggregateDetails;

    fn page(&self, _: Option<&str>) -> Result<Page<Self::Details>, Failure> {
        let list = self.node.get::<ParkedAggregateList>(&self.path)?;
        Ok((list.value.dead_letters, None))
    }

    fn subject(details: &Self::Details) -> Option<String> {
        let state = match details.state {
            _ if details.provisional => " (provisional)",
            ParkedState::Retrying => " (retrying)",
            ParkedState::Parked => "",
        };
        Some(format!("{}{state}", details.event))
    }

    fn resolve(&self, id: &String, action: Action) -> Result<Report, Failure> {
        let path = format!("{}/{}/{action}", self.path, encoded(id));
        let letter = self.node.post::<ParkedAggregate>(&path, "")?;
        let aggregate = printable(&letter.details.event.aggregate());
        Ok(letter.report(match action {
            Action::Skip => format!(
                "skipped the failed message of {aggregate}; its dead letter goes away once its later messages are \
                 delivered\n"
            ),
            Action::Retry => format!(
                "delivering {aggregate} again; its dead letter goes away once its messages are delivered\n"
            ),
        }))
    }

    fn resolve_all(&self, action: Action) -> Result<Report, Failure> {
        let path = format!("{}/{action}", self.path);
        let started = self.node.post::<ParkedAggregateList>(&path, "")?;
        Ok(started.report(match started.dead_letters.len() {
            0 => "no dead letters are waiting\n".to_owned(),
            count if action == Action::Skip => format!(
                "failed messages skipped: {count}; each dead letter goes away once its aggregate's later messages \
                 are delivered\n"
            ),
            1 => "delivering 1 aggregate again; its dead letter goes away once its messages are delivered\n".to_owned(),
            count => format!(
                "delivering {count} aggregates again; each dead letter goes away once its aggregate's messages are \
                 delivered\n"
            ),
        }))
    }
}

fn render(all: &[Subscription]) -> String {
    if all.is_empty() {
        return "no subscriptions\n".to_owned();
    }
    let row = |it: &Subscription| {
        let lag = it.delivery.lag;
        vec![
            it.name.clone(),
            it.publication.clone(),
            it.sink.as_deref().unwrap_or("(pull)").to_owned(),
            variant_name(it.state),
            format!("{} events, {:.1} s", lag.events, lag.seconds),
            it.delivery.parked.to_string(),
            variant_name(it.delivery.breaker),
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
    for it in all {
        let shards = &it.unavailable_shards;
        let shards = (!shards.is_empty()).then(|| json!(shards).to_string());
        for (label, note) in [
            ("paused reason", &it.paused_reason),
            ("last error", &it.delivery.last_error),
            ("unavailable shards", &shards),
        ] {
            if let Some(note) = note {
                // Writing to a string cannot fail.
                writeln!(text, "{}: {label}: {}", it.name, printable(note)).ok();
            }
        }
    }
    text
}
