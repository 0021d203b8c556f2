//! Saves the cluster's time across restarts. The file `clock` holds that time, and how far this node's wall clock is
//! ahead of it (the skew), both in seconds.
//!
//! The file is only a hint for [`ClusterClock::resume`], so it is not synced and may be missing.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use phalanx_actors::replay::ports::Clock as _;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_base::util::blocking;
use phalanx_cluster::clock::ClusterClock;
use tokio::time::Instant;

const FILE: &str = "clock";
/// How often the file is written, unless the skew changes sooner.
const WRITE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn read(data_dir: &Path) -> Option<(Timestamp, SignedDuration)> {
    let text = fs::read_to_string(data_dir.join(FILE)).ok()?;
    let mut numbers = text.split_whitespace().map(|it| it.parse().ok());
    let time = Timestamp::from_second(numbers.next()??).ok()?;
    Some((time, SignedDuration::from_secs(numbers.next()??)))
}

/// Updates the file until cancelled.
pub(crate) async fn keep(data_dir: PathBuf, clock: Arc<ClusterClock>) {
    let (mut due, mut written_skew_s) = (Instant::now(), 0);
    let mut rounds = AlignedInterval::every(GRANULARITY);
    loop {
        rounds.next().await;
        let skew_s = (clock.skew() + SignedDuration::from_millis(500))
            .as_millis()
            .div_euclid(1000);
        if !clock.is_synchronized() || (skew_s == written_skew_s && Instant::now() < due) {
            continue;
        }
        (due, written_skew_s) = (Instant::now() + WRITE_INTERVAL, skew_s);
        // Overwrite a fixed-length line in place, which works on a full disk.
        let line = format!("{:20} {skew_s:20}\n", clock.now().as_second());
        let path = data_dir.join(FILE);
        let write = move || {
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)?;
            file.write_all(line.as_bytes())
        };
        if let Err(error) = blocking::run(write).await {
            tracing::debug!(%error, "failed to save the cluster's time");
        }
    }
}
