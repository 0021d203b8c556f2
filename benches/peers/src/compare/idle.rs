//! Measures the CPU usage of three idle Phalanx nodes.
//!
//! It reads each process's CPU time from `/proc`, so it needs Linux.

use std::time::{Duration, Instant};

use super::contestant::Contestant;
use super::usage::processor_time;
use super::variant::Variant;
use super::{Args, CompareError};

/// The shard count for the idle CPU measurement.
pub(super) const SHARDS: u32 = 32;

/// Starts three nodes and sends them no load. Returns each node's CPU usage, in percent of a core.
pub(super) async fn measure(args: &Args) -> Result<Vec<f64>, CompareError> {
    let mut variant = Variant::stock(Contestant::Phalanx3);
    variant.set("cluster.shards", &SHARDS.to_string(), Vec::new());
    let mut running = variant.start(args).await?;
    running.ready().await?;
    let seconds = |count: u32| Duration::from_secs(count.into());
    let busy = || -> Result<Vec<Duration>, _> {
        running.processes.chunks(1).map(processor_time).collect()
    };
    // Let startup work finish.
    tokio::time::sleep(seconds(args.warmup_seconds)).await;
    let (before, began) = (busy()?, Instant::now());
    // Idle usage is measured only once, so measure for as long as all the rounds would take.
    tokio::time::sleep(seconds(args.seconds).mul_f64(args.rounds.max(1) as f64)).await;
    let (after, lasted) = (busy()?, began.elapsed());
    running.check_healthy().await?;
    let used = std::iter::zip(before, after).map(|(before, after)| after.saturating_sub(before));
    Ok(used
        .map(|used| 100.0 * used.div_duration_f64(lasted))
        .collect())
}
