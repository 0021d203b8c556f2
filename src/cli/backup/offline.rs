//! Helpers for offline commands: backup access, async runtime and progress.

use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use phalanx_backup::{LeftOut, Progress, Store, Target};
use phalanx_base::settings::Settings;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::progress::{self, ProgressLine, WithoutTerminal};
use crate::cli::{output, settings};

/// Exit code for a result that is usable, but lacks some requested events.
pub(super) const EXIT_INCOMPLETE: u8 = 3;

/// Selects the point in a backup's history to read.
#[derive(Debug, Args)]
pub(super) struct TargetArguments {
    /// Use the state at this time (RFC 3339); without --to or --point, the latest state
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "point")]
    to: Option<Timestamp>,
    /// Use the state at this named point
    #[arg(long, value_name = "NAME")]
    point: Option<String>,
    /// Timeline to read, if several match
    #[arg(long, value_name = "N")]
    pub(super) timeline: Option<u64>,
}

impl TargetArguments {
    pub(super) fn target(&self) -> Target {
        match (self.to, &self.point) {
            (Some(time), _) => Target::Time(time),
            (None, Some(name)) => Target::Point(name.trim().to_owned()),
            (None, None) => Target::Newest,
        }
    }

    pub(super) fn is_given(&self) -> bool {
        self.to.is_some() || self.point.is_some() || self.timeline.is_some()
    }
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    let parsed = text.trim().parse::<Timestamp>();
    parsed.map_err(|_| "expected a date, a time and an offset, as in 2026-11-21T08:30:00Z")
}

/// Loads the settings, and reports what is wrong with them.
pub(super) fn load_settings(file: Option<&Path>) -> Result<Settings, ExitCode> {
    let loaded = settings::load(file).map_err(|error| output::unusable(&error))?;
    for warning in loaded.warnings() {
        settings::warn(warning);
    }
    Ok(loaded.settings)
}

/// Opens the store at `from`, or else at `backup.url`, using the `[backup]` settings.
pub(super) fn open_store(settings: &Settings, from: Option<&str>) -> Result<Store, ExitCode> {
    let mut backup = settings.backup.clone();
    if let Some(from) = from {
        from.clone_into(&mut backup.url);
    } else if backup.url.trim().is_empty() {
        return Err(output::unusable(
            &"no backup was specified; select one with --from, or with backup.url in --config",
        ));
    }
    let store = Store::open(&backup).map_err(|error| output::unusable(&error))?;
    Ok(store.waiting(progress::notice))
}

/// Runs `work` to completion on a new Tokio runtime. On SIGINT or SIGTERM, drops `work`, so that its destructors clean
/// up.
pub(in crate::cli) fn run<T, E: std::fmt::Display>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Stopped<E>> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.enable_all().build().map_err(Stopped::Runtime)?;
    let work = Box::pin(work);
    let outcome = runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Stopped::Runtime)?;
        let mut terminate = signal(SignalKind::terminate()).map_err(Stopped::Runtime)?;
        tokio::select! {
            done = work => done.map_err(Stopped::Failed),
            _ = interrupt.recv() => Err(Stopped::Interrupted),
            _ = terminate.recv() => Err(Stopped::Interrupted),
        }
    });
    // Do not wait for blocked threads, because a read from standard input may never return.
    runtime.shutdown_background();
    outcome
}

/// Why [`run`] has no result.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum Stopped<E: std::fmt::Display> {
    #[error("{0}")]
    Failed(E),
    #[error("interrupted")]
    Interrupted,
    #[error("failed to start the runtime: {0}")]
    Runtime(io::Error),
}

pub(super) fn progress_line() -> ProgressLine {
    ProgressLine::new(WithoutTerminal::Every(Duration::from_secs(10)))
}

pub(super) fn show(line: &mut ProgressLine, Progress { percent, events }: Progress) {
    line.show(&format!("{percent:>3} %  {events} events"));
}

/// Reports events that were left out for consistency, and returns the exit code.
pub(super) fn report_left_out(left_out: &[LeftOut]) -> ExitCode {
    if left_out.is_empty() {
        return ExitCode::SUCCESS;
    }
    let mut text =
        "the result is consistent, but NOT COMPLETE. These events were left out:".to_owned();
    for part in left_out {
        text += "\n  ";
        text += &output::printable(&part.to_string());
    }
    output::message(&text);
    ExitCode::from(EXIT_INCOMPLETE)
}

/// Prints a result as JSON or in words.
pub(super) fn print<T: Serialize>(
    result: &T,
    as_json: bool,
    words: impl FnOnce(&T) -> String,
) -> ExitCode {
    if !as_json {
        return output::result(words(result).as_bytes());
    }
    match serde_json::to_string_pretty(result) {
        Ok(json) => output::result((json + "\n").as_bytes()),
        Err(error) => output::failed(&error),
    }
}
