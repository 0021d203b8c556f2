//! Keeps RocksDB from closing while the process exits.
//!
//! Exiting destroys RocksDB's static mutexes. If another thread closes a database at that moment, it locks a destroyed
//! mutex, and the process aborts. Any task that holds the journal and outlives the runtime can cause this.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::RwLock;

/// How long an exit waits for a database to close. The limit is needed because closing never ends on a hung disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The gate for all databases of this process.
pub(super) static EXIT: ExitGate = ExitGate::new();

/// Waits for the databases that are already closing, and prevents all others from closing. Call it just before the
/// process exits.
pub fn prepare_for_exit() {
    EXIT.prepare();
}

/// Coordinates the threads that close databases with the thread that exits.
pub(super) struct ExitGate {
    is_exiting: AtomicBool,
    /// Each thread holds a read lock while it closes a database.
    closing: RwLock<()>,
}

impl ExitGate {
    const fn new() -> Self {
        Self {
            is_exiting: AtomicBool::new(false),
            closing: RwLock::new(()),
        }
    }

    /// Wraps a newly opened database.
    pub(super) fn guard<T>(&'static self, database: T) -> Guarded<T> {
        // If a database is opened after `prepare_for_exit`, the process did not exit, so allow closing again.
        self.is_exiting.store(false, Ordering::SeqCst);
        Guarded {
            database: Some(database),
            gate: self,
        }
    }

    fn prepare(&self) {
        self.is_exiting.store(true, Ordering::SeqCst);
        drop(self.closing.try_write_for(CLOSE_TIMEOUT));
    }
}

/// A database that closes when it is dropped, unless the process is exiting.
pub(super) struct Guarded<T> {
    database: Option<T>,
    gate: &'static ExitGate,
}

impl<T> Deref for Guarded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.database
            .as_ref()
            .expect("only `drop` removes the database")
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        let _closing = self.gate.closing.read();
        if self.gate.is_exiting.load(Ordering::SeqCst) {
            std::mem::forget(self.database.take());
        } else {
            self.database = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::thread;

    use super::*;

    #[test]
    fn an_exit_waits_for_a_closing_database_and_no_other_closes_later() {
        static GATE: ExitGate = ExitGate::new();
        struct SlowClose(mpsc::Sender<&'static str>);
        impl Drop for SlowClose {
            fn drop(&mut self) {
                self.0.send("closing").unwrap();
                while !GATE.is_exiting.load(Ordering::SeqCst) {
                    thread::yield_now();
                }
                thread::sleep(Duration::from_millis(50));
                self.0.send("closed").unwrap();
            }
        }
        let (sender, steps) = mpsc::channel();
        let other = Arc::new(());
        let (slow, late) = (
            GATE.guard(SlowClose(sender)),
            GATE.guard(Arc::clone(&other)),
        );
        thread::spawn(move || drop(slow));
        assert_eq!(steps.recv(), Ok("closing"));
        GATE.prepare();
        assert_eq!(steps.try_recv(), Ok("closed"));
        drop(late);
        assert_eq!(Arc::strong_count(&other), 2);
    }
}
