//! `phalanx recover`: makes a surviving node the only voter after the quorum is gone for good.
//!
//! Invariant: without `--yes` it prints the plan and changes no replica.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use jiff::Timestamp;

use super::progress::{ProgressLine, WithoutTerminal};
use super::table::table;
use super::{output, settings};
use crate::node::recovery::{Choice, Recovery};
use crate::telemetry;

#[derive(Debug, Args)]
#[command(
    after_help = "Stop every node first, and keep a copy of the data directory. Commands that only the lost \
         nodes stored are lost. The node becomes a cluster of one on a new timeline, and grows again by \
         `phalanx cluster join`.\nExit codes: 0 recovered or nothing to do, 1 refused, failed or not \
         confirmed, 2 wrong arguments or settings."
)]
pub(crate) struct Arguments {
    /// Settings file of the surviving node
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of another survivor, read-only; each shard takes the longest log. Repeatable
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Also use a replica that was no longer a voter, and may be far behind
    #[arg(long)]
    accept_stale: bool,
    /// Apply the recovery; without this, only print the plan
    #[arg(long)]
    yes: bool,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let loaded = match settings::load(self.config.as_deref()) {
            Ok(loaded) => loaded,
            Err(error) => return output::unusable(&error),
        };
        for warning in loaded.warnings() {
            settings::warn(warning);
        }
        if let Err(error) = telemetry::init(&loaded.settings.log) {
            return output::failed(&error);
        }
        let planned = with_progress(|show| Recovery::plan(&loaded.settings, &self.from, show));
        let recovery = match planned {
            Ok(recovery) => recovery,
            Err(error) => return output::failed(&error),
        };
        let node = recovery.node;
        if recovery.is_needless() {
            let text = format!(
                "Node {node} is the only voter of every shard already; nothing was changed.\n"
            );
            return output::result(text.as_bytes());
        }
        let printed = output::result(describe(&recovery).as_bytes());
        if printed != ExitCode::SUCCESS {
            return printed;
        }
        if !self.accept_stale && recovery.choices.iter().any(|choice| choice.is_stale) {
            return output::failed(
                &"nothing was changed: some replicas are stale. Pass the directory of a voter with --from, \
                  restore a backup, or add --accept-stale",
            );
        }
        if !self.yes {
            return output::failed(&"nothing was changed; repeat with --yes to recover");
        }
        apply(&recovery)
    }
}

fn apply(recovery: &Recovery) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return output::failed(&error),
    };
    match with_progress(|show| runtime.block_on(recovery.apply(show))) {
        Ok(timeline) => {
            let text = format!(
                "\nRecovered: node {} is the only voter, on timeline {timeline}. Start it, then join new nodes \
                 with empty data directories and new ids.\n",
                recovery.node
            );
            output::result(text.as_bytes())
        }
        Err(error) => output::failed(&format_args!(
            "{error}. Do not start the node; remove the cause and repeat this command"
        )),
    }
}

fn with_progress<T>(work: impl FnOnce(&mut dyn FnMut(&str, f64)) -> T) -> T {
    let mut line = ProgressLine::new(WithoutTerminal::Nothing);
    let outcome = work(&mut |step, share| line.show(&format!("{step}: {:.0} %", share * 100.0)));
    line.erase();
    outcome
}

/// The plan, and what it may lose.
fn describe(recovery: &Recovery) -> String {
    let row = |(shard, choice): (u32, &Choice)| {
        let time = choice.replica.last_time_us;
        let time = time.and_then(|micros| Timestamp::from_microsecond(micros).ok());
        let state = match (choice.is_stale, choice.is_damaged) {
            (true, _) => "stale",
            (false, true) => "damaged",
            (false, false) => "current",
        };
        vec![
            shard.to_string(),
            choice.node.to_string(),
            state.to_owned(),
            format!("{shard}:{}", choice.replica.last_position),
            time.map_or_else(|| "-".to_owned(), |time| time.to_string()),
        ]
    };
    let header = [
        "SHARD",
        "FROM NODE",
        "REPLICA",
        "LAST POSITION",
        "LAST EVENT",
    ];
    let mut text = String::new();
    table(
        &mut text,
        &header,
        (0..).zip(&recovery.choices).map(row).collect(),
    );
    let lost: Vec<String> = recovery.lost.iter().map(ToString::to_string).collect();
    // Writing to a string cannot fail.
    let _written = write!(
        text,
        "\nCommands that were acknowledged after these positions may be lost, and commands whose outcome was \
         unknown may turn out to be stored.\nShards end independently, so a recent effect may have lost its cause or \
         its result: reconcile recent sagas, or restore a backup instead.\nThese members are removed for good and must never be started \
         again: {}.\n",
        lost.join(", ")
    );
    text
}
