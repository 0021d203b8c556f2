//! `phalanx backup verify`: reads a whole backup and says whether it can be restored.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use phalanx_backup::Verified;

use super::offline;
use crate::cli::output::{self, printable};

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 intact, 1 something is missing or damaged, 2 wrong arguments or settings, 3 a restore would leave events out."
)]
pub(super) struct Arguments {
    /// Backup location: file:///directory, s3://bucket/prefix or an Azure container's URL; defaults to backup.url
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Settings file, for the S3 or Azure credentials and backup.url
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check only this timeline
    #[arg(long, value_name = "N")]
    timeline: Option<u64>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    // Shadows the `--url` of the parent command `backup`, in order to refuse it. If it were silently ignored, the
    // user might verify a different backup than intended.
    #[arg(id = "url", long = "url", hide = true, value_parser = refuse_url)]
    _url: Option<String>,
}

fn refuse_url(_: &str) -> Result<String, &'static str> {
    Err("this command does not contact a node; select the backup with --from")
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        self.verify().unwrap_or_else(|code| code)
    }

    fn verify(self) -> Result<ExitCode, ExitCode> {
        let settings = offline::load_settings(self.config.as_deref())?;
        let store = offline::open_store(&settings, self.from.as_deref())?;
        let mut line = offline::progress_line();
        let mut show = |progress| offline::show(&mut line, progress);
        let interval = Duration::from_secs(settings.backup.interval_s);
        let found = offline::run(phalanx_backup::verify(
            &store,
            self.timeline,
            interval,
            &mut show,
        ));
        line.erase();
        let found = found.map_err(|error| output::failed(&error))?;
        let written = offline::print(&found, self.json, |all| all.iter().map(describe).collect());
        if found.iter().any(|timeline| !timeline.problems.is_empty()) {
            return Ok(ExitCode::FAILURE);
        }
        if found.iter().any(|timeline| !timeline.left_out.is_empty()) {
            return Ok(ExitCode::from(offline::EXIT_INCOMPLETE));
        }
        Ok(written)
    }
}

fn describe(found: &Verified) -> String {
    let mut text = format!(
        "timeline {} of cluster {:?}: {} shards, {} segments, {} events",
        found.timeline, found.cluster, found.shards, found.segments, found.events
    );
    if found.shards == 0 {
        text = format!("timeline {}", found.timeline);
    }
    if let Some(newest) = found.newest {
        write!(text, ", the newest at {newest}").ok();
    }
    text.push('\n');
    for point in &found.points {
        writeln!(text, "  point {} at {}", printable(&point.name), point.time).ok();
    }
    for problem in &found.problems {
        writeln!(text, "  NOT OK: {}", printable(problem)).ok();
    }
    if let Some(way_out) = &found.way_out {
        writeln!(text, "  way out: {}", printable(way_out)).ok();
    }
    if !found.left_out.is_empty() {
        let kept = found.restorable_events;
        writeln!(
            text,
            "  NOT COMPLETE: a restore can keep {kept} events. Left out:"
        )
        .ok();
    }
    for part in &found.left_out {
        writeln!(text, "    {}", printable(&part.to_string())).ok();
    }
    if found.problems.is_empty() && found.left_out.is_empty() {
        text += "  ok: every segment is there and intact\n";
    }
    text
}
