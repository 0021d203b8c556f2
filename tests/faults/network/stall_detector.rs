//! Notices when the machine itself stalls, so that no node is blamed for it.
//!
//! One thread measures how late it wakes from short sleeps, and another how long the disk takes to write a
//! byte. Time limits apply only to measurements without a stall.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use harness::wait;

const NAP: Duration = Duration::from_millis(10);
/// The pause between disk probes.
const DISK_NAP: Duration = Duration::from_millis(100);
/// A longer delay counts as a stall.
const LATE: Duration = Duration::from_millis(40);
/// The total stall time that invalidates a measurement.
const TOO_LATE: Duration = Duration::from_millis(300);

type Stalls = Arc<Mutex<Vec<(Instant, Duration)>>>;

#[derive(Debug)]
pub(crate) struct StallDetector {
    stalls: Stalls,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl StallDetector {
    pub(crate) fn start() -> Self {
        let (stalls, stop) = (Stalls::default(), Arc::<AtomicBool>::default());
        let watch = |mut look: Box<dyn FnMut() -> (Instant, Duration) + Send>| {
            let (seen, ended) = (Arc::clone(&stalls), Arc::clone(&stop));
            std::thread::spawn(move || {
                while !ended.load(Ordering::Relaxed) {
                    let (began, late) = look();
                    if late > LATE {
                        seen.lock().expect("nobody panics here").push((began, late));
                    }
                }
            })
        };
        let processor = watch(Box::new(|| {
            let began = Instant::now();
            wait::let_pass(NAP);
            (began, began.elapsed().saturating_sub(NAP))
        }));
        let directory = env!("CARGO_TARGET_TMPDIR");
        let mut file = tempfile::tempfile_in(directory).expect("a file can be made");
        let disk = watch(Box::new(move || {
            wait::let_pass(DISK_NAP);
            let began = Instant::now();
            let written = file.write_all(b"x").and_then(|()| file.sync_data());
            written.expect("the disk takes a byte");
            (began, began.elapsed())
        }));
        Self {
            stalls,
            stop,
            threads: vec![processor, disk],
        }
    }

    /// Whether the machine stalled little enough in this period for a measurement to count.
    pub(crate) fn held(&self, from: Instant, to: Instant) -> bool {
        let stalls = self.stalls.lock().expect("nobody panics here");
        let within = stalls
            .iter()
            .filter(|(began, late)| *began < to && *began + *late > from);
        within.map(|(_, late)| *late).sum::<Duration>() < TOO_LATE
    }
}

impl Drop for StallDetector {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}
