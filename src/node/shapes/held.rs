//! Withholds records from projections and event streams while a node's types are held back.
//!
//! Readers already wait for records that are on their way from another member, and wait for these in the
//! same way.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError, Streams};
use phalanx_actors::runtime::shapes::Shapes;

/// How long a read waits for the end of the hold. Its caller may have a deadline of its own.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// A source of records behind the hold.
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
        self.model.types().shapes()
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
        match self.shapes().check() {
            Ok(()) => self.source.read_committed(cursor, max_bytes),
            Err(_) => Ok(Vec::new()),
        }
    }

    fn fetch_committed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        if self.shapes().check().is_ok() {
            return self.source.fetch_committed(cursor, max_bytes);
        }
        Box::pin(async move {
            match tokio::time::timeout(MAX_WAIT, self.shapes().released()).await {
                Ok(()) => self.source.fetch_committed(cursor, max_bytes).await,
                Err(_) => Ok(Vec::new()),
            }
        })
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

    fn look_around(&self) -> BoxFuture<'_, ()> {
        self.source.look_around()
    }

    fn look_around_at<'a>(&'a self, shards: &'a [ShardId]) -> BoxFuture<'a, ()> {
        self.source.look_around_at(shards)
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
        match self.shapes().check() {
            Ok(()) => self.source.read(shard, stream, from_sequence, until),
            Err(failure) => Box::pin(std::future::ready(Err(failure.detail))),
        }
    }
}
