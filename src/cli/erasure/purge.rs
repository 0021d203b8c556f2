//! `phalanx purge`: starts the purge of all erased aggregates, and shows its progress.
//!
//! The cluster carries it out whether or not this command keeps running.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use phalanx_answers::erasure::{Obstacle, PurgeProgress, PurgeStarted};
use serde_json::json;

use super::letters;
use super::{Connection, EXIT_NOT_PURGED, aggregates, obstacles};
use crate::cli::ask::{Answer, Failure, Node, Report};
use crate::cli::progress::{ProgressLine, WithoutTerminal};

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

impl Purge {
    pub(crate) fn run(self) -> ExitCode {
        let node = self.connection.node();
        node.finish(self.ask(&node))
    }

    fn ask(&self, node: &Node<'_>) -> Result<Report, Failure> {
        if self.status {
            let progress = node.get::<PurgeProgress>(PROGRESS_PATH)?;
            let is_purged = progress.waiting_for.is_empty() && progress.erased == 0;
            let report = progress.report(describe(&progress, "no purge is running"));
            return Ok(report.exit_if(!is_purged, EXIT_NOT_PURGED));
        }
        // Record the existing dead letters. If the views are unavailable, purge anyway, and treat
        // every dead letter found afterwards as new.
        let before = self.wait.then(|| letters::all(node).unwrap_or_default());
        let started = node.post::<PurgeStarted>("/v1/erasures/purge", "{}")?;
        let Some(before) = before else {
            return Ok(started.report(describe_start(started.aggregates)));
        };
        let progress = follow(node)?;
        let text = describe(&progress, "the purge is complete");
        let new = letters::new_among(letters::all(node)?, &before);
        if new.is_empty() {
            return Ok(progress.report(text));
        }
        let mut json = json!(progress.value);
        json["new_dead_letters"] = json!(new);
        let text = format!("{text}{}\n", letters::describe(&new));
        Ok(Report::new(text, json.to_string()).exit_if(true, EXIT_NEW_LETTERS))
    }
}

/// Polls until no purge is running, and returns the last response.
fn follow(node: &Node<'_>) -> Result<Answer<PurgeProgress>, Failure> {
    let mut line = ProgressLine::new(WithoutTerminal::EachChange);
    let mut failures = 0;
    let last = loop {
        match node.get::<PurgeProgress>(PROGRESS_PATH) {
            Ok(progress) if !progress.waiting_for.is_empty() => {
                failures = 0;
                line.show(&running(&progress));
            }
            Err(error @ Failure::Request(_)) if failures < MAX_FAILURES && error.is_retryable() => {
                failures += 1;
            }
            last => break last,
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    line.erase();
    last
}

fn describe_start(count: u64) -> String {
    let start = match count {
        0 => "no erased aggregate was waiting for a purge".to_owned(),
        count => format!("the purge of {} has started", aggregates(count)),
    };
    format!("{start}; `phalanx purge --status` shows the progress\n")
}

fn running(progress: &PurgeProgress) -> String {
    let (purged, shards) = (progress.shards_purged, progress.shards);
    let obstacles = obstacles(&progress.waiting_for);
    let line =
        format!("{purged} of {shards} shards are purged and confirmed; waiting for {obstacles}");
    let views: Vec<&str> = progress
        .views_to_rebuild
        .keys()
        .map(String::as_str)
        .collect();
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
fn awaits_member_or_backup(progress: &PurgeProgress) -> bool {
    let mut obstacles = progress.waiting_for.iter();
    obstacles.any(|it| matches!(it, Obstacle::Backup | Obstacle::Node(_)))
}

/// Describes the purge's progress. `idle` is the text to use if no purge is running.
fn describe(progress: &PurgeProgress, idle: &str) -> String {
    let purge = match progress.waiting_for.is_empty() {
        true => idle.to_owned(),
        false if awaits_member_or_backup(progress) => format!(
            "{}\nmore shards may already be purged, but they cannot be confirmed while a member or the \
             backup is unreachable",
            running(progress)
        ),
        false => running(progress),
    };
    match progress.erased {
        0 => purge + "\n",
        count => format!("{purge}\nleft for the next purge: {}\n", aggregates(count)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_names_the_views_to_rebuild() {
        let answer = r#"{"erased":0,"due":0,"blocked":0,"shards":2,"shards_purged":1,"waiting_for":["node-1"],
            "views_to_rebuild":{"owners":[1],"totals":[1]}}"#;
        assert_eq!(
            running(&serde_json::from_str(answer).unwrap()),
            "1 of 2 shards are purged and confirmed; waiting for node-1; views to rebuild: owners, totals \
             (stalled? See `phalanx doctor`)"
        );
    }

    #[test]
    fn the_status_says_when_its_count_may_be_too_low() {
        for (obstacle, is_uncertain) in [
            (Obstacle::Node(3), true),
            (Obstacle::Backup, true),
            (Obstacle::Effects, false),
        ] {
            let progress = PurgeProgress {
                erased: 0,
                shards: 8,
                shards_purged: 0,
                waiting_for: vec![obstacle],
                ..PurgeProgress::default()
            };
            let text = describe(&progress, "");
            assert_eq!(text.contains("already be purged"), is_uncertain, "{text}");
        }
    }

    #[test]
    fn the_progress_says_what_an_operator_must_do() {
        let progress = PurgeProgress {
            erased: 1,
            shards: 8,
            shards_purged: 3,
            waiting_for: vec![Obstacle::Effects, Obstacle::Node(2), Obstacle::Timeline(0)],
            ..PurgeProgress::default()
        };
        assert_eq!(
            describe(&progress, ""),
            "3 of 8 shards are purged and confirmed; waiting for effects (check `phalanx effects list` for \
             parked or paused ones), node-2, \
             timeline-0 (another cluster's backup: delete that folder only if that cluster is gone for good)\n\
             more shards may already be purged, but they cannot be confirmed while a member or the backup is unreachable\n\
             left for the next purge: 1 aggregate\n"
        );
    }
}
