//! The way to a node's views across the restarts that a deployment of modules causes.

use std::sync::Arc;

use tokio::sync::{RwLock, RwLockReadGuard, watch};

use super::views::Views;
use crate::state::error::ViewError;

impl Views {
    #[doc(hidden)]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

#[derive(Debug, Default)]
struct Slot {
    /// During a restart, those that are being stopped.
    views: Option<Views>,
    is_restarting: bool,
}

impl Slot {
    fn serves(&self, views: &Views) -> bool {
        !self.is_restarting && (self.views.as_ref()).is_some_and(|it| it.is_same(views))
    }
}

/// The views that a node has now, if any. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ViewsHandle {
    slot: watch::Sender<Slot>,
    /// Read by what a restart must not overlap.
    holds: Arc<RwLock<()>>,
}

impl ViewsHandle {
    pub fn new(views: Option<Views>) -> Self {
        let handle = Self::default();
        handle.resume(views);
        handle
    }

    /// For their status. During a restart they answer no query.
    pub fn get(&self) -> Option<Views> {
        self.slot.borrow().views.clone()
    }

    /// Keeps a restart from beginning; `None` during one.
    pub fn hold(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.holds
            .try_read()
            .ok()
            .filter(|_| !self.slot.borrow().is_restarting)
    }

    /// Whether these views are still those that answer.
    pub fn serves(&self, views: &Views) -> bool {
        self.slot.borrow().serves(views)
    }

    /// Makes queries wait for [`Self::resume`].
    pub async fn pause(&self) {
        let _released = self.holds.write().await;
        self.slot.send_modify(|slot| slot.is_restarting = true);
    }

    pub fn resume(&self, views: Option<Views>) {
        self.slot.send_replace(Slot {
            views,
            is_restarting: false,
        });
    }

    /// The views, once no restart is under way.
    pub async fn running(&self) -> Option<Views> {
        let mut slot = self.slot.subscribe();
        slot.wait_for(|it| !it.is_restarting)
            .await
            .ok()?
            .views
            .clone()
    }

    /// Returns when these views are being replaced.
    pub async fn replaced(&self, views: &Views) {
        // The sender lives as long as `self`.
        drop(self.slot.subscribe().wait_for(|it| !it.serves(views)).await);
    }

    /// Runs a query, and runs it again if a restart interrupts it.
    pub async fn query<T, F>(&self, query: impl Fn(Views) -> F) -> Result<T, ViewError>
    where
        F: Future<Output = Result<T, ViewError>>,
    {
        loop {
            let views = self.running().await.ok_or(ViewError::Unknown)?;
            tokio::select! {
                biased;
                answer = query(views.clone()) => {
                    if answer.is_ok() || self.serves(&views) {
                        return answer;
                    }
                }
                () = self.replaced(&views) => {}
            }
        }
    }
}
