//! Divides the SQLite read connections among list queries, any of which may scan a whole table.
//!
//! Invariant: however many slow lists are running, every other view can run a list, and one
//! connection remains for lookups by key.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::ACQUIRE_TIMEOUT;
use crate::state::entry::Entry;
use crate::state::error::ViewError;

/// Permits for list queries, shared by all views. Each view also has one reserved permit.
#[derive(Debug)]
pub(crate) struct ListSlots {
    shared: Semaphore,
    per_view: u32,
}

impl ListSlots {
    /// Allows each view up to `per_view` concurrent list queries.
    pub(crate) fn new(per_view: u32) -> Self {
        Self {
            shared: Semaphore::new(per_view.saturating_sub(1) as usize),
            per_view: per_view.max(1),
        }
    }

    /// The pool size: one connection per permit, plus one for key lookups.
    pub(crate) fn connections(&self, views: usize) -> u32 {
        (self.per_view).saturating_add(u32::try_from(views).unwrap_or(u32::MAX))
    }

    /// Waits for a permit to run a list query.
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
