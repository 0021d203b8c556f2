//! `phalanx purge`: starts the purge of all erased aggregates, and shows its progress.
//!
//! The cluster carries it out whether or not this command keeps running.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Deserialize;

use super::letters::{self, Letter};
use super::{Connection, EXIT_NOT_PURGED, aggregates, obstacles};
use crate::cli::client::RequestError;
use crate::cli::progress::{ProgressLine, WithoutTerminal};
use crate::cli::refusal;

const PROGRESS_PATH: &str = "/v1/erasures";
/// How often to poll the purge's progress. A poll is costly: every shard's leader asks all members and the
/// backup.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many consecutive polls may fail before `--wait` gives up. Polls fail while a node restarts or a shard elects a
/// leader.
const MAX_FAILURES: u32 = 60;
/// Exit code for a purge that completed, but caused dead letters when it rebuilt the views.
const EXIT_NEW_LETTERS: u8 = 3;
const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments, 3 with --status: not purged \
                          yet, 3 with --wait: purged, but views have newly parked events.";

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct Purge {
    /// Show the progress until every member and the backup have finished
    #[arg(long, conflicts_with = "status")]
    wait: bool,
    /// Start nothing; show whether erased aggregates still have data
    #[arg(long)]
    status: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Deserialize)]
struct Started {
    aggregates: u64,
}

#[derive(Deserialize)]
struct Progress {
    /// The number of erased aggregates that are waiting for the next purge.
    erased: u64,
    shards: u32,
    shards_purged: u32,
    waiting_for: Vec<String>,
    #[serde(default)]
    views_to_rebuild: BTreeMap<String, Vec<u64>>,
}

impl Purge {
    pub(crate) fn run(self) -> ExitCode {
        let connection = &self.connection;
        if self.status {
            return connection.show(connection.get(PROGRESS_PATH), |progress: Progress| {
                let is_purged = progress.waiting_for.is_empty() && progress.erased == 0;
                let code = if is_purged { 0 } else { EXIT_NOT_PURGED };
                (progress.describe("no purge is running"), code)
            });
        }
        // Record the existing dead letters. If the views are unavailable, purge anyway, and treat
        // every dead letter found afterwards as new.
        let before = self
            .wait
            .then(|| letters::all(connection).unwrap_or_default());
        let started = connection.post("/v1/erasures/purge");
        if started.is_err() || !self.wait {
            return connection.show(started, |started: Started| (started.describe(), 0));
        }
        let mut new = Vec::new();
        let answer = self.follow().and_then(|body| {
            new = letters::new_among(letters::all(connection)?, &before.unwrap_or_default());
            Ok(with_letters(body, &new))
        });
        connection.show(answer, |progress: Progress| {
            let complete = progress.describe("the purge is complete");
            match new.is_empty() {
                true => (complete, 0),
                false => (
                    format!("{complete}\n{}", letters::describe(&new)),
                    EXIT_NEW_LETTERS,
                ),
            }
        })
    }

    /// Polls until no purge is running, and returns the last response.
    fn follow(&self) -> Result<Vec<u8>, RequestError> {
        let mut line = ProgressLine::new(WithoutTerminal::EachChange);
        let mut failures = 0;
        let last = loop {
            match self.connection.get(PROGRESS_PATH) {
                Ok(body) => match serde_json::from_slice::<Progress>(&body) {
                    Ok(progress) if !progress.waiting_for.is_empty() => {
                        failures = 0;
                        line.show(&progress.running());
                    }
                    // The caller reports an unreadable response.
                    Ok(_) | Err(_) => break Ok(body),
                },
                Err(error) if failures < MAX_FAILURES && refusal::is_retryable(&error) => {
                    failures += 1
                }
                Err(error) => break Err(error),
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        line.erase();
        last
    }
}

/// Adds a `new_dead_letters` field to the JSON response, unless `letters` is empty.
fn with_letters(body: Vec<u8>, letters: &[Letter]) -> Vec<u8> {
    match serde_json::from_slice(&body) {
        Ok(serde_json::Value::Object(mut answer)) if !letters.is_empty() => {
            answer.insert("new_dead_letters".to_owned(), serde_json::json!(letters));
            serde_json::Value::Object(answer).to_string().into_bytes()
        }
        _ => body,
    }
}

impl Started {
    fn describe(&self) -> String {
        let start = match self.aggregates {
            0 => "no erased aggregate was waiting for a purge".to_owned(),
            count => format!("the purge of {} has started", aggregates(count)),
        };
        format!("{start}; `phalanx purge --status` shows the progress")
    }
}

impl Progress {
    fn running(&self) -> String {
        let (purged, shards) = (self.shards_purged, self.shards);
        let obstacles = obstacles(&self.waiting_for);
        let line = format!(
            "{purged} of {shards} shards are purged and confirmed; waiting for {obstacles}"
        );
        let views: Vec<&str> = self.views_to_rebuild.keys().map(String::as_str).collect();
        match views.is_empty() {
            true => line,
            false => format!(
                "{line}; views to rebuild: {} (stalled? See `phalanx doctor`)",
                views.join(", ")
            ),
        }
    }

    /// Whether the purge is waiting for a member or the backup. If so, that member or the backup may merely be
    /// unreachable, and more shards may be purged than `shards_purged` says.
    fn awaits_member_or_backup(&self) -> bool {
        let mut names = self.waiting_for.iter();
        names.any(|name| name == "backup" || name.starts_with("node-"))
    }

    /// Describes the purge's progress. `idle` is the text to use if no purge is running.
    fn describe(&self, idle: &str) -> String {
        let purge = match self.waiting_for.is_empty() {
            true => idle.to_owned(),
            false if self.awaits_member_or_backup() => format!(
                "{}\nmore shards may already be purged, but they cannot be confirmed while a member or the \
                 backup is unreachable",
                self.running()
            ),
            false => self.running(),
        };
        match self.erased {
            0 => purge,
            count => format!("{purge}\nleft for the next purge: {}", aggregates(count)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_names_the_views_to_rebuild() {
        let answer = r#"{"erased":0,"shards":2,"shards_purged":1,"waiting_for":["node-1"],
            "views_to_rebuild":{"owners":[1],"totals":[1]}}"#;
        assert_eq!(
            serde_json::from_str::<Progress>(answer).unwrap().running(),
            "1 of 2 shards are purged and confirmed; waiting for node-1; views to rebuild: owners, totals \
             (stalled? See `phalanx doctor`)"
        );
    }

    #[test]
    fn the_status_says_when_its_count_may_be_too_low() {
        for (obstacle, is_uncertain) in [("node-3", true), ("backup", true), ("effects", false)] {
            let progress = Progress {
                erased: 0,
                shards: 8,
                shards_purged: 0,
                waiting_for: vec![obstacle.to_owned()],
                views_to_rebuild: BTreeMap::new(),
            };
            let text = progress.describe("");
            assert_eq!(text.contains("already be purged"), is_uncertain, "{text}");
        }
    }

    #[test]
    fn the_progress_says_what_an_operator_must_do() {
        let progress = Progress {
            erased: 1,
            shards: 8,
            shards_purged: 3,
            waiting_for: ["effects", "node-2", "timeline-0"]
                .map(str::to_owned)
                .into(),
            views_to_rebuild: BTreeMap::new(),
        };
        assert_eq!(
            progress.describe(""),
            "3 of 8 shards are purged and confirmed; waiting for effects (check `phalanx effects list` for \
             parked or paused ones), node-2, \
             timeline-0 (another cluster's backup: delete that folder only if that cluster is gone for good)\n\
             more shards may already be purged, but they cannot be confirmed while a member or the backup is unreachable\n\
             left for the next purge: 1 aggregate"
        );
    }
}
