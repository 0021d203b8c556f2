//! Throttles the background check of a deployment, so that the JavaScript engines stay available for commands.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use phalanx_actors::CommandModel;
use phalanx_base::util::blocking;
use phalanx_journal::Journal;

/// The working time between pauses.
const SLICE: Duration = Duration::from_millis(5);
/// The ratio of pause to work while requests are in flight. An idle node does not pause.
const PAUSE_FACTOR: u32 = 9;
/// The longest pause. Pauses grow with the time worked, but a very long step was probably waiting rather than using
/// the CPU, and needs no pause in proportion.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Runs blocking `work` with throttling. Between steps, `work` must call the function that it is given. That function
/// may pause, and returns `false` once the work is cancelled.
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
