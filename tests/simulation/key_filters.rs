//! Counts the idempotency keys that a key filter reported as new, to prove that the simulation exercises
//! the filters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

static RULED_OUT: LazyLock<Arc<AtomicU64>> = LazyLock::new(Arc::default);

pub(crate) fn ruled_out() -> u64 {
    RULED_OUT.load(Ordering::Relaxed)
}

/// Drops all other metrics.
pub(crate) struct FilterRecorder;

impl Recorder for FilterRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "phalanx_key_lookups_saved_total" => Counter::from_arc(RULED_OUT.clone()),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
