//! Runs the blocking work of a check with pauses, so that commands keep their engines.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use phalanx_actors::CommandModel;
use phalanx_base::util::blocking;
use phalanx_journal::Journal;

/// The work between two pauses.
const SLICE: Duration = Duration::from_millis(5);
/// The pause while the node has requests, as a multiple of the work before it. An idle node makes none.
const PAUSE_FACTOR: u32 = 9;
/// Work that took very long was held up by something else.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// `work` gets a function to call between its steps, which says whether anybody still waits for the result.
pub(super) async fn paced<T: Send + 'static>(
    model: &CommandModel,
    work: impl FnOnce(&mut dyn FnMut() -> bool) -> T + Send + 'static,
) -> T {
    let (model, (_waiting, dropped)) = (model.clone(), mpsc::channel::<()>());
    let mut since = Instant::now();
    let mut pause = move || {
        let worked = since.elapsed();
        let is_due = worked >= SLICE;
        let factor = if is_due && model.in_flight() > 0 {
            PAUSE_FACTOR
        } else {
            0
        };
        let waited = dropped.recv_timeout(MAX_PAUSE.min(worked * factor));
        if is_due {
            since = Instant::now();
        }
        waited == Err(RecvTimeoutError::Timeout)
    };
    blocking::run(move || Journal::on_blocking_thread(|| work(&mut pause))).await
}
