//! Counts the operations that are waiting for a shared database's writer lock.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The pending requests for the writer lock.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) count: AtomicUsize,
    pub(crate) news: Notify,
}

/// Requests the writer lock until dropped.
pub(crate) struct Wanting<'a>(&'a Wanted);

impl<'a> Wanting<'a> {
    pub(crate) fn begin(wanted: &'a Wanted) -> Self {
        wanted.count.fetch_add(1, Ordering::Relaxed);
        wanted.news.notify_one();
        Self(wanted)
    }
}

impl Drop for Wanting<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::Relaxed);
    }
}
