//! What three nodes of Phalanx take of the processor while nobody asks anything.
//!
//! The time is the kernel's count for each process, so it needs Linux.

use std::time::{Duration, Instant};

use super::contestant::Contestant;
use super::process::Process;
use super::{Args, CompareError};

/// As many as the aim is set for.
pub(super) const SHARDS: u32 = 32;

/// Starts three nodes and leaves them alone. Returns each one's use, in percent of a core.
pub(super) async fn measure(args: &Args) -> Result<Vec<f64>, CompareError> {
    let mut running = Contestant::Phalanx3.start(args, Some(SHARDS)).await?;
    running.ready().await?;
    let seconds = |count: u32| Duration::from_secs(count.into());
    let busy = || -> Result<Vec<Duration>, _> {
        running.processes.iter().map(time_on_processor).collect()
    };
    // Until what follows a start is over.
    tokio::time::sleep(seconds(args.warmup_seconds)).await;
    let (before, began) = (busy()?, Instant::now());
    // The measurement itself: it is made once, so it gets the time of all rounds.
    tokio::time::sleep(seconds(args.seconds).mul_f64(args.rounds.max(1) as f64)).await;
    let (after, lasted) = (busy()?, began.elapsed());
    running.still_whole().await?;
    let used = std::iter::zip(before, after).map(|(before, after)| after.saturating_sub(before));
    Ok(used
        .map(|used| 100.0 * used.div_duration_f64(lasted))
        .collect())
}

/// Of all threads that it has had, in steps of 10 ms (`utime` and `stime` in `proc_pid_stat(5)`).
fn time_on_processor(process: &Process) -> Result<Duration, CompareError> {
    let path = format!("/proc/{}/stat", process.id());
    let stat =
        std::fs::read_to_string(&path).map_err(CompareError::system(format!("read {path}")))?;
    time_in(&stat).ok_or_else(|| CompareError::Measure(format!("{path} tells no processor time")))
}

fn time_in(stat: &str) -> Option<Duration> {
    // The program's name may hold anything.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut ticks = fields.split_whitespace().skip(11).map(str::parse::<u64>);
    let (user, system) = (ticks.next()?.ok()?, ticks.next()?.ok()?);
    Some(Duration::from_millis(10 * (user + system)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_is_that_of_the_program_and_of_the_kernel_for_it() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 120 35 999 999 20 0 12 0";
        assert_eq!(time_in(stat), Some(Duration::from_millis(1_550)));
        assert_eq!(time_in("7 (a) S 1"), None);
    }
}
