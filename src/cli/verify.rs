//! `phalanx verify`: checks whether this binary can be deployed on a data directory.
//!
//! The exit code is 0 if every aggregate replays as recorded, 1 if one does not, and 2 if the check could not be
//! completed.
//!
//! The report goes to standard output. Progress is shown on standard error, but only if it is a terminal.
//! Invariant: nothing is written to the data directory.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;

use super::backup::code;
use super::output;
use super::progress::{ProgressLine, WithoutTerminal};
use crate::node::NodeBuilder;
use crate::verify::{Finding, Progress, Report, VerifyOptions, verify};

/// How often the progress line is drawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// The progress bar's width in characters.
const BAR_WIDTH: u64 = 30;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 everything replays as it was written, 1 something does not, 2 the check \
         could not be completed.\nThe directory must not be in use; nothing in it is changed."
)]
pub(crate) struct Arguments {
    /// Data directory of a stopped node, or a copy of one
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Settings file, for the module limits
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Try this module instead of the stored module with the same name; repeatable
    #[arg(long = "module", value_name = "[NAME=]FILE")]
    modules: Vec<PathBuf>,
    /// Check only N aggregates, the same ones on every run
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    sample: Option<u64>,
    /// Number of threads; defaults to one per core
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    threads: usize,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

impl Arguments {
    pub(super) fn run(self, node: NodeBuilder) -> ExitCode {
        let limits = match code::limits_in(self.config.as_deref()) {
            Ok(limits) => limits,
            Err(code) => return code,
        };
        let stored = code::stored_in(&self.data_dir);
        let types = match code::load(node, &limits, stored, &self.modules) {
            Ok((types, _)) => types,
            Err(code) => return code,
        };
        let options = VerifyOptions {
            sample: self
                .sample
                .map(|n| usize::try_from(n).unwrap_or(usize::MAX)),
            threads: self.threads,
        };
        let progress = Progress::default();
        let found = std::thread::scope(|scope| {
            let line = ProgressLine::new(WithoutTerminal::Nothing);
            if line.is_terminal() {
                scope.spawn(|| draw(line, &progress));
            }
            let found = verify(&self.data_dir, types.get(), options, &progress);
            progress.ended.store(true, Ordering::Release);
            found
        });
        let report = match found {
            Ok(report) => report,
            Err(error) => return output::unusable(&error),
        };
        let text = if self.json {
            match serde_json::to_string_pretty(&report) {
                Ok(json) => json + "\n",
                Err(error) => return output::unusable(&error),
            }
        } else {
            as_lines(&report)
        };
        let written = output::result(text.as_bytes());
        if report.ok {
            written
        } else {
            ExitCode::FAILURE
        }
    }
}

/// Redraws the progress bar until the check ends, and then erases it.
fn draw(mut line: ProgressLine, progress: &Progress) {
    let started = Instant::now();
    while !progress.ended.load(Ordering::Acquire) {
        let (done, of) = (
            progress.events.load(Ordering::Relaxed),
            progress.of.load(Ordering::Relaxed),
        );
        let filled = (done.saturating_mul(BAR_WIDTH) / of.max(1)).min(BAR_WIDTH);
        let bar: String = (0..BAR_WIDTH)
            .map(|at| if at < filled { '#' } else { '.' })
            .collect();
        let percent = (done.saturating_mul(100) / of.max(1)).min(100);
        let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let rate = done.saturating_mul(1000) / millis.max(1);
        line.show(&format!(
            "[{bar}] {percent:>3} %  {done} of {of} events, {rate} events/s"
        ));
        std::thread::park_timeout(REDRAW_INTERVAL);
    }
    line.erase();
}

fn as_lines(report: &Report) -> String {
    let mut out = String::new();
    lines(report, &mut out).ok();
    out
}

fn lines(report: &Report, out: &mut String) -> std::fmt::Result {
    writeln!(
        out,
        "journal of node {} of cluster {:?}: {} aggregates, {} checked",
        report.node_id, report.cluster_name, report.aggregates, report.checked
    )?;
    writeln!(
        out,
        "{} events replayed in {:.1} s, {:.0} events/s",
        report.events, report.seconds, report.events_per_second
    )?;
    writeln!(
        out,
        "{} recorded states compared; {} skipped for a different schema version; {} aggregates have no recorded \
         state to compare",
        report.states_compared, report.states_not_comparable, report.without_recorded_state
    )?;
    for of in &report.event_types {
        let name = format!("{}/{} v{}", of.aggregate_type, of.event_type, of.version);
        write!(out, "  {name:<48} {:>12}", of.count.events)?;
        if of.version < of.current_version {
            write!(out, "  upcast to v{}", of.current_version)?;
        }
        if of.count.split > 0 {
            write!(out, "  split")?;
        }
        if let Some(reason) = of.count.reason {
            write!(out, "  dropped: {reason}")?;
        }
        writeln!(out)?;
    }
    for (name, count) in &report.states_unordered {
        writeln!(
            out,
            "NOT COMPARED: {count} recorded states of `{name}`, which has a HashMap or HashSet and so no fixed hash; use \
             BTreeMap and BTreeSet"
        )?;
    }
    for (name, count) in &report.retired_types {
        writeln!(
            out,
            "NOT COMPARED: {count} aggregates of the retired type `{name}`"
        )?;
    }
    for (name, count) in &report.unknown_types {
        writeln!(
            out,
            "NOT KNOWN: {count} aggregates of type `{name}`, which this binary does not define"
        )?;
    }
    for finding in &report.findings {
        describe(finding, out)?;
    }
    let more = (report.diverging + report.failing).saturating_sub(report.findings.len() as u64);
    if more > 0 {
        writeln!(out, "... and {more} more")?;
    }
    if report.ok {
        writeln!(
            out,
            "ok: this binary reproduces the recorded states that it could compare"
        )
    } else {
        writeln!(
            out,
            "NOT OK: {} aggregates diverge from their recorded states, {} cannot be replayed or have pending \
             commands that do not parse, {} aggregate types are unknown",
            report.diverging,
            report.failing,
            report.unknown_types.len()
        )
    }
}

fn describe(finding: &Finding, out: &mut String) -> std::fmt::Result {
    let name = format!("{}/{}", finding.aggregate_type, finding.aggregate_id);
    if let Some(reason) = &finding.failure {
        writeln!(out, "FAILS: {name}: {reason}")?;
    }
    let Some(divergence) = &finding.divergence else {
        return Ok(());
    };
    writeln!(
        out,
        "DIVERGES: {name} at event {} ({}); recorded states agree up to event {}",
        divergence.sequence_number,
        divergence.event_types.join(", "),
        divergence.agrees_up_to
    )?;
    for event in &divergence.events {
        writeln!(out, "    event        {event}")?;
    }
    writeln!(out, "    state before {}", divergence.state_before)?;
    writeln!(
        out,
        "    state after  {} (in this binary)",
        divergence.state_after
    )?;
    if let Some(at) = divergence.compared_at {
        writeln!(
            out,
            "    differences from the snapshot at event {at} (recorded -> replayed):"
        )?;
    }
    for field in &divergence.difference {
        let shown = |value: &Option<serde_json::Value>| {
            value
                .as_ref()
                .map_or_else(|| "nothing".to_owned(), ToString::to_string)
        };
        let path = if field.path.is_empty() {
            "(all)"
        } else {
            &field.path
        };
        writeln!(
            out,
            "      {path}: {} -> {}",
            shown(&field.recorded),
            shown(&field.replayed)
        )?;
    }
    Ok(())
}
