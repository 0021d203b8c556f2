//! The metrics of the backup.
//!
//! A leader without a `backup.url` exports no backup metrics, so its shards would fail unnoticed. Each node therefore
//! also counts the failing shards that other nodes lead.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use phalanx_answers::backup::Lag;
use phalanx_base::util::aligned_interval::AlignedInterval;

use super::leaders::{CALL_TIMEOUT, CONCURRENT_CALLS, StatusRequest};
use super::slot::Slot;
use super::worker::Worker;
use crate::shipper::written_bytes;

phalanx_actors::declare_metrics! {
    /// Failed attempts to copy, check or purge a shard.
    pub(super) fn errors() -> Counter = "phalanx_backup_errors_total";
    /// Committed events of the shards led here that are not in the backup; only with a backup.
    fn lag_events() -> Gauge = "phalanx_backup_lag_events";
    /// Age of the oldest event of the shards led here that is not in the backup.
    fn lag_seconds() -> Gauge = "phalanx_backup_lag_seconds";
    /// Shards of the whole cluster whose backup is failing; other leaders are asked every `backup.interval_s`, at least
    /// once a minute. See `docs/runbook.md#backup`.
    fn failing_shards() -> Gauge = "phalanx_backup_failing_shards";
}

const GAUGE_INTERVAL: Duration = Duration::from_secs(1);
/// Other leaders are polled every `interval_s`, but at least this often.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Updates the gauges until the future is dropped.
pub(super) async fn show(worker: &Worker, slots: &[Slot]) {
    written_bytes().increment(0);
    errors().increment(0);
    let failing_elsewhere = AtomicUsize::new(0);
    tokio::join!(
        update(slots, &failing_elsewhere),
        poll_other_leaders(worker, slots, &failing_elsewhere)
    );
}

async fn update(slots: &[Slot], failing_elsewhere: &AtomicUsize) {
    let mut rounds = AlignedInterval::every(GAUGE_INTERVAL);
    loop {
        let mut led = Vec::new();
        for slot in slots {
            if slot.progress().is_leading {
                led.push(slot.status().await);
            }
        }
        let lag = Lag::total(&led);
        let failing = led.iter().filter(|shard| shard.error.is_some()).count();
        let failing = failing + failing_elsewhere.load(Ordering::Relaxed);
        lag_events().set(lag.events as f64);
        lag_seconds().set(lag.seconds);
        failing_shards().set(failing as f64);
        rounds.next().await;
    }
}

async fn poll_other_leaders(worker: &Worker, slots: &[Slot], failing: &AtomicUsize) {
    let leaders = &worker.leaders;
    let mut rounds = AlignedInterval::every(worker.interval.min(MAX_POLL_INTERVAL));
    loop {
        rounds.next().await;
        if worker.timeline.is_drill() {
            return failing.store(0, Ordering::Relaxed);
        }
        let others = slots.iter().filter(|slot| !slot.progress().is_leading);
        let others: Vec<_> = others.map(|slot| slot.shard).collect();
        let fails = |shard| async move {
            let report = leaders.status(shard, StatusRequest::default(), CALL_TIMEOUT);
            // An unreachable leader does not count as a failing backup: leaderless shards have their own alert.
            report.await.is_ok_and(|it| it.status.error.is_some())
        };
        let asked = stream::iter(others).map(fails).buffered(CONCURRENT_CALLS);
        let answers: Vec<bool> = asked.collect().await;
        let count = answers.into_iter().filter(|fails| *fails).count();
        failing.store(count, Ordering::Relaxed);
    }
}
