//! Polling with deadlines.

use std::time::{Duration, Instant};

const MIN_INTERVAL: Duration = Duration::from_millis(4);
const MAX_INTERVAL: Duration = Duration::from_millis(100);

/// Polls until `check` gives a value; `None` when the time is up first. The pause is a tenth of the time so
/// far, so that a long wait leaves the processors to the nodes.
pub fn poll<T>(within: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        if let Some(value) = check() {
            return Some(value);
        }
        if began.elapsed() >= within {
            return None;
        }
        std::thread::sleep((began.elapsed() / 10).clamp(MIN_INTERVAL, MAX_INTERVAL));
    }
}

/// Polls until `check` gives a value.
///
/// # Panics
/// When the time is up first.
#[track_caller]
pub fn until<T>(what: &str, within: Duration, check: impl FnMut() -> Option<T>) -> T {
    match poll(within, check) {
        Some(value) => value,
        None => panic!("waited {within:?} in vain for: {what}"),
    }
}

/// [`until`] without the growing pause, for a check that must not miss a short-lived state.
#[track_caller]
pub fn until_closely<T>(what: &str, within: Duration, mut check: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(
            began.elapsed() < within,
            "waited {within:?} in vain for: {what}"
        );
        std::thread::sleep(MIN_INTERVAL);
    }
}

/// Lets time pass where the passing of time is itself the scenario, such as the random moment of a
/// crash.
pub fn let_pass(time: Duration) {
    std::thread::sleep(time);
}
