//! `phalanx projections rebuild`: starts a rebuild and shows its progress.
//!
//! The node carries out the rebuild whether or not this command keeps running.
//!
//! Invariant: with `--wait`, the exit code is 0 only once the new rows serve queries.

use std::time::{Duration, Instant};

use clap::Args;
use phalanx_answers::projections::{Activity, ProjectionStatus, RebuildStatus};

use super::{Named, other_writer};
use crate::cli::ask::{Answer, Failure, Report};
use crate::cli::progress::{ProgressLine, WithoutTerminal, bar};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// How often progress is printed without a terminal.
const PRINT_INTERVAL: Duration = Duration::from_secs(5);
/// How often to look up which node writes the view's store. The lookup is costly: it covers all views, and
/// may contact other members.
const WRITER_INTERVAL: Duration = Duration::from_secs(5);
/// How many polls in a row may fail. This allows for a node restart, after which the rebuild resumes.
const MAX_FAILURES: u32 = 60;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(super) named: Named,
    /// Wait until the new rows serve queries, even if a rebuild is already running
    #[arg(long)]
    wait: bool,
}

impl Arguments {
    pub(super) fn run(&self) -> Result<Report, Failure> {
        // Remember the current build number: if it has changed when the rebuild ends, the rebuild succeeded.
        let before = self.fetch()?;
        match self.named.act("/rebuild") {
            Err(failure) if self.wait && failure.has_code("rebuild-running") => {}
            Err(failure) => return Err(failure),
            Ok(status) if !self.wait => {
                let (name, node_flags) = (&status.name, self.named.target.node_flags());
                return Ok(status.report(format!(
                    "{name} is being rebuilt; `phalanx projections list {node_flags}` shows the progress\n"
                )));
            }
            Ok(_) => {}
        }
        self.follow(&before)
    }

    fn fetch(&self) -> Result<Answer<ProjectionStatus>, Failure> {
        self.named.target.node().get(&self.named.path(""))
    }

    /// The node that writes the projection's store, if it is not the queried node. This takes an extra request, since
    /// only `/v1/projections` reports it. Returns `None` on errors too, so that `--wait` continues.
    fn other_writer(&self, projection: &ProjectionStatus) -> Option<u64> {
        other_writer(&self.named.target.list().ok()?.value, projection)
    }

    /// Polls until the rebuild has ended.
    fn follow(&self, before: &ProjectionStatus) -> Result<Report, Failure> {
        let mut progress = ProgressLine::new(WithoutTerminal::Every(PRINT_INTERVAL));
        let mut failures = 0;
        let started = Instant::now();
        let (mut writer, mut lookup_at) = (None, started);
        let ended = loop {
            match self.fetch() {
                Ok(projection) => {
                    failures = 0;
                    let Some(rebuild) = &projection.rebuild else {
                        break projection;
                    };
                    if Instant::now() >= lookup_at {
                        writer = self.other_writer(&projection);
                        lookup_at = Instant::now() + WRITER_INTERVAL;
                    }
                    let text = line(&projection, rebuild, writer, progress.is_terminal());
                    progress.show(&text);
                }
                Err(failed) => {
                    failures += 1;
                    if failures >= MAX_FAILURES || !failed.is_retryable() {
                        progress.finish();
                        return Err(failed);
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        };
        progress.finish();
        let name = &ended.name;
        if ended.build == before.build {
            return Err(Failure::Incomplete {
                why: format!(
                    "the rebuild of {name} did not complete, and the old rows are still \
                     served\nthe node's log says why; fix that and rebuild again"
                ),
                body: Some(ended.body),
            });
        }
        let seconds = started.elapsed().as_secs_f64();
        Ok(ended.report(format!(
            "{name} is rebuilt (waited {seconds:.1} s); queries now use the new rows\n"
        )))
    }
}

/// A rebuild's progress as text.
pub(crate) fn progress_text(rebuild: &RebuildStatus) -> String {
    let left = match rebuild.seconds_left {
        Some(seconds) => format!(", {} left", time(seconds)),
        None => String::new(),
    };
    let RebuildStatus {
        percent,
        events_per_second,
        ..
    } = rebuild;
    format!("{percent:.1} %, {events_per_second:.0} events/s{left}")
}

/// Formats the progress of a rebuild that runs on node `writer`. The percentage is only a lower bound, because the
/// queried node cannot see the rows still buffered in the writer's memory.
pub(super) fn lower_bound(rebuild: &RebuildStatus, writer: u64) -> String {
    format!("at least {:.1} %, see --node {writer}", rebuild.percent)
}

/// Formats a duration in its two largest units.
fn time(seconds: f64) -> String {
    let whole = Duration::try_from_secs_f64(seconds)
        .unwrap_or(Duration::MAX)
        .as_secs();
    match whole {
        0..60 => format!("{whole} s"),
        60..3600 => format!("{} min {} s", whole / 60, whole % 60),
        _ => format!("{} h {} min", whole / 3600, whole / 60 % 60),
    }
}

/// The progress line of `--wait`.
pub(super) fn line(
    projection: &ProjectionStatus,
    rebuild: &RebuildStatus,
    other_writer: Option<u64>,
    is_terminal: bool,
) -> String {
    let name = &projection.name;
    let mut words = match other_writer {
        Some(writer) => lower_bound(rebuild, writer),
        None => progress_text(rebuild),
    };
    if projection.state == Activity::Paused {
        words.push_str(", paused until `phalanx projections resume`");
    }
    if is_terminal {
        format!("{name} {} {words}", bar(rebuild.percent))
    } else if other_writer.is_some() {
        format!("{name}: {words}")
    } else {
        format!("{name}: {words}, {} events left", rebuild.events_left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_their_two_largest_units() {
        assert_eq!(time(0.4), "0 s");
        assert_eq!(time(59.9), "59 s");
        assert_eq!(time(61.0), "1 min 1 s");
        assert_eq!(time(7_260.0), "2 h 1 min");
        assert!(time(f64::INFINITY).ends_with("min"));
    }

    #[test]
    fn a_rebuild_without_a_rate_names_no_time() {
        let mut rebuild = RebuildStatus {
            percent: 12.34,
            ..RebuildStatus::default()
        };
        assert_eq!(progress_text(&rebuild), "12.3 %, 0 events/s");
        rebuild.events_per_second = 100.4;
        rebuild.seconds_left = Some(8.77);
        assert_eq!(progress_text(&rebuild), "12.3 %, 100 events/s, 8 s left");
    }
}
