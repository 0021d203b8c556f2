//! Withholds records from projections and event streams until this node can decode them: its event shapes must be
//! checked, and the records' module revision installed.
//!
//! To readers, withheld records look like records that have not yet arrived from another member.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError, Streams};
use phalanx_actors::runtime::shapes::Shapes;
use tokio::time::timeout;

/// How long a read waits for the event shape check. Bounded, since callers may have deadlines.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// How long a read waits for this node to install the module revision that a record needs.
const REVISION_WAIT: Duration = Duration::from_millis(100);

/// A record source that withholds what this node cannot decode yet.
#[derive(Debug)]
pub(crate) struct Held<T: ?Sized> {
    model: CommandModel,
    source: Arc<T>,
}

impl<T: ?Sized> Held<T> {
    pub(crate) fn new(model: &CommandModel, source: Arc<T>) -> Arc<Self> {
        Arc::new(Self {
            model: model.clone(),
            source,
        })
    }

    fn shapes(&self) -> &Shapes {
        self.model.compiled_types().shapes()
    }
}

impl Held<dyn Feed> {
    /// Truncates `records` at the first one that this node cannot decode yet, and rewinds the cursor to it.
    /// Returns whether any records were removed.
    fn withhold(&self, records: &mut Vec<Record>, cursor: &mut FeedCursor, before: u64) -> bool {
        let revisions = self.model.revisions();
        let Some(first) = records
            .iter()
            .position(|record| !revisions.can_read(record))
        else {
            return false;
        };
        records.truncate(first);
        *cursor = FeedCursor::after(
            cursor.shard(),
            records.last().map_or(before, Record::last_position),
        );
        true
    }

    /// Fetches the next committed records that this node can decode. `types` limits them to those aggregate types,
    /// and `None` means all types.
    async fn fetch(
        &self,
        cursor: &mut FeedCursor,
        types: Option<&[&'static str]>,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        if self.shapes().check().is_err()
            && timeout(MAX_WAIT, self.shapes().released()).await.is_err()
        {
            return Ok(Vec::new());
        }
        let (before, revision) = (cursor.position(), self.model.revisions().number());
        let mut records = match types {
            Some(types) => self.source.fetch_types(cursor, types, max_bytes).await?,
            None => self.source.fetch_committed(cursor, max_bytes).await?,
        };
        if self.withhold(&mut records, cursor, before) && records.is_empty() {
            // Wait for the next module revision. Otherwise the caller would spin, because the feed reports that
            // records are available.
            let _late = timeout(REVISION_WAIT, self.model.revisions().passed(revision)).await;
        }
        Ok(records)
    }
}

impl Feed for Held<dyn Feed> {
    fn committed_position(&self, shard: ShardId) -> u64 {
        self.source.committed_position(shard)
    }

    fn logged_position(&self, shard: ShardId) -> u64 {
        self.source.logged_position(shard)
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        if self.shapes().check().is_err() {
            return Ok(Vec::new());
        }
        let before = cursor.position();
        let mut records = self.source.read_committed(cursor, max_bytes)?;
        self.withhold(&mut records, cursor, before);
        Ok(records)
    }

    fn fetch_committed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        Box::pin(self.fetch(cursor, None, max_bytes))
    }

    fn fetch_types<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        types: &'a [&'static str],
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        Box::pin(self.fetch(cursor, Some(types), max_bytes))
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        if self.shapes().check().is_ok() {
            return self.source.wait_committed(shard, beyond);
        }
        Box::pin(async move {
            self.shapes().released().await;
            self.source.wait_committed(shard, beyond).await;
        })
    }

    fn hides_through(&self, shard: ShardId, position: u64) -> bool {
        self.source.hides_through(shard, position)
    }

    fn look_around(&self) -> BoxFuture<'_, ()> {
        self.source.look_around()
    }

    fn look_around_at<'a>(&'a self, shards: &'a [ShardId]) -> BoxFuture<'a, ()> {
        self.source.look_around_at(shards)
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.source.has_replica(shard)
    }

    fn isolated_for(&self) -> Duration {
        self.source.isolated_for()
    }

    fn unreadable_shards(&self) -> Vec<ShardId> {
        self.source.unreadable_shards()
    }
}

impl Streams for Held<dyn Streams> {
    fn read(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        until: u64,
    ) -> BoxFuture<'_, Result<Vec<Record>, String>> {
        if let Err(failure) = self.shapes().check() {
            return Box::pin(std::future::ready(Err(failure.detail)));
        }
        let records = self.source.read(shard, stream, from_sequence, until);
        Box::pin(async move {
            let records = records.await?;
            match records
                .iter()
                .all(|record| self.model.revisions().can_read(record))
            {
                true => Ok(records),
                false => Err("this node has yet to load the cluster's modules".to_owned()),
            }
        })
    }
}
