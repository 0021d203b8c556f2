//! Which node writes the read-model database, and whether the database is available.
//!
//! Queries, projectors and operators all read this one status. A node with its own SQLite file is always the writer.

use std::sync::Arc;

use phalanx_answers::projections::{StoreRole, StoreStatus};
use tokio::sync::watch;

/// The shared, watchable status of the read-model store. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct StoreStatusCell(Arc<watch::Sender<StoreStatus>>);

impl StoreStatusCell {
    pub(crate) fn new(state: StoreRole) -> Self {
        Self(Arc::new(watch::Sender::new(StoreStatus {
            state,
            writer: None,
            reason: None,
        })))
    }

    pub(crate) fn now(&self) -> StoreStatus {
        self.0.borrow().clone()
    }

    pub(crate) fn is(&self, state: StoreRole) -> bool {
        self.0.borrow().state == state
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<StoreStatus> {
        self.0.subscribe()
    }

    /// Sets the role and clears the error.
    pub(crate) fn set(&self, state: StoreRole) {
        self.change(|stand| {
            stand.state = state;
            stand.reason = None;
        });
    }

    pub(crate) fn set_error(&self, state: StoreRole, reason: String) {
        self.change(|stand| {
            stand.state = state;
            stand.reason = Some(reason);
        });
    }

    /// Records that this node is no longer the writer, with the reason if it is known.
    pub(crate) fn lost(&self, reason: Option<String>) {
        self.change(|stand| {
            if stand.state == StoreRole::Writing {
                stand.state = StoreRole::Following;
            }
            stand.reason = reason.or(stand.reason.take());
        });
    }

    pub(crate) fn set_writer(&self, writer: Option<String>) {
        self.change(|stand| stand.writer = writer);
    }

    fn change(&self, change: impl FnOnce(&mut StoreStatus)) {
        self.0.send_if_modified(|stand| {
            let before = stand.clone();
            change(stand);
            *stand != before
        });
    }
}
