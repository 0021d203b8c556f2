//! `phalanx projections rebuild`: starts a rebuild and shows its progress.
//!
//! The node carries out the rebuild whether or not this command keeps running.
//!
//! Invariant: with `--wait`, the exit code is 0 only once the new rows serve queries.

use std::time::{Duration, Instant};

use clap::Args;

use super::{Failed, Named, Projection, Projections, REQUEST_TIMEOUT, Rebuild, read, verbatim};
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
    pub(super) fn run(&self) -> Result<String, Failed> {
        let named = &self.named;
        // Remember the current build number: if it has changed when the rebuild ends, the rebuild succeeded.
        let before = self.fetch()?;
        let begun = named.node.post(&named.path("/rebuild"), REQUEST_TIMEOUT);
        match begun {
            Err(failed) if self.wait && failed.refusal().as_deref() == Some("rebuild-running") => {}
            Err(failed) => return Err(failed),
            Ok(answer) if !self.wait => {
                return named.node.show(&answer, |projection: &Projection| {
                    let (name, node_flags) = (&projection.name, named.node.node_flags());
                    format!(
                        "{name} is being rebuilt; `phalanx projections list {node_flags}` shows the \
                         progress\n"
                    )
                });
            }
            Ok(_) => {}
        }
        self.follow(&before)
    }

    fn fetch(&self) -> Result<Projection, Failed> {
        let node = &self.named.node;
        read(&node.get(&self.named.path(""))?)
    }

    /// The node that writes the projection's store, if it is not the queried node. This takes an extra request, since
    /// only `/v1/projections` reports it. Returns `None` on errors too, so that `--wait` continues.
    fn other_writer(&self, projection: &Projection) -> Option<u64> {
        let answer = self.named.node.get("/v1/projections").ok()?;
        read::<Projections>(&answer).ok()?.other_writer(projection)
    }

    /// Polls until the rebuild has ended.
    fn follow(&self, before: &Projection) -> Result<String, Failed> {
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
            if self.named.node.json {
                let answer = self.named.node.get(&self.named.path(""))?;
                return Err(Failed::Incomplete(verbatim(&answer)));
            }
            return Err(Failed::Incomplete(format!(
                "the rebuild of {name} did not complete, and the old rows are still \
                 served\nthe node's log says why; fix that and rebuild again"
            )));
        }
        if self.named.node.json {
            let answer = self.named.node.get(&self.named.path(""))?;
            return Ok(verbatim(&answer));
        }
        let seconds = started.elapsed().as_secs_f64();
        Ok(format!(
            "{name} is rebuilt (waited {seconds:.1} s); queries now use the new rows\n"
        ))
    }
}

/// A rebuild's progress as text.
pub(crate) fn progress_text(rebuild: &Rebuild) -> String {
    let left = match rebuild.seconds_left {
        Some(seconds) => format!(", {} left", time(seconds)),
        None => String::new(),
    };
    let Rebuild {
        percent,
        events_per_second,
        ..
    } = rebuild;
    format!("{percent:.1} %, {events_per_second:.0} events/s{left}")
}

/// Formats the progress of a rebuild that runs on node `writer`. The percentage is only a lower bound, because the
/// queried node cannot see the rows still buffered in the writer's memory.
pub(super) fn lower_bound(rebuild: &Rebuild, writer: u64) -> String {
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
    projection: &Projection,
    rebuild: &Rebuild,
    other_writer: Option<u64>,
    is_terminal: bool,
) -> String {
    let name = &projection.name;
    let mut words = match other_writer {
        Some(writer) => lower_bound(rebuild, writer),
        None => progress_text(rebuild),
    };
    if projection.state == "paused" {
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
        let mut rebuild = Rebuild {
            percent: 12.34,
            events_left: 877,
            events_per_second: 0.0,
            seconds_left: None,
            failure: None,
        };
        assert_eq!(progress_text(&rebuild), "12.3 %, 0 events/s");
        rebuild.events_per_second = 100.4;
        rebuild.seconds_left = Some(8.77);
        assert_eq!(progress_text(&rebuild), "12.3 %, 100 events/s, 8 s left");
    }
}
