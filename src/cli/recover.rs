//! `phalanx recover`: makes a surviving node the only voter after the quorum is gone for good.
//!
//! Invariant: without `--yes` it prints the plan and changes no replica.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use phalanx_actors::names::StreamName;
use phalanx_backup::{BackupError, Store};
use phalanx_base::settings::Settings;
use phalanx_base::telemetry;
use phalanx_base::util::ownership::Owner;

use super::progress::{ProgressLine, WithoutTerminal};
use super::table::table;
use super::{output, settings};
use crate::node::recovery::{Choice, Recovery, RecoveryError};

/// Timeout for reading the backup's positions and erasures.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(
    after_help = "Stop every node first, and keep a copy of the data directory. Commands that were stored only \
         on the failed nodes are lost. This node becomes a single-node cluster on a new timeline; add nodes with \
         `phalanx cluster join`.\nExit codes: 0 recovered or nothing to do, 1 refused, failed or not \
         confirmed, 2 wrong arguments or settings."
)]
pub(crate) struct Arguments {
    /// Settings file of the surviving node
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of another surviving node, which is only read; each shard is recovered from its
    /// longest log. Repeatable
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Also use a replica that was no longer a voter, is behind the backup, or cannot be compared with it
    #[arg(long)]
    accept_stale: bool,
    /// Apply the recovery; without this, only print the plan
    #[arg(long)]
    yes: bool,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let mut loaded = match settings::load(self.config.as_deref()) {
            Ok(loaded) => loaded,
            Err(error) => return output::unusable(&error),
        };
        for warning in loaded.warnings() {
            settings::warn(warning);
        }
        if let Err(error) = telemetry::init(&loaded.settings.log) {
            return output::failed(&error);
        }
        if loaded.settings.cluster.shards == 0 {
            // Without a readable format file, the recovery fails with the reason.
            let found = phalanx_journal::identify(&loaded.settings.node.data_dir);
            loaded.settings.cluster.shards = found.map_or(1, |it| it.shards);
        }
        let owner = Owner::of(&loaded.settings.node.data_dir);
        let code = self.recover(&loaded.settings);
        // If run as root, give any new files to the data directory's owner. This is needed even without `--yes`,
        // because merely opening the database creates files.
        match owner.map_or(Ok(()), |owner| owner.hand_over()) {
            Ok(()) => code,
            Err(error) => output::failed(&error),
        }
    }

    fn recover(&self, settings: &Settings) -> ExitCode {
        let planned = with_progress(|show| Recovery::plan(settings, &self.from, show));
        let recovery = match planned {
            Ok(recovery) => recovery,
            Err(error) => return output::failed(&error),
        };
        let node = recovery.node;
        if recovery.is_already_sole_voter() {
            let text = format!(
                "Node {node} is the only voter of every shard already; nothing was changed.\n"
            );
            return output::result(text.as_bytes());
        }
        let backup = compare(&recovery, settings);
        if let Err(error @ ComparisonError::HasSuccessor) = &backup {
            return output::failed(error);
        }
        let printed = output::result(describe(&recovery, &backup).as_bytes());
        if printed != ExitCode::SUCCESS {
            return printed;
        }
        if !self.accept_stale && recovery.choices.iter().any(|choice| choice.is_stale) {
            return output::failed(
                &"nothing was changed: some replicas are stale. Pass the directory of a voter with --from, \
                  restore a backup, or add --accept-stale",
            );
        }
        let objection = match &backup {
            Err(_) => {
                Some("the backup may hold newer events. Make it readable, or add --accept-stale")
            }
            Ok(Some(stored)) if missing_events(&recovery, &stored.positions) > 0 => Some(
                "some replicas are behind the backup. Restore the backup instead (phalanx restore), pass \
                 another survivor with --from, or accept losing the newer events with --accept-stale",
            ),
            Ok(_) => None,
        };
        if let Some(objection) = objection.filter(|_| !self.accept_stale) {
            return output::failed(&format_args!("nothing was changed: {objection}"));
        }
        if !self.yes {
            return output::failed(&"nothing was changed; repeat with --yes to recover");
        }
        apply(&recovery)
    }
}

/// Why the replicas were not compared with the backup.
#[derive(Debug, thiserror::Error)]
enum ComparisonError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("failed to start the runtime: {0}")]
    Runtime(#[from] std::io::Error),
    #[error("the backup store did not answer within {} s", BACKUP_TIMEOUT.as_secs())]
    Timeout,
    #[error("a standby has taken over from this cluster. Use the standby, or restore its backup")]
    HasSuccessor,
}

/// What the backup holds.
struct Stored {
    /// Each shard's last position.
    positions: Vec<u64>,
    /// Aggregates that are erased in the backup, but not in the chosen replicas.
    erased: BTreeSet<StreamName>,
}

/// What the backup holds, for comparison with the replicas. It is `None` if no backup is configured, if the data came
/// from `restore --drill`, or when resuming an interrupted recovery.
type Comparison = Result<Option<Stored>, ComparisonError>;

fn compare(recovery: &Recovery, settings: &Settings) -> Comparison {
    let Some(timeline) = recovery.timeline()? else {
        return Ok(None);
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    let compared = runtime.block_on(async {
        let Some(store) = Store::configured(&settings.backup)? else {
            return Ok(None);
        };
        let cluster = &settings.cluster;
        let stored = async {
            if phalanx_backup::has_successor(&store, timeline).await? {
                return Err(ComparisonError::HasSuccessor);
            }
            let positions =
                phalanx_backup::stored_positions(&store, &cluster.name, cluster.shards, timeline)
                    .await?;
            let choices = recovery.choices.iter();
            let ends: Vec<u64> = choices.map(|it| it.replica.last_position).collect();
            let erased = phalanx_backup::erased_beyond(&store, timeline, &ends).await?;
            Ok(Stored { positions, erased })
        };
        let stored = tokio::time::timeout(BACKUP_TIMEOUT, Box::pin(stored)).await;
        Ok(Some(stored.map_err(|_| ComparisonError::Timeout)??))
    });
    // Do not wait for blocked threads, because a read from a hung mount may never return.
    runtime.shutdown_background();
    compared
}

/// Counts the events that are in the backup, but not in the chosen replicas.
fn missing_events(recovery: &Recovery, stored: &[u64]) -> u64 {
    let shards = recovery.choices.iter().zip(stored);
    shards
        .map(|(choice, stored)| stored.saturating_sub(choice.replica.last_position))
        .sum()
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
            "{error}. Do not start the node; fix the cause and repeat this command"
        )),
    }
}

fn with_progress<T>(work: impl FnOnce(&mut dyn FnMut(&str, f64)) -> T) -> T {
    let mut line = ProgressLine::new(WithoutTerminal::Nothing);
    let outcome = work(&mut |step, share| line.show(&format!("{step}: {:.0} %", share * 100.0)));
    line.erase();
    outcome
}

/// Renders the recovery plan as a table, followed by warnings about the data that may be lost.
fn describe(recovery: &Recovery, backup: &Comparison) -> String {
    let stored = backup.as_ref().ok().and_then(Option::as_ref);
    let positions = stored.map(|stored| &stored.positions);
    let row = |(shard, choice): (u32, &Choice)| {
        let time = choice.replica.last_time_us;
        let time = time.and_then(|micros| Timestamp::from_microsecond(micros).ok());
        let stored = positions.and_then(|positions| positions.get(shard as usize).copied());
        let state = match (choice.is_stale, choice.is_damaged) {
            (true, _) => "stale",
            (false, true) => "damaged",
            (false, false) if stored > Some(choice.replica.last_position) => "behind",
            (false, false) if backup.is_err() => "unknown",
            (false, false) => "current",
        };
        let mut row = vec![
            shard.to_string(),
            choice.node.to_string(),
            state.to_owned(),
            format!("{shard}:{}", choice.replica.last_position),
            time.map_or_else(|| "-".to_owned(), |time| time.to_string()),
        ];
        row.extend(stored.map(|stored| format!("{shard}:{stored}")));
        row
    };
    let mut header = vec![
        "SHARD",
        "FROM NODE",
        "REPLICA",
        "LAST POSITION",
        "LAST EVENT",
    ];
    header.extend(positions.map(|_| "IN THE BACKUP"));
    let mut text = String::new();
    table(
        &mut text,
        &header,
        (0..).zip(&recovery.choices).map(row).collect(),
    );
    text += &match backup {
        Ok(None) => String::new(),
        Ok(Some(stored)) => match missing_events(recovery, &stored.positions) {
            0 => "\nThe backup holds no events that these replicas lack.\n".to_owned(),
            events => format!("\nThe backup holds {events} events that these replicas lack.\n"),
        },
        Err(error) => format!("\nThe replicas were not compared with the backup: {error}\n"),
    };
    if let Some(stored) = stored.filter(|stored| !stored.erased.is_empty()) {
        text += "These aggregates are erased in the backup, but not in the replicas. Erase them again after the recovery:\n";
        text.extend(stored.erased.iter().map(|stream| format!("  {stream}\n")));
    }
    let lost: Vec<String> = recovery.lost.iter().map(ToString::to_string).collect();
    // Writing to a string cannot fail.
    let _written = write!(
        text,
        "\nCommands that were acknowledged after these positions may be lost, and commands whose outcome was \
         unknown may turn out to be stored.\n\
         Each shard may have stopped at a different time, so a recent effect may have lost its cause or its \
         result: reconcile recent sagas, or restore a backup instead.\n\
         These members are removed for good and must never be started again: {}.\n",
        lost.join(", ")
    );
    text
}
