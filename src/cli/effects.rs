//! `phalanx effects ...`: lists the effects of a running cluster, and operates them.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::table::table;
use super::{output, refusal};
use crate::cli::client::{self, NodeUrl};

/// A little more than a node's own default limit, so that its answer arrives.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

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
    /// List pending commands and timers
    List {
        /// List parked effects instead, which need an operator
        #[arg(long)]
        parked: bool,
        /// Maximum number of effects to list
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
        /// Continue from the cursor of an earlier list
        #[arg(long)]
        cursor: Option<String>,
    },
    /// Retry a parked effect and those parked behind it
    Retry {
        /// Effect id, from the first column of `list --parked`
        id: String,
    },
    /// Discard a parked effect permanently; its source gets no reply
    Discard {
        /// Effect id, from the first column of `list --parked`
        id: String,
    },
    /// Pause delivery; commands still store their effects
    Pause,
    /// Resume delivery
    Resume,
}

#[derive(Deserialize)]
struct Page {
    effects: Vec<Effect>,
    next_cursor: Option<String>,
    totals: Totals,
    paused: bool,
}

#[derive(Deserialize)]
struct Totals {
    commands: u64,
    timers: u64,
    parked: u64,
}

#[derive(Deserialize)]
struct Effect {
    id: String,
    target: String,
    command: String,
    due: Option<String>,
    reason: Option<String>,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        let encoded = |text: &str| utf8_percent_encode(text.trim(), NON_ALPHANUMERIC).to_string();
        let post = |action: &str, done: &'static str| {
            let path = format!("/v1/effects/{action}");
            (
                client::post(&self.node.url, &path, "{}", REQUEST_TIMEOUT),
                Some(done),
            )
        };
        let (answer, done) = match &self.command {
            Command::List {
                parked,
                limit,
                cursor,
            } => {
                let state = if *parked { "parked" } else { "pending" };
                let cursor = cursor
                    .as_deref()
                    .map(|at| format!("&cursor={}", encoded(at)));
                let cursor = cursor.unwrap_or_default();
                let path = format!("/v1/effects?state={state}&limit={limit}{cursor}");
                (client::get(&self.node.url, &path, REQUEST_TIMEOUT), None)
            }
            Command::Retry { id } => post(&format!("{}/retry", encoded(id)), "it is pending again"),
            Command::Discard { id } => post(&format!("{}/discard", encoded(id)), "it is discarded"),
            Command::Pause => post("pause", "effects are paused"),
            Command::Resume => post("resume", "effects are delivered again"),
        };
        match (answer, done) {
            (Err(error), _) => {
                refusal::show(&error, refusal::Asked::Node(&self.node.url), self.json)
            }
            (Ok(body), _) if self.json => output::result(&[&body[..], b"\n"].concat()),
            (Ok(_), Some(done)) => output::result(format!("{done}\n").as_bytes()),
            (Ok(body), None) => match serde_json::from_slice(&body) {
                Ok(page) => output::result(render(page).as_bytes()),
                Err(error) => output::failed(&format!("the answer is no list of effects: {error}")),
            },
        }
    }
}

fn render(page: Page) -> String {
    let Totals {
        commands,
        timers,
        parked,
    } = page.totals;
    let paused = if page.paused {
        "; delivery is paused"
    } else {
        ""
    };
    let mut text =
        format!("pending: {commands} commands, {timers} timers; parked: {parked}{paused}\n");
    let row = |effect: Effect| {
        let due = effect.due.unwrap_or_else(|| "now".to_owned());
        let reason = effect.reason.unwrap_or_default();
        let cells = [effect.id, effect.target, effect.command, due, reason];
        cells.iter().map(|cell| output::printable(cell)).collect()
    };
    if !page.effects.is_empty() {
        let rows = page.effects.into_iter().map(row).collect();
        table(
            &mut text,
            &["ID", "TARGET", "COMMAND", "DUE", "REASON"],
            rows,
        );
    }
    if let Some(cursor) = page.next_cursor {
        writeln!(text, "more with --cursor {}", output::printable(&cursor)).ok();
    }
    text
}
