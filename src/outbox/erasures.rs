//! Finds erased aggregates in the journal. A worker cannot rely on the feed for that: it may be far
//! behind the tombstone, with earlier messages in its window.

use std::collections::BTreeSet;

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Journal as _, JournalError};

use crate::journal::Journal;

/// An erased aggregate.
#[derive(Debug)]
pub(super) struct Erased {
    pub(super) stream: StreamName,
    /// The position of its tombstone, or `u64::MAX` if the log has none. What lies before it is dropped.
    pub(super) position: u64,
}

/// The erasures in the local replicas.
#[derive(Debug)]
pub(crate) struct Erasures(pub(crate) Journal);

impl Erasures {
    /// Changes with each erasure in the shard, before the feed shows it. Reads only memory.
    pub(super) fn newest(&self, shard: ShardId) -> u64 {
        self.0.newest_erasure(shard)
    }

    /// Those of `streams` that are erased, at least up to [`Self::newest`].
    pub(super) async fn among(
        &self,
        shard: ShardId,
        streams: BTreeSet<StreamName>,
    ) -> Result<Vec<Erased>, JournalError> {
        if streams.is_empty() {
            return Ok(Vec::new());
        }
        self.0.wait_indexed(shard, self.newest(shard)).await?;
        let look_up = move |journal: &Journal| -> Result<Vec<Erased>, JournalError> {
            let mut erased = Vec::new();
            for stream in &streams {
                if let Some(erasure) = journal.erasure(shard, stream)? {
                    erased.push(Erased {
                        stream: stream.clone(),
                        position: erasure.tombstone.unwrap_or(u64::MAX),
                    });
                }
            }
            Ok(erased)
        };
        self.0.read_blocking(look_up).await
    }
}
