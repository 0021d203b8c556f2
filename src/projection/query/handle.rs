//! The way to a node's views, of which a deployment of modules may start the first.

use std::sync::Arc;

use tokio::sync::{RwLock, RwLockReadGuard, watch};

use super::views::Views;

#[derive(Debug, Default)]
struct Slot {
    views: Option<Views>,
    is_starting: bool,
}

/// The views that a node has now, if any. Once it has some, they stay. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ViewsHandle {
    slot: watch::Sender<Slot>,
    /// Read by what their start must not overlap.
    holds: Arc<RwLock<()>>,
}

impl ViewsHandle {
    pub fn new(views: Option<Views>) -> Self {
        let handle = Self::default();
        handle.resume(views);
        handle
    }

    pub fn get(&self) -> Option<Views> {
        self.slot.borrow().views.clone()
    }

    /// Keeps their start from beginning; `None` during it.
    pub fn hold(&self) -> Option<RwLockReadGuard<'_, ()>> {
        (self.holds.try_read().ok()).filter(|_| !self.slot.borrow().is_starting)
    }

    /// Makes queries wait for [`Self::resume`].
    pub async fn pause(&self) {
        let _released = self.holds.write().await;
        self.slot.send_modify(|slot| slot.is_starting = true);
    }

    pub fn resume(&self, views: Option<Views>) {
        self.slot.send_replace(Slot {
            views,
            is_starting: false,
        });
    }

    /// The views, once no start is under way.
    pub async fn running(&self) -> Option<Views> {
        let mut slot = self.slot.subscribe();
        slot.wait_for(|it| !it.is_starting)
            .await
            .ok()?
            .views
            .clone()
    }
}
