//! Finds erased aggregates in the journal. A delivery worker cannot rely on the feed for that, because it may have
//! queued an aggregate's messages long before it reads the tombstone.

use std::collections::BTreeSet;

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_journal::Journal;
use tokio::sync::watch;

use super::model::{PARKED, Parked, key};
use super::store::{Changes, Content, StoreError, encode};

/// An erased aggregate.
#[derive(Debug)]
pub(super) struct Erased {
    pub(super) stream: StreamName,
    /// The tombstone's position, or `u64::MAX` if the log has none. The aggregate's messages before this
    /// position are dropped.
    pub(super) position: u64,
}

/// The erasures in the local replicas.
#[derive(Debug)]
pub struct Erasures(pub Journal);

impl Erasures {
    /// Watches the position of the shard's newest erasure. It is updated before the feed returns that erasure.
    pub(super) fn watch(&self, shard: ShardId) -> watch::Receiver<u64> {
        let watched = self.0.watch_erasures(shard);
        watched.unwrap_or_else(|| watch::channel(0).1)
    }

    /// The erased aggregates among `streams`, as of the applied records.
    pub(super) async fn among(
        &self,
        shard: ShardId,
        streams: BTreeSet<StreamName>,
    ) -> Result<Vec<Erased>, JournalError> {
        if streams.is_empty() {
            return Ok(Vec::new());
        }
        let newest = *self.watch(shard).borrow();
        self.0.wait_indexed(shard, newest).await?;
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

    /// Clears `reason`, which may quote event data, in erased aggregates' dead letters. This changes only
    /// `content` in memory, and keeps the store from writing those reasons again after a purge. The dead
    /// letters stay until their worker drops them.
    pub(super) async fn redact_reasons(
        &self,
        shard: ShardId,
        content: &mut Content,
    ) -> Result<(), StoreError> {
        for (name, mut letters) in content.all::<Vec<Parked>>(PARKED)? {
            let streams = letters.iter().filter_map(Parked::stream).collect();
            for Erased { stream, position } in self.among(shard, streams).await? {
                for letter in letters.iter_mut().filter(|it| it.position < position) {
                    if letter.stream().as_ref() == Some(&stream) {
                        letter.reason.clear();
                    }
                }
            }
            content.apply(Changes::from([(key(PARKED, &name), encode(&letters))]));
        }
        Ok(())
    }
}
