//! The periodic task of a store: publishes each projection's status as gauges, and starts upkeep.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_answers::projections::ProjectionStatus;
use tokio::sync::Notify;

use crate::query::views::Views;
use crate::state::metrics::{self, show_store, show_whole};

const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically updates the gauges and starts any view maintenance that is due. Runs until the task is aborted.
pub(crate) async fn run(views: Views, upkeep_due: Arc<Notify>) {
    let mut rounds = tokio::time::interval(GAUGE_INTERVAL);
    let mut last = tokio::time::Instant::now();
    let mut before: BTreeMap<&str, u64> = BTreeMap::new();
    let mut mode = views.0.timeline.watch_mode();
    loop {
        tokio::select! {
            _ = rounds.tick() => {}
            Ok(()) = mode.changed() => {
                views.0.begin_upkeep();
                continue;
            }
            () = upkeep_due.notified() => {
                views.0.begin_upkeep();
                continue;
            }
        }
        let seconds = last.elapsed().as_secs_f64().max(0.001);
        last = tokio::time::Instant::now();
        views.0.begin_upkeep();
        for entry in views.0.entries.all() {
            let handled = entry.handled();
            let since =
                handled.saturating_sub(before.insert(entry.name, handled).unwrap_or(handled));
            #[expect(
                clippy::cast_precision_loss,
                reason = "a float is precise enough for a rate"
            )]
            let rate = since as f64 / seconds;
            entry.rate.store(rate.to_bits(), Ordering::Relaxed);
        }
        show_all(&views);
    }
}

pub(crate) fn show_all(views: &Views) {
    let store = &views.0.store;
    for entry in views.0.entries.all() {
        // A view moving between stores exists in both; only the destination reports it.
        if entry.definition().store() == store {
            show(entry.name, &views.status_of(&entry));
        }
    }
    show_store(store, views.standing().state);
}

#[expect(
    clippy::cast_precision_loss,
    reason = "gauges are floats, and need not be exact"
)]
fn show(name: &'static str, status: &ProjectionStatus) {
    show_whole(name, status.whole);
    metrics::handled_events(name).increment(0);
    metrics::lag_events(name).set(status.lag.events as f64);
    metrics::lag_seconds(name).set(status.lag.seconds);
    metrics::events_per_second(name).set(status.events_per_second);
    metrics::dead_letters(name).set(status.dead_letters as f64);
    let rebuild = status.rebuild.as_ref();
    metrics::rebuild_ratio(name).set(rebuild.map_or(1.0, |r| r.percent / 100.0));
    metrics::rebuild_rate(name).set(rebuild.map_or(0.0, |r| r.events_per_second));
    let left = rebuild.map(|rebuild| rebuild.seconds_left.unwrap_or(f64::INFINITY));
    metrics::rebuild_seconds(name).set(left.unwrap_or(0.0));
}
