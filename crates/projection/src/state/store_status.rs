//! Which node writes the read-model database, and whether the database is available.
//!
//! Queries, projectors and operators all read this one status. A node with its own SQLite file is always the writer.

use std::sync::Arc;

use serde::Serialize;
use tokio::sync::watch;

/// A node's role in the read-model store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreRole {
    /// The role is not known yet.
    Starting,
    /// This node writes the read models.
    Writing,
    /// This node only reads; another node, or none, writes.
    Following,
    /// The database cannot be read.
    Away,
}

/// A node's role and its current error, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StoreStatus {
    /// The role.
    pub state: StoreRole,
    /// The node that fills the read models, as far as this one knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<String>,
    /// The last error, while it still applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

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
