//! Prints one progress line a second to standard error. Standard output is reserved for the report.

use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use super::plan::Plan;
use super::report::table::thousands;
use super::stats::Live;

const PRINT_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the setup's progress every second, until all senders of `done` are dropped.
pub(crate) fn show_setup(plan: &Plan, live: &Live, done: &Receiver<()>) {
    while done.recv_timeout(PRINT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let prepared = live.prepared.load(Ordering::Relaxed);
        if !plan.args.quiet {
            let all = thousands(plan.args.aggregates);
            eprintln!(
                "[setup] {} of {all} aggregates are ready",
                thousands(prepared)
            );
        }
    }
}

/// Prints the request rates every second, until all senders of `done` are dropped.
pub(crate) fn show_run(plan: &Plan, live: &Live, done: &Receiver<()>) {
    let start = Instant::now();
    let mut before = Counts::read(live, start);
    while done.recv_timeout(PRINT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let now = Counts::read(live, Instant::now());
        if !plan.args.quiet {
            let elapsed = now.at.duration_since(start);
            // Each line covers the preceding second, so label it with the phase at the middle of that second.
            let phase = if elapsed < plan.args.warmup + PRINT_INTERVAL / 2 {
                "warm-up"
            } else {
                "measure"
            };
            eprintln!(
                "[{phase} {:>3.0} s] {}",
                elapsed.as_secs_f64(),
                now.since(&before)
            );
        }
        before = now;
    }
}

/// The counts at one moment.
struct Counts {
    at: Instant,
    commands: u64,
    reads: u64,
    others: u64,
}

impl Counts {
    fn read(live: &Live, at: Instant) -> Self {
        Self {
            at,
            commands: live.commands.load(Ordering::Relaxed),
            reads: live.reads.load(Ordering::Relaxed),
            others: live.others.load(Ordering::Relaxed),
        }
    }

    /// The rates since an earlier moment, as text.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the rate is only displayed"
    )]
    fn since(&self, before: &Self) -> String {
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let rate = |now: u64, then: u64| thousands(((now - then) as f64 / seconds) as u64);
        let mut text = format!(
            "{} commands/s, {} reads/s",
            rate(self.commands, before.commands),
            rate(self.reads, before.reads)
        );
        if self.others > before.others {
            text += &format!(", {} refused or failed/s", rate(self.others, before.others));
        }
        text
    }
}
