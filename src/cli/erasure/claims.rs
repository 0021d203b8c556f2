//! `phalanx claims release --erased`: frees the values that erased aggregates have claimed.
//!
//! Invariant: the exit code is 0 only if every claim was read, and none was blocked.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use phalanx_answers::erasure::ReleaseBatch;
use serde_json::json;

use crate::cli::ask::{Failure, Node, Report};
use crate::cli::client::NodeUrl;
use crate::cli::output;
use crate::cli::progress::{ProgressLine, WithoutTerminal};

const PATH: &str = "/v1/erasures/release-claims";
const EXIT_BLOCKED: u8 = 3;
const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments, 3 some claims were not \
    released because the aggregates that hold them have pending effects.";

#[derive(Debug, Args)]
pub(crate) struct Claims {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    node: NodeUrl,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Release claims, so that other aggregates can take their values
    #[command(after_help = EXIT_CODES)]
    Release {
        /// Release all claims of erased aggregates, even those that an `erase` hook has kept on purpose
        #[arg(long, required = true)]
        erased: bool,
        /// Release nothing; list the erased aggregates that hold claims
        #[arg(long)]
        dry_run: bool,
    },
}

impl Claims {
    pub(crate) fn run(self) -> ExitCode {
        let Command::Release { dry_run, .. } = self.command;
        let node = Node::new(&self.node.url, self.json);
        let mut total = ReleaseBatch::default();
        let mut line = ProgressLine::new(WithoutTerminal::Nothing);
        let released = release_all(&node, dry_run, &mut total, &mut line);
        line.erase();
        if let Err(failure) = released {
            let code = node.fail(&failure);
            if !dry_run && !total.released.is_empty() {
                let summary = summary(&total, dry_run);
                output::message(&format_args!(
                    "{summary} before the error; run the command again to release the rest"
                ));
            }
            return code;
        }
        let json = json!({"released": total.released, "blocked": total.blocked});
        let report = Report::new(describe(&total, dry_run), json.to_string());
        node.finish(Ok(report.exit_if(!total.blocked.is_empty(), EXIT_BLOCKED)))
    }
}

/// Adds batches to `total` until every claim has been read.
fn release_all(
    node: &Node<'_>,
    dry_run: bool,
    total: &mut ReleaseBatch,
    line: &mut ProgressLine,
) -> Result<(), Failure> {
    let mut cursor = String::new();
    loop {
        let path = format!("{PATH}?dry_run={dry_run}{cursor}");
        let batch = node.post::<ReleaseBatch>(&path, "{}")?.value;
        for (holder, count) in batch.released {
            *total.released.entry(holder).or_default() += count;
        }
        for (holder, count) in batch.blocked {
            *total.blocked.entry(holder).or_default() += count;
        }
        let Some(next) = batch.next_cursor else {
            return Ok(());
        };
        cursor = format!("&cursor={next}");
        line.show(&format!("{} so far ", summary(total, dry_run)));
    }
}

fn summary(total: &ReleaseBatch, dry_run: bool) -> String {
    let verb = if dry_run { "would release" } else { "released" };
    format!("{verb} {}", claims(total.released.values().sum()))
}

fn describe(total: &ReleaseBatch, dry_run: bool) -> String {
    let mut lines = vec![summary(total, dry_run)];
    lines.extend(holders(&total.released));
    if !total.blocked.is_empty() {
        lines.push(
            "these claims are blocked, because the aggregates that hold them have pending effects (check \
             `phalanx effects list` for parked or paused ones):"
                .to_owned(),
        );
        lines.extend(holders(&total.blocked));
    }
    lines.join("\n") + "\n"
}

fn holders(counts: &BTreeMap<String, u64>) -> impl Iterator<Item = String> {
    counts
        .iter()
        .map(|(holder, count)| format!("  {}: {}", output::printable(holder), claims(*count)))
}

fn claims(count: u64) -> String {
    format!("{count} claim{}", if count == 1 { "" } else { "s" })
}
