//! `phalanx entity ...`: queries a running node about one aggregate. Only [`send`] changes anything.
//!
//! It only renders the node's responses, and adds a hint on what to do after an error. `--json` prints a
//! response verbatim.
//!
//! Exit codes: 0 success, 1 the node is unreachable or unavailable, 2 invalid request, 3 the
//! aggregate does not exist, is erased or has no state at the requested sequence number or time.

mod send;
mod tables;

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use http::Method;
use phalanx_actors::names::StreamName;
use phalanx_base::util::text_file;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::ask::{Answer, Connection, Failure, Node, encoded};
use super::client::NodeUrl;
use super::{EXIT_UNUSABLE, output};

/// Exit code for a missing aggregate or sequence number.
const EXIT_ABSENT: u8 = 3;

/// The maximum page size.
const PAGE: u64 = 1000;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 success, 1 the node is unreachable or unavailable, 2 invalid request, 3 \
         the aggregate does not exist, is erased or has no state at the requested sequence number or time."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    _url: NodeUrl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Read the current state; needs --justification or --after
    Get(Get),
    /// List the aggregate's events
    History(History),
    /// Read a past state
    At(At),
    /// Compare the states at two sequence numbers
    Diff(Diff),
    /// Show what the state would be with events inserted into its history; stores nothing
    WhatIf(WhatIf),
    /// Send one command to each aggregate of a type; a second run with the same key resumes
    Send(send::Arguments),
}

#[derive(Debug, Args)]
struct Target {
    /// The aggregate, as in account/a-1
    #[arg(value_name = "TYPE/ID", value_parser = stream)]
    stream: StreamName,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
struct Get {
    #[command(flatten)]
    target: Target,
    /// Reason for the fresh read: a name that the aggregate type declares
    #[arg(long, value_name = "NAME", conflicts_with = "after")]
    justification: Option<String>,
    /// Position from a command's reply that the state must include, as in 12:90817
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
}

#[derive(Debug, Args)]
struct History {
    #[command(flatten)]
    target: Target,
    /// Sequence number of the first event
    #[arg(long, value_name = "SEQUENCE", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..))]
    from: u64,
    /// Maximum number of events
    #[arg(long, value_name = "COUNT", default_value_t = 100,
          value_parser = clap::value_parser!(u64).range(1..=PAGE))]
    limit: u64,
    /// Show the events as they were written, without upcasting
    #[arg(long)]
    stored: bool,
}

#[derive(Debug, Args)]
struct At {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    moment: Moment,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Moment {
    /// State after this many events
    #[arg(long, value_name = "NUMBER")]
    sequence: Option<u64>,
    /// State at this time (RFC 3339), as in 2026-11-21T08:30:00Z
    #[arg(long, value_name = "TIME")]
    time: Option<String>,
}

#[derive(Debug, Args)]
struct Diff {
    #[command(flatten)]
    target: Target,
    /// The earlier sequence number
    #[arg(long, value_name = "SEQUENCE")]
    from: u64,
    /// The later sequence number
    #[arg(long, value_name = "SEQUENCE")]
    to: u64,
}

#[derive(Debug, Args)]
struct WhatIf {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    events: Events,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Events {
    /// Insert EVENT after sequence number AFTER (0 for the start), with JSON fields DATA; repeatable
    #[arg(long, num_args = 3, value_names = ["AFTER", "EVENT", "DATA"])]
    insert: Vec<String>,
    /// File with the JSON body of a what-if request; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Reads `TYPE/ID`.
pub(super) fn stream(text: &str) -> Result<StreamName, String> {
    let (kind, id) = text
        .split_once('/')
        .ok_or("expected TYPE/ID, as in account/a-1")?;
    let named = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if kind.is_empty() || !kind.bytes().all(named) {
        return Err(format!(
            "`{kind}` is not an aggregate type: expected TYPE/ID, as in account/a-1"
        ));
    }
    StreamName::new(kind, id).map_err(|error| error.to_string())
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.command {
            Command::Get(get) => get.run(),
            Command::History(history) => history.run(),
            Command::At(at) => at.run(),
            Command::Diff(diff) => {
                let path = format!("/diff?from={}&to={}", diff.from, diff.to);
                diff.target.show(diff.target.get(&path), tables::diff)
            }
            Command::WhatIf(what_if) => what_if.run(),
            Command::Send(send) => send.run(),
        }
    }
}

impl Get {
    fn run(self) -> ExitCode {
        let headers: Vec<(&str, &str)> = self
            .justification
            .iter()
            .map(|name| ("Phalanx-Justification", name.as_str()))
            .collect();
        let path = match &self.after {
            Some(position) => format!("?after={}", encoded(position)),
            None => String::new(),
        };
        let node = Node {
            headers: &headers,
            ..self.target.connection.node()
        };
        let state = node.get(&self.target.path(&path));
        self.target.show(state, tables::state)
    }
}

impl History {
    fn run(self) -> ExitCode {
        let (from, limit) = (self.from, self.limit);
        let stored = if self.stored { "&stored=true" } else { "" };
        let path = format!("/events?from_sequence={from}&limit={limit}{stored}");
        let (node, mut next) = (self.target.connection.node(), None);
        let page = node.send(Method::GET, &self.target.path(&path), None);
        let events = page.and_then(|page| {
            next = page.link.as_deref().and_then(first_of_next_page);
            node.parse::<Vec<Value>>(page.body)
        });
        self.target
            .show(events, |events| tables::history(events, next))
    }
}

impl At {
    fn run(self) -> ExitCode {
        let path = match (self.moment.sequence, &self.moment.time) {
            (Some(sequence), _) => format!("?at_sequence={sequence}"),
            (None, Some(time)) => format!("?as_of={}", encoded(time)),
            (None, None) => String::new(),
        };
        self.target.show(self.target.get(&path), tables::state)
    }
}

impl WhatIf {
    fn run(self) -> ExitCode {
        let body = match self.events.body() {
            Ok(body) => body,
            Err(reason) => return output::unusable(&reason),
        };
        let path = self.target.path("/what-if");
        let response = self.target.connection.node().post(&path, body);
        self.target.show(response, tables::what_if)
    }
}

impl Events {
    /// The body of the what-if request.
    fn body(&self) -> Result<String, String> {
        if let Some(file) = &self.file {
            return read(file)
                .map_err(|error| format!("failed to read {}: {error}", file.display()));
        }
        let mut insert = Vec::new();
        for event in self.insert.chunks(3) {
            let [after, name, data] = event else {
                return Err("--insert takes AFTER, EVENT and DATA".to_owned());
            };
            let after: u64 = after
                .parse()
                .map_err(|_| format!("--insert: `{after}` is not a sequence number"))?;
            let data: Value = serde_json::from_str(data)
                .map_err(|error| format!("--insert: the data of {name} is not JSON: {error}"))?;
            insert.push(json!({"after_sequence": after, "type": name, "data": data}));
        }
        Ok(json!({ "insert": insert }).to_string())
    }
}

fn read(file: &Path) -> std::io::Result<String> {
    if file.as_os_str() == "-" {
        let mut bytes = Vec::new();
        std::io::stdin().read_to_end(&mut bytes)?;
        return Ok(phalanx_actors::text::decode(&bytes)?);
    }
    text_file::read(file)
}

/// The path of an aggregate, followed by `rest`.
pub(super) fn aggregate_path(stream: &StreamName, rest: &str) -> String {
    let kind = stream.aggregate_type();
    // `|` is the only id character that needs escaping in a path.
    let id = stream.id().replace('|', "%7C");
    format!("/v1/aggregates/{kind}/{id}{rest}")
}

impl Target {
    fn path(&self, rest: &str) -> String {
        aggregate_path(&self.stream, rest)
    }

    fn get<T: DeserializeOwned>(&self, rest: &str) -> Result<Answer<T>, Failure> {
        self.connection.node().get(&self.path(rest))
    }

    /// Prints an answer or a failure, and chooses the exit code.
    fn show<T>(
        &self,
        answer: Result<Answer<T>, Failure>,
        table: impl FnOnce(&T) -> String,
    ) -> ExitCode {
        let status = answer.as_ref().err().and_then(status_of);
        let report = answer.map(|it| it.report(table(&it)));
        let code = self.connection.node().finish(report);
        match status {
            Some(404 | 410) => ExitCode::from(EXIT_ABSENT),
            Some(400..=428 | 430..=499) => ExitCode::from(EXIT_UNUSABLE),
            _ => code,
        }
    }
}

fn status_of(failure: &Failure) -> Option<u16> {
    failure.problem().map(|it| it.status)
}

/// Extracts the next page's first sequence number from a history response's `Link` header.
fn first_of_next_page(link: &str) -> Option<u64> {
    let (_, rest) = link.split_once("from_sequence=")?;
    let end = rest.find(|c: char| !c.is_ascii_digit())?;
    rest.get(..end)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aggregate_is_named_by_type_and_id() {
        let read = stream("workshop_day/north@2026-11-21").unwrap();
        assert_eq!(
            (read.aggregate_type(), read.id()),
            ("workshop_day", "north@2026-11-21")
        );
        for bad in [
            "account",
            "a b/1",
            "/1",
            "account/",
            "account/a/b",
            "account/..",
        ] {
            assert!(stream(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_link_says_where_the_next_page_begins() {
        let link = "</v1/aggregates/a/b/events?from_sequence=101&limit=100>; rel=\"next\"";
        assert_eq!(first_of_next_page(link), Some(101));
        assert_eq!(first_of_next_page("<x>; rel=\"next\""), None);
    }

    #[test]
    fn events_become_a_question() {
        let words = |words: &[&str]| Events {
            insert: words.iter().map(|word| (*word).to_owned()).collect(),
            file: None,
        };
        let two = ["2", "Paid", "{\"cents\":1}", "0", "Opened", "{}"];
        let body: Value = serde_json::from_str(&words(&two).body().unwrap()).unwrap();
        assert_eq!(
            body,
            json!({"insert": [
                {"after_sequence": 2, "type": "Paid", "data": {"cents": 1}},
                {"after_sequence": 0, "type": "Opened", "data": {}},
            ]})
        );
        for bad in [["x", "Paid", "{}"], ["1", "Paid", "{"]] {
            assert!(words(&bad).body().is_err());
        }
    }
}
