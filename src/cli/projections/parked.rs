//! `phalanx projections parked`, `retry` and `skip`.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;

use super::{ENCODED, Failed, Named, read, verbatim};
use crate::cli::parked::{Owner, Selection};
use crate::cli::{client, output};

/// The timeout for retrying a dead letter. It is long, because the aggregate's later events are applied
/// too.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// A node's maximum page size.
const DEAD_LETTER_PAGE_SIZE: usize = 1000;
/// Dead letters per request with `--all`.
const RETRY_PAGE_SIZE: usize = 100;

#[derive(Debug, Args)]
pub(super) struct Letter {
    #[command(flatten)]
    pub(super) named: Named,
    #[command(flatten)]
    selection: Selection<LetterId>,
}

/// Identifies a parked event.
#[derive(Debug, Clone)]
enum LetterId {
    /// Its number on one node, as the HTTP API lists it.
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

#[derive(Debug, Deserialize)]
struct DeadLetter {
    id: i64,
    aggregate_type: String,
    aggregate_id: String,
}

#[derive(Debug, Deserialize)]
struct DeadLetters {
    node: u64,
    dead_letters: Vec<DeadLetter>,
}

#[derive(Debug, Deserialize)]
struct Retried {
    resolved: bool,
    handled: u64,
    #[serde(default)]
    skipped: bool,
    parked: Option<ParkedEvent>,
    reason: Option<String>,
}

#[derive(Debug, Deserialize)]
struct ParkedEvent {
    sequence_number: u64,
}

#[derive(Debug, Deserialize)]
struct RetriedAll {
    node: u64,
    attempted: u64,
    failed: u64,
    handled: u64,
    #[serde(default)]
    skipped: u64,
    reason: Option<String>,
    next_cursor: Option<String>,
}

impl Named {
    pub(super) fn parked(&self) -> Result<String, Failed> {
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
        let (mut attempted, mut failed, mut handled, mut skipped) = (0, 0, 0, 0);
        let (mut answers, mut reason) = (String::new(), None);
        loop {
            let part: RetriedAll = read(&answer)?;
            answers += &verbatim(&answer);
            attempted += part.attempted;
            failed += part.failed;
            handled += part.handled;
            skipped += part.skipped;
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
        let resolved = attempted - failed;
        let done = match skipped {
            0 => format!("{resolved} of {attempted} dead letters are resolved"),
            _ => format!("{skipped} events were skipped"),
        };
        let summary = format!("{done}, and {handled} events were applied");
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

impl Letter {
    pub(super) fn attempt(&self, what: &str) -> Result<String, Failed> {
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
        if !retried.resolved {
            if named.node.json {
                return Err(Failed::Incomplete(verbatim(&answer)));
            }
            let reason = output::printable(&retried.reason.unwrap_or_default());
            let (name, node_flags) = (&named.name, named.node.node_flags());
            let skipped = match retried.skipped {
                true => "the event was skipped and ",
                false => "",
            };
            let failed = retried.parked.map_or_else(
                || "one".to_owned(),
                |it| format!("event {}", it.sequence_number),
            );
            return Err(Failed::Incomplete(format!(
                "{skipped}{} events were applied, then {failed} failed: {reason}\n\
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
