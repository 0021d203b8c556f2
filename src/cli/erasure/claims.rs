//! `phalanx claims release --erased`: frees the values that erased aggregates have claimed.
//!
//! Invariant: the exit code is 0 only if every claim was read, and none was blocked.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;

use super::REQUEST_TIMEOUT;
use crate::cli::client::{self, NodeUrl};
use crate::cli::progress::{ProgressLine, WithoutTerminal};
use crate::cli::{output, refusal};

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

/// The number of claims, keyed by the aggregate that holds them.
type Counts = BTreeMap<String, u64>;

#[derive(Default, Deserialize)]
struct Batch {
    released: Counts,
    blocked: Counts,
    next_cursor: Option<String>,
}

impl Claims {
    pub(crate) fn run(self) -> ExitCode {
        let Command::Release { dry_run, .. } = self.command;
        let mut total = Batch::default();
        let mut line = ProgressLine::new(WithoutTerminal::Nothing);
        let failure = loop {
            match self.ask(dry_run, total.next_cursor.as_deref()) {
                Ok(batch) => total.append(batch),
                Err(code) => break Some(code),
            }
            if total.next_cursor.is_none() {
                break None;
            }
            line.show(&format!("{} so far ", total.summary(dry_run)));
        };
        line.erase();
        if let Some(code) = failure {
            if !dry_run && !total.released.is_empty() {
                let summary = total.summary(dry_run);
                output::message(&format_args!(
                    "{summary} before the error; run the command again to release the rest"
                ));
            }
            return code;
        }
        let text = match self.json {
            true => json!({"released": total.released, "blocked": total.blocked}).to_string(),
            false => total.describe(dry_run),
        };
        let written = output::result(format!("{text}\n").as_bytes());
        match total.blocked.is_empty() {
            true => written,
            false => ExitCode::from(EXIT_BLOCKED),
        }
    }

    fn ask(&self, dry_run: bool, cursor: Option<&str>) -> Result<Batch, ExitCode> {
        let url = &self.node.url;
        let cursor = cursor.map(|it| format!("&cursor={it}")).unwrap_or_default();
        let target = format!("{PATH}?dry_run={dry_run}{cursor}");
        let body = client::post(url, &target, "{}", REQUEST_TIMEOUT)
            .map_err(|error| refusal::show(&error, refusal::Subject::Node(url), self.json))?;
        serde_json::from_slice(&body).map_err(|error| {
            output::failed(&format_args!(
                "failed to parse the response from {url}: {error}"
            ))
        })
    }
}

impl Batch {
    fn append(&mut self, next: Self) {
        for (holder, count) in next.released {
            *self.released.entry(holder).or_default() += count;
        }
        for (holder, count) in next.blocked {
            *self.blocked.entry(holder).or_default() += count;
        }
        self.next_cursor = next.next_cursor;
    }

    fn summary(&self, dry_run: bool) -> String {
        let verb = if dry_run { "would release" } else { "released" };
        format!("{verb} {}", claims(self.released.values().sum()))
    }

    fn describe(&self, dry_run: bool) -> String {
        let mut lines = vec![self.summary(dry_run)];
        lines.extend(holders(&self.released));
        if !self.blocked.is_empty() {
            lines.push(
                "these claims are blocked, because the aggregates that hold them have pending effects (check \
                 `phalanx effects list` for parked or paused ones):"
                    .to_owned(),
            );
            lines.extend(holders(&self.blocked));
        }
        lines.join("\n")
    }
}

fn holders(counts: &Counts) -> impl Iterator<Item = String> {
    counts
        .iter()
        .map(|(holder, count)| format!("  {}: {}", output::printable(holder), claims(*count)))
}

fn claims(count: u64) -> String {
    format!("{count} claim{}", if count == 1 { "" } else { "s" })
}
