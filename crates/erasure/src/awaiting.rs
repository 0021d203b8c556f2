//! Pages through a shard's erased streams that still await a purge, meaning that no purge record lists them yet.

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::Failure;
use phalanx_cluster::effects::client::unreadable;
use phalanx_journal::{EffectRange, ErasedStream, Journal};

/// The page size, small enough that a page's names fit into one peer message.
const PAGE_STREAMS: usize = 1024;

/// Iterates over streams awaiting a purge, in name order.
#[derive(Debug)]
pub(super) struct Awaiting<'a> {
    journal: &'a Journal,
    shard: ShardId,
    after: Option<StreamName>,
}

impl<'a> Awaiting<'a> {
    pub(super) fn new(journal: &'a Journal, shard: ShardId) -> Self {
        Self {
            journal,
            shard,
            after: None,
        }
    }

    /// Returns the next page of streams, or `None` if there are no more.
    pub(super) async fn next_page(&mut self) -> Result<Option<Vec<ErasedStream>>, Failure> {
        let (shard, after) = (self.shard, self.after.clone());
        let read =
            move |journal: &Journal| journal.awaiting_purge(shard, after.as_ref(), PAGE_STREAMS);
        let page = self.journal.read_blocking(read).await.map_err(unreadable)?;
        let Some(last) = page.last() else {
            return Ok(None);
        };
        self.after = Some(last.stream.clone());
        Ok(Some(page))
    }
}

/// Whether the stream has pending or parked effects. Erased streams get no new effects.
pub(super) async fn has_effects(
    journal: &Journal,
    shard: ShardId,
    stream: &StreamName,
) -> Result<bool, Failure> {
    let page = journal.fetch_effects(EffectRange::of_stream(shard, stream), 1);
    let page = page.await.map_err(unreadable)?;
    // The page can be empty although effects remain, if the first effect completed while the page was being read.
    Ok(page.has_more || !page.effects.is_empty())
}
