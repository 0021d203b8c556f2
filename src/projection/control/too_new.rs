//! Retries the dead letters that an older program made of events that it could not read.
//!
//! Only a view that reads its shards independently makes such letters. A retry keeps each aggregate's order, which
//! is all that such a view is promised.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::evolution::needs_newer_build;
use phalanx_base::util::Backoff;

use crate::pipeline::work::Control;
use crate::query::views::Shared;
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::{OperationError, StoreError};
use crate::state::store_status::StoreRole;
use crate::store::dead_letters;

/// Letters that are read at once.
const PAGE_LETTERS: u32 = 256;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

impl Shared {
    /// Has such letters of a projection retried, when this node has begun to write it.
    pub(crate) fn retry_too_new(self: &Arc<Self>, entry: &Arc<Entry>) {
        let is_due = |build: &Arc<Build>| build.definition.is_some() && build.has_too_new_letters();
        for build in entry.builds().into_iter().filter(is_due) {
            let (shared, entry) = (Arc::downgrade(self), Arc::clone(entry));
            self.tasks.spawn("view-letters", async move {
                let mut backoff = BACKOFF;
                while let Some(shared) = shared.upgrade()
                    && shared.standing.is(StoreRole::Writing)
                    && entry.builds().iter().any(|it| Arc::ptr_eq(it, &build))
                {
                    if !*entry.paused.borrow() {
                        match Box::pin(shared.retry_round(&build)).await {
                            Ok(true) | Err(OperationError::Store(StoreError::Stopping)) => return,
                            Ok(false) => {}
                            Err(error) => {
                                phalanx_base::debug!(%error, "failed to retry dead letters")
                            }
                        }
                    }
                    drop(shared);
                    tokio::time::sleep(backoff.next()).await;
                }
            });
        }
    }

    /// Attempts each letter once. Returns whether all are resolved, or too new for this program as well; otherwise
    /// their events may have been out of reach.
    async fn retry_round(&self, build: &Arc<Build>) -> Result<bool, OperationError> {
        let (mut after, mut is_done) = (0, true);
        loop {
            let mut reader = self.readers.acquire(build).await?;
            let page = dead_letters::list(reader.connection(), build.id, after, PAGE_LETTERS);
            let page = page.await?;
            drop(reader);
            let Some(last) = page.last() else {
                return Ok(is_done);
            };
            after = last.id;
            for letter in page.iter().filter(|letter| letter.is_too_new()) {
                let retried = self.writer.ask(|reply| Control::Retry {
                    build: Arc::clone(build),
                    letter: letter.id,
                    skip: false,
                    reply,
                });
                let retried = retried.await.ok_or(StoreError::Stopping)??;
                is_done &= retried.reason.as_deref().is_none_or(needs_newer_build);
            }
        }
    }
}
