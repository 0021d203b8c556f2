//! `phalanx projections ...`: inspects and operates the projections of a running node.
//!
//! It only renders the responses of `/v1/projections`, which cover just the queried node.
//!
//! Invariants: `--json` prints a response verbatim; the exit code is 0 only if the operation is
//! complete or, for a rebuild without `--wait`, has started.

mod rebuild;

use std::fmt::{Display, Write as _};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::parked::{Owner, Selection};
use super::table::table;
use super::{output, refusal};
use crate::cli::client::{self, NodeUrl, RequestError};

/// The characters to percent-encode in a path segment.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for retrying a dead letter. It is long, because the aggregate's later events are applied
/// too.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// A node's maximum page size.
const DEAD_LETTER_PAGE_SIZE: usize = 1000;
/// Dead letters per request with `--all`.
const RETRY_PAGE_SIZE: usize = 100;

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
    /// The older form of `parked`
    #[command(hide = true)]
    DeadLetters(Letters),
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

#[derive(Debug, Args)]
struct Letter {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    selection: Selection<LetterId>,
}

/// Identifies a parked event.
#[derive(Debug, Clone)]
enum LetterId {
    /// Its number on one node, as `dead-letters` lists it.
    Number(u64),
    /// Its aggregate as `TYPE/ID`, which is the same on every node.
    Aggregate(String),
}

impl FromStr for LetterId {
    type Err = InvalidLetterId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.contains('/') {
            true => Ok(Self::Aggregate(text.to_owned())),
            false => text.parse().map(Self::Number).map_err(|_| InvalidLetterId),
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected an aggregate such as account/a-1, from the first column of `parked`")]
struct InvalidLetterId;

#[derive(Debug, Args)]
struct Letters {
    #[command(flatten)]
    named: Named,
    /// List only dead letters after this id
    #[arg(long, value_name = "LETTER")]
    after: Option<i64>,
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
    /// Whether the view has caught up. Absent in earlier releases.
    whole: Option<bool>,
    #[serde(default)]
    kept_rows: bool,
    store: Option<String>,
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
    #[serde(default)]
    unavailable: Vec<Unavailable>,
    #[serde(default)]
    stores: Vec<Store>,
}

impl Projections {
    /// The node that writes the projection's store, if it is not the responding node.
    fn other_writer(&self, projection: &Projection) -> Option<u64> {
        let name = projection.store.as_deref()?;
        let store = self.stores.iter().find(|it| it.name == name)?;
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

#[derive(Debug, Deserialize)]
struct DeadLetter {
    id: i64,
    aggregate_type: String,
    aggregate_id: String,
    sequence_number: u64,
    event_type: Option<String>,
    attempts: u32,
    parked_at: String,
    reason: String,
}

#[derive(Debug, Deserialize)]
struct DeadLetters {
    #[serde(default)]
    node: u64,
    dead_letters: Vec<DeadLetter>,
}

#[derive(Debug, Deserialize)]
struct Retried {
    /// Whether the retry applies to every node's copy of the view. Earlier releases omit this field.
    cluster_wide: Option<bool>,
    resolved: bool,
    handled: u64,
    reason: Option<String>,
}

#[derive(Debug, Deserialize)]
struct RetriedAll {
    cluster_wide: Option<bool>,
    node: u64,
    attempted: u64,
    failed: u64,
    handled: u64,
    reason: Option<String>,
    next_cursor: Option<String>,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match &self.command {
            Command::List(node) => node.end(node.list()),
            Command::Pause(named) => named.node.end(named.switch("pause")),
            Command::Resume(named) => named.node.end(named.switch("resume")),
            Command::Rebuild(rebuild) => rebuild.named.node.end(rebuild.run()),
            Command::Parked(named) => named.node.end(named.parked()),
            Command::DeadLetters(letters) => letters.named.node.end(letters.show()),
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
                output::result(answer.as_bytes());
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

    fn parked(&self) -> Result<String, Failed> {
        Owner::Projection.list(self.node.json, |after| read(&self.page(after)?))
    }

    /// The parked events after the one with this id.
    fn page(&self, after: Option<impl Display>) -> Result<Vec<u8>, Failed> {
        let after = after.map_or_else(String::new, |after| format!("&after={after}"));
        let rest = format!("/dead-letters?limit={DEAD_LETTER_PAGE_SIZE}{after}");
        self.node.get(&self.path(&rest))
    }

    /// Returns a node, and the number that it has given to the aggregate's parked event.
    fn find(&self, aggregate: &str) -> Result<(u64, i64), Failed> {
        let mut after = None;
        loop {
            let page: DeadLetters = read(&self.page(after)?)?;
            let mut letters = page.dead_letters.iter();
            let wanted = aggregate.split_once('/');
            if let Some(it) =
                letters.find(|it| wanted == Some((&it.aggregate_type, &it.aggregate_id)))
            {
                return Ok((page.node, it.id));
            }
            after = page.dead_letters.last().map(|it| it.id);
            if after.is_none() {
                return Err(Failed::NotParked(aggregate.to_owned()));
            }
        }
    }

    /// Retries or skips all dead letters, page by page. `--json` prints one response per line.
    fn attempt_all(&self, what: &str) -> Result<String, Failed> {
        let path = self.path(&format!("/dead-letters/{what}?limit={RETRY_PAGE_SIZE}"));
        let mut answer = self.node.post(&path, RETRY_TIMEOUT)?;
        let (mut attempted, mut failed, mut handled) = (0, 0, 0);
        let (mut answers, mut reason, mut is_local) = (String::new(), None, false);
        loop {
            let part: RetriedAll = read(&answer)?;
            answers += &verbatim(&answer);
            is_local |= part.cluster_wide == Some(false) && part.attempted > 0;
            attempted += part.attempted;
            failed += part.failed;
            handled += part.handled;
            reason = reason.or(part.reason);
            let Some(cursor) = part.next_cursor else {
                break;
            };
            // A cursor is valid only on the member that issued it.
            let cursor = utf8_percent_encode(&cursor, ENCODED);
            let next = format!("{path}&cursor={cursor}&node={}", part.node);
            answer =
                client::post(&self.node.url, &next, "", RETRY_TIMEOUT).map_err(Failed::Request)?;
        }
        warn_if_local(is_local);
        let resolved = attempted - failed;
        let summary = format!(
            "{resolved} of {attempted} dead letters are resolved, and {handled} events were applied"
        );
        match (self.node.json, failed) {
            (true, 0) => Ok(answers),
            (true, _) => Err(Failed::Incomplete(answers)),
            (false, 0) => Ok(summary + "\n"),
            (false, _) => Err(Failed::Incomplete(format!(
                "{summary}; the first failure: {}\n`phalanx projections parked {} {}` shows the rest",
                output::printable(&reason.unwrap_or_default()),
                self.name,
                self.node.node_flags()
            ))),
        }
    }
}

impl Letters {
    fn show(&self) -> Result<String, Failed> {
        let Self { named, after } = self;
        let answer = named.page(*after)?;
        named
            .node
            .show(&answer, |letters| letter_table(letters, named))
    }
}

impl Letter {
    fn attempt(&self, what: &str) -> Result<String, Failed> {
        let named = &self.named;
        let (letter, answer) = match &self.selection.id {
            None => return named.attempt_all(what),
            Some(LetterId::Number(number)) => {
                let path = named.path(&format!("/dead-letters/{number}/{what}"));
                (number.to_string(), named.node.post(&path, RETRY_TIMEOUT)?)
            }
            Some(LetterId::Aggregate(aggregate)) => {
                // Name the node, because a load balancer may send this request to another one.
                let (node, number) = named.find(aggregate)?;
                let path = named.path(&format!("/dead-letters/{number}/{what}?node={node}"));
                let answer = client::post(&named.node.url, &path, "", RETRY_TIMEOUT);
                (aggregate.clone(), answer.map_err(Failed::Request)?)
            }
        };
        let retried: Retried = read(&answer)?;
        warn_if_local(retried.cluster_wide == Some(false));
        if !retried.resolved {
            if named.node.json {
                return Err(Failed::Incomplete(verbatim(&answer)));
            }
            let reason = output::printable(&retried.reason.unwrap_or_default());
            let (name, node_flags) = (&named.name, named.node.node_flags());
            return Err(Failed::Incomplete(format!(
                "{} events were applied, then one failed: {reason}\n\
                 fix the cause and retry, or skip that event: `phalanx projections skip {name} {letter} \
                 {node_flags}`",
                retried.handled
            )));
        }
        named.node.show(&answer, |retried: &Retried| {
            format!(
                "{} events were applied; the view has resumed processing this aggregate's events\n",
                retried.handled
            )
        })
    }
}

fn warn_if_local(is_local: bool) {
    if is_local {
        crate::cli::settings::warn(
            "this retry or skip applies only to the copy of the view that this node uses, and a rebuild will not \
             repeat it. It could not be recorded for the whole cluster, because a member may still run an older \
             release",
        );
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
        "SET ASIDE",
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
            projection.store.as_deref().unwrap_or("default").to_owned(),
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
        if projection.whole == Some(false) {
            writeln!(text, "{name} has not caught up on node {}", all.node).ok();
        }
        if let Some(store) = &projection.moving_to {
            writeln!(text, "{name} is moving to the store {store}").ok();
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

fn letter_table(letters: &DeadLetters, named: &Named) -> String {
    let (name, node_flags) = (&named.name, named.node.node_flags());
    if letters.dead_letters.is_empty() {
        return format!("{name} has no dead letters\n");
    }
    let header = [
        "LETTER",
        "AGGREGATE",
        "EVENT",
        "TYPE",
        "ATTEMPTS",
        "SET ASIDE AT",
        "REASON",
    ];
    let row = |letter: &DeadLetter| {
        vec![
            letter.id.to_string(),
            format!("{}/{}", letter.aggregate_type, letter.aggregate_id),
            letter.sequence_number.to_string(),
            letter.event_type.clone().unwrap_or_else(|| "-".to_owned()),
            letter.attempts.to_string(),
            letter.parked_at.clone(),
            // Collapse whitespace, so each reason fits on one line.
            letter
                .reason
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" "),
        ]
    };
    let mut text = String::new();
    table(
        &mut text,
        &header,
        letters.dead_letters.iter().map(row).collect(),
    );
    if letters.dead_letters.len() >= DEAD_LETTER_PAGE_SIZE
        && let Some(last) = letters.dead_letters.last()
    {
        let last = last.id;
        // Writing to a string cannot fail.
        writeln!(
            text,
            "\nthere may be more dead letters: phalanx projections dead-letters {name} --after {last} {node_flags}"
        )
        .ok();
    }
    let next = format!(
        "\nonce the cause is fixed: phalanx projections retry {name} LETTER {node_flags}\n\
         to skip the event:       phalanx projections skip {name} LETTER {node_flags}\n\
         use --all instead of LETTER for all dead letters\n"
    );
    text + &next
}

#[cfg(test)]
mod tests;
