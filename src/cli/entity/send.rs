//! `phalanx entity send --all`: sends one command to each aggregate of a type, in batches.
//!
//! Every command has the same lasting key, so an aggregate decides it once, however often this runs.
//!
//! Invariant: the exit code is 0 only if every listed aggregate has accepted the command, or has been erased.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use http::StatusCode;
use phalanx_actors::metadata::MetadataBuf;
use phalanx_answers::aggregates::AggregatePage;
use phalanx_answers::batches::{Batch, BatchCommand, BatchResult, BatchResults, Keys, MAX_ITEMS};
use phalanx_base::util::Backoff;
use serde::de::Error as _;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::status_of;
use crate::cli::ask::{Failure, Node, encoded};
use crate::cli::backup::export::get_page;
use crate::cli::client::RequestError;
use crate::cli::progress::{ProgressLine, WithoutTerminal, bar};
use crate::cli::table::table;
use crate::cli::{EXIT_UNUSABLE, output};

/// Exit code for rejections, and for finding no aggregate.
const EXIT_NOT_APPLIED: u8 = 3;
/// How many batches in a row may end without any outcome. The pauses between them outlast a leader election.
const MAX_FAILURES: u32 = 10;
/// How often progress is printed without a terminal.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
/// How many ids the table shows for each outcome.
const EXAMPLES: usize = 3;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 every aggregate has accepted the command, 1 some failed or are unfinished, 2 invalid \
         request, 3 some rejected the command, or there is no aggregate."
)]
pub(super) struct Arguments {
    /// Send to every aggregate of this type
    #[arg(long = "all", value_name = "TYPE")]
    aggregate_type: String,
    /// The command's name
    #[arg(value_name = "COMMAND")]
    name: String,
    /// The command's fields, as a JSON object
    #[arg(default_value = "{}")]
    body: String,
    /// Idempotency key, under which each aggregate keeps its outcome for ever
    #[arg(long)]
    key: String,
    /// Metadata that the events show; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    metadata: Vec<(String, String)>,
    /// Send only to ids that begin with this
    #[arg(long)]
    prefix: Option<String>,
    /// Decide each command and count the outcomes, but store nothing
    #[arg(long)]
    dry_run: bool,
    /// Print the ids of each outcome as JSON
    #[arg(long)]
    json: bool,
    #[arg(from_global)]
    url: String,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Accepted,
    WithoutEvents,
    AcceptedEarlier,
    /// Erased since it was listed.
    Erased,
    /// With the rejection's code.
    Rejected(String),
    /// With the problem's code.
    Failed(String),
    /// Not sent, or sent without a final answer.
    Unfinished,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accepted => f.write_str("accepted"),
            Self::WithoutEvents => f.write_str("accepted without events"),
            Self::AcceptedEarlier => f.write_str("accepted earlier"),
            Self::Erased => f.write_str("erased"),
            Self::Rejected(code) => write!(f, "rejected: {code}"),
            Self::Failed(code) => write!(f, "failed: {code}"),
            Self::Unfinished => f.write_str("unfinished"),
        }
    }
}

/// `None` if a retry may succeed, or if the command itself is wrong, so that every aggregate would refuse it.
fn outcome(result: &BatchResult) -> Option<Outcome> {
    let text = |name: &str| result.body[name].as_str().unwrap_or_default();
    let has_events = !result.body["events"][0].is_null();
    Some(match (result.status, text("code")) {
        (200..=299, _) if result.replayed => Outcome::AcceptedEarlier,
        (200..=299, _) if has_events => Outcome::Accepted,
        (200..=299, _) => Outcome::WithoutEvents,
        (_, "aggregate-erased") => Outcome::Erased,
        (_, "command-rejected") => Outcome::Rejected(text("rejection").to_owned()),
        (400, _) | (_, "unknown-command") => return None,
        _ if result.body["retryable"] == true => return None,
        (_, code) => Outcome::Failed(code.to_owned()),
    })
}

/// The ids, by outcome.
type Outcomes = BTreeMap<Outcome, Vec<String>>;

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let body: &RawValue = match serde_json::from_str(&self.body) {
            Ok(body) => body,
            Err(error) => return output::unusable(&format_args!("BODY is not JSON: {error}")),
        };
        // Check here, because the node would never see that a key is repeated.
        if let Err(error) = MetadataBuf::new(self.metadata.clone()) {
            return output::unusable(&error);
        }
        let mut line = ProgressLine::new(WithoutTerminal::Every(PRINT_INTERVAL));
        let mut pending = VecDeque::new();
        if let Err(error) = self.list(&mut pending, &mut line) {
            line.erase();
            return self.refused(&error);
        }
        let mut outcomes = Outcomes::new();
        let sent = self.send_all(body, &mut pending, &mut outcomes, &mut line);
        line.erase();
        if !pending.is_empty() {
            outcomes.insert(Outcome::Unfinished, pending.into());
        }
        let printed = output::result(self.report(&outcomes).as_bytes());
        if let Err(error) = sent {
            return self.refused(&error);
        }
        if outcomes.contains_key(&Outcome::Failed("idempotency-key-reused".to_owned())) {
            output::message(
                &"another caller, command or body has used this --key; to resume, repeat that run with its token",
            );
        }
        // The worst outcome sorts last.
        match outcomes.keys().next_back() {
            Some(Outcome::Failed(_) | Outcome::Unfinished) => {
                output::failed(&"some commands failed; fix the cause, and run this again")
            }
            Some(Outcome::Rejected(_)) => {
                output::message(
                    &"some aggregates reject the command; once that is stored, only a new --key asks them again",
                );
                ExitCode::from(EXIT_NOT_APPLIED)
            }
            None => {
                output::message(&"no aggregate has this type and prefix");
                ExitCode::from(EXIT_NOT_APPLIED)
            }
            Some(_) => printed,
        }
    }

    /// Lists all ids before anything is sent, so that the run ends even if the command makes further aggregates.
    fn list(&self, ids: &mut VecDeque<String>, line: &mut ProgressLine) -> Result<(), Failure> {
        let kind = encoded(&self.aggregate_type);
        let prefix = encoded(self.prefix.as_deref().unwrap_or_default());
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            // Without `complete`, the list silently lacks the ids that the token may not read.
            let path = format!(
                "/v1/aggregates/{kind}?complete=true&prefix={prefix}&limit=1000&cursor={cursor}"
            );
            let page = get_page(&self.url, &path)?.body;
            let page: AggregatePage = self.node().parse(page)?.value;
            ids.extend(page.aggregates.into_iter().map(|it| it.aggregate_id));
            line.show(&format!("{} aggregates found", ids.len()));
            next = page.next_cursor;
        }
        Ok(())
    }

    /// Moves ids from `pending` to `outcomes` until none is left, or until retrying is futile.
    fn send_all(
        &self,
        body: &RawValue,
        pending: &mut VecDeque<String>,
        outcomes: &mut Outcomes,
        line: &mut ProgressLine,
    ) -> Result<(), Failure> {
        let total = pending.len();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        let hint = match self.dry_run {
            true => "",
            false => " (a second run resumes)",
        };
        let mut size = 1;
        while !pending.is_empty() {
            let before = pending.len();
            let sent = self.send_batch(body, size.min(before), pending, outcomes);
            let (finished, done) = (before - pending.len(), total - pending.len());
            line.show(&match line.is_terminal() {
                true => format!(
                    "{} {done} of {total}{hint}",
                    bar(100.0 * done as f64 / total as f64)
                ),
                false => format!("{done} of {total}{hint}"),
            });
            if finished > 0 {
                backoff.reset();
            }
            match sent {
                Ok(()) => {}
                Err(error) if size > 1 && status_of(&error) == Some(413) => {}
                Err(error) if error.is_retryable() && backoff.failures() < MAX_FAILURES => {
                    std::thread::sleep(backoff.next());
                }
                Err(error) => return Err(error),
            }
            // The size follows what the node gets done, so that it fits its limits on bodies, rates and time.
            size = (2 * finished).max(size / 2).clamp(1, MAX_ITEMS);
        }
        Ok(())
    }

    /// Sends the command to the first `count` pending ids. Those without an outcome move to the end of the queue, so that
    /// they hold up no others, and the problem of one of them is returned.
    fn send_batch(
        &self,
        body: &RawValue,
        count: usize,
        pending: &mut VecDeque<String>,
        outcomes: &mut Outcomes,
    ) -> Result<(), Failure> {
        let batch = self.batch(body, pending.iter().take(count));
        let batch = batch.map_err(|error| self.malformed(error))?;
        let path = format!("/v1/commands?dry_run={}", self.dry_run);
        let BatchResults { results } = self.node().post(&path, batch)?.value;
        if results.len() != count {
            let error = serde_json::Error::custom("the answer has the wrong number of results");
            return Err(self.malformed(error));
        }
        let ids: Vec<String> = pending.drain(..count).collect();
        let mut unfinished = None;
        for (id, result) in ids.into_iter().zip(results) {
            match outcome(&result) {
                Some(outcome) => outcomes.entry(outcome).or_default().push(id),
                None => {
                    pending.push_back(id);
                    unfinished = Some(result);
                }
            }
        }
        unfinished.map_or(Ok(()), |result| {
            Err(Failure::Request(RequestError::Status {
                url: self.url.clone(),
                status: StatusCode::from_u16(result.status).unwrap_or(StatusCode::BAD_GATEWAY),
                text: result.body.to_string(),
            }))
        })
    }

    /// The body of a request that sends the command to `ids`.
    fn batch<'a>(
        &self,
        body: &RawValue,
        ids: impl Iterator<Item = &'a String>,
    ) -> serde_json::Result<String> {
        let metadata: BTreeMap<String, String> = self.metadata.iter().cloned().collect();
        let metadata = to_raw_value(&metadata)?;
        let command = |id: &String| {
            to_raw_value(&BatchCommand {
                aggregate_type: self.aggregate_type.as_str().into(),
                aggregate_id: id.into(),
                command: self.name.as_str().into(),
                body: Some(body),
                idempotency_key: Some(self.key.clone()),
                if_match: None,
                occurred_at: None,
                metadata: (!self.metadata.is_empty()).then_some(&metadata),
            })
        };
        let commands: Vec<Box<RawValue>> = ids.map(command).collect::<Result<_, _>>()?;
        serde_json::to_string(&Batch {
            commands: Some(commands.iter().map(Box::as_ref).collect()),
            transactions: None,
            keys: Some(Keys::Lasting),
        })
    }

    /// `--json` selects only the form of the report.
    fn node(&self) -> Node<'_> {
        Node::new(&self.url, false)
    }

    fn malformed(&self, source: serde_json::Error) -> Failure {
        let url = self.url.clone();
        Failure::Malformed { url, source }
    }

    fn report(&self, outcomes: &Outcomes) -> String {
        if self.json {
            let named = outcomes
                .iter()
                .map(|(outcome, ids)| (outcome.to_string(), ids.as_slice()));
            return format!("{}\n", named.collect::<Value>());
        }
        let rows = outcomes.iter().map(|(outcome, ids)| {
            let examples = ids[..ids.len().min(EXAMPLES)].join(" ");
            vec![outcome.to_string(), ids.len().to_string(), examples]
        });
        let mut text = String::new();
        table(
            &mut text,
            &["OUTCOME", "AGGREGATES", "SUCH AS"],
            rows.collect(),
        );
        if self.dry_run {
            text += "\nthis was a dry run; nothing was stored\n";
        }
        text
    }

    /// Prints the error and chooses the exit code.
    fn refused(&self, error: &Failure) -> ExitCode {
        let shown = self.node().fail(error);
        match status_of(error) {
            Some(400..=428 | 430..=499) => ExitCode::from(EXIT_UNUSABLE),
            _ => shown,
        }
    }
}
