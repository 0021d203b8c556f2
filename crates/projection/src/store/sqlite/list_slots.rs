//! Divides the SQLite read connections among list queries, any of which may scan a whole table.
//!
//! Invariant: however many slow lists are running, every other view can run a list, and one
//! connection remains for lookups by key.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::ACQUIRE_TIMEOUT;
use crate::state::entry::Entry;
use crate::state::error::ViewError;

/// The slots that all views share. Each view has one more of its own.
#[derive(Debug)]
pub(crate) struct ListSlots {
    shared: Semaphore,
    per_view: u32,
}

impl ListSlots {
    /// Slots with which one view can run `per_view` lists at a time.
    pub(crate) fn new(per_view: u32) -> Self {
        Self {
            shared: Semaphore::new(per_view.saturating_sub(1) as usize),
            per_view: per_view.max(1),
        }
    }

    /// The size of the pool: one connection for each slot, and one that no list takes.
    pub(crate) fn connections(&self, views: usize) -> u32 {
        (self.per_view).saturating_add(u32::try_from(views).unwrap_or(u32::MAX))
    }

    /// Waits for a slot for a list of this view.
    pub(crate) async fn take<'a>(
        &'a self,
        view: &'a Entry,
    ) -> Result<SemaphorePermit<'a>, ViewError> {
        let permit = tokio::select! {
            biased;
            permit = view.list_slot.acquire() => permit.ok(),
            permit = self.shared.acquire() => permit.ok(),
            () = tokio::time::sleep(ACQUIRE_TIMEOUT) => None,
        };
        permit.ok_or(ViewError::Busy)
    }
}
