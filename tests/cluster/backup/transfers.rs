//! A client that starts the transfers `t-0`, `t-1`, ... one after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::backup::transfer;
use harness::cluster::SOON;
use harness::http::Client;
use harness::{client, wait};

pub(super) const ACCOUNTS: i64 = 8;
pub(super) const FUNDS: i64 = 1000;

pub(super) fn account(n: i64) -> String {
    format!("a-{}", n % ACCOUNTS)
}

pub(super) struct Transfers {
    acknowledged: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Transfers {
    pub(super) fn start(mut http: Client) -> Self {
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let (count, stopped) = (Arc::clone(&acknowledged), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            for n in (0..).take_while(|_| !stopped.load(Ordering::SeqCst)) {
                // Some fail for lack of funds, and some are refunded.
                let (to, amount) = match n % 7 {
                    3 => (account(n + 1), ACCOUNTS * FUNDS + 1),
                    5 => ("nobody".to_owned(), 9),
                    _ => (account(n * 3 + 1), 1 + n % 50),
                };
                client::store(
                    &mut http,
                    &transfer(&format!("t-{n}"), &account(n), &to, amount),
                );
                count.fetch_add(1, Ordering::SeqCst);
                wait::let_pass(Duration::from_millis(10));
            }
        });
        Self {
            acknowledged,
            stop,
            thread,
        }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits for `more` further transfers.
    pub(super) fn progress(&self, more: usize) {
        let goal = self.acknowledged() + more;
        wait::until("transfers go on", SOON, || {
            (self.acknowledged() >= goal).then_some(())
        });
    }

    /// Returns the number of acknowledged transfers.
    pub(super) fn stop(self) -> usize {
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().expect("every transfer is accepted");
        self.acknowledged.load(Ordering::SeqCst)
    }
}
