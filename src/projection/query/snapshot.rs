//! Gives a query its connection, together with the build that answers and the positions that its rows hold.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::Position;

use super::views::Views;
use crate::projection::state::build::Build;
use crate::projection::state::entry::Entry;
use crate::projection::state::error::{StoreError, ViewError};
use crate::projection::state::lag::Reached;
use crate::projection::store::database::Reader;

/// How long a query waits until this node has found a shard's first rows in its own history.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

impl Views {
    /// A reader whose rows of the build hold at least the positions that come with it.
    pub(super) async fn snapshot(
        &self,
        entry: &Entry,
    ) -> Result<(Reader, Arc<Build>, Reached), ViewError> {
        let (live, _) = self.shown(entry)?;
        let acquired = self.0.readers.acquire(&live).await;
        let reader = acquired.map_err(|error| match error {
            StoreError::Sql(error) => self.store_error(error),
            error => ViewError::Away {
                reason: error.to_string(),
            },
        })?;
        // Perhaps another build answers by now. In a file, what is seen here is in what the reader reads.
        let (build, seen) = self.shown(entry)?;
        let Some(reached) = reader.reached().cloned() else {
            return Ok((reader, build, seen));
        };
        for shard in 0..self.0.shards {
            let first = Position { shard, number: 1 };
            if reached.has(first) && !seen.has(first) {
                Box::pin(self.await_confirmation(entry, first)).await?;
            }
        }
        Ok((reader, live, reached))
    }

    /// Another cluster may have filled a database that was empty when this node last looked. The node publishes
    /// a shard's position only after comparing the histories.
    async fn await_confirmation(&self, entry: &Entry, first: Position) -> Result<(), ViewError> {
        let _hurry = self.0.writer.hurry();
        let waited = tokio::time::timeout(CONFIRM_TIMEOUT, entry.wait(first)).await;
        waited.map_err(|_| ViewError::Away {
            reason: format!(
                "this node has not found the events of shard {} in its history",
                first.shard
            ),
        })
    }

    /// An error unless the rows hold these positions. A database can go back after the view has reached them.
    pub(super) fn require(
        &self,
        after: &[Position],
        build: &Build,
        reached: &Reached,
    ) -> Result<(), ViewError> {
        match after.iter().find(|position| !reached.has(**position)) {
            None => Ok(()),
            Some(position) => Err(ViewError::Behind {
                position: *position,
                lag: self.lag(build, reached),
            }),
        }
    }
}
