//! Divides the SQLite read connections among list queries, any of which may scan a whole table.
//!
//! Invariant: however many slow lists are running, every other view can run a list, and one
//! connection remains for lookups by key.

use std::collections::BTreeMap;

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::ACQUIRE_TIMEOUT;
use crate::state::error::ViewError;

/// One slot for each view, and some that all views share.
#[derive(Debug)]
pub(crate) struct ListSlots {
    own: BTreeMap<&'static str, Semaphore>,
    shared: Semaphore,
    connections: u32,
}

impl ListSlots {
    /// Slots with which one view can run `per_view` lists at a time.
    pub(crate) fn new(views: impl Iterator<Item = &'static str>, per_view: u32) -> Self {
        let own: BTreeMap<_, _> = views.map(|view| (view, Semaphore::new(1))).collect();
        let shared = per_view.saturating_sub(1);
        let views = u32::try_from(own.len()).unwrap_or(u32::MAX);
        Self {
            own,
            shared: Semaphore::new(shared as usize),
            connections: shared.saturating_add(views).saturating_add(1),
        }
    }

    /// The size of the pool: one connection for each slot, and one that no list takes.
    pub(crate) fn connections(&self) -> u32 {
        self.connections
    }

    /// Waits for a slot for a list of this view.
    pub(crate) async fn take(&self, view: &str) -> Result<SemaphorePermit<'_>, ViewError> {
        let own = self.own.get(view).ok_or(ViewError::Unknown)?;
        let permit = tokio::select! {
            biased;
            permit = own.acquire() => permit.ok(),
            permit = self.shared.acquire() => permit.ok(),
            () = tokio::time::sleep(ACQUIRE_TIMEOUT) => None,
        };
        permit.ok_or(ViewError::Busy)
    }
}
