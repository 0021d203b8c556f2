//! Implements the actors' `ports::Journal` trait.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use jiff::Timestamp;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::builds::Builds;
use phalanx_actors::replay::cache::FoldCache;
use phalanx_actors::replay::ports::{self, BoxFuture, DiskSpace, JournalError};

use crate::Journal;
use crate::write::queue::{IndexWork, ReplicaEpoch};

/// Unsynced or unapplied log bytes that a shard may hold beyond its cache limit.
const MAX_BACKLOG_BYTES: usize = 32 << 20;

impl Journal {
    fn queue_snapshot(&self, shard: ShardId, work: impl FnOnce(ReplicaEpoch) -> IndexWork) {
        let shared = &self.0.shared;
        let Some(state) = shared.shard(shard) else {
            return;
        };
        if self.is_full() {
            // Drop the snapshot write, to keep the remaining disk space for the log.
            return;
        }
        shared.queue.push_index(work(state.epoch()));
        shared.drain_inline();
    }
}

impl ports::Journal for Journal {
    fn read_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<Option<Vec<u8>>, JournalError> {
        self.0.shared.read_snapshot(shard, stream)
    }

    fn read_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.0
            .shared
            .read_stream(shard, stream, from_sequence, limit)
    }

    fn find_key(
        &self,
        shard: ShardId,
        stream: &StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> Result<Option<Record>, JournalError> {
        self.0.shared.find_key(shard, stream, key_hash, now)
    }

    fn current_timer(
        &self,
        shard: ShardId,
        stream: &StreamName,
        name: &str,
    ) -> Result<Option<(u64, u32)>, JournalError> {
        let id = self.timer_id(shard, stream, name)?;
        Ok(id.map(|id| (id.sequence, id.number)))
    }

    fn fetch_snapshot<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>, JournalError>> {
        let stream = stream.clone();
        Box::pin(self.read(move |journal| journal.read_snapshot(shard, &stream)))
    }

    fn fetch_stream<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        let stream = stream.clone();
        Box::pin(
            self.read(move |journal| journal.read_stream(shard, &stream, from_sequence, limit)),
        )
    }

    fn fetch_key<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<Option<Record>, JournalError>> {
        let stream = stream.clone();
        Box::pin(self.read(move |journal| journal.find_key(shard, &stream, key_hash, now)))
    }

    fn fetch_key_hashes<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        least: u128,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<u128>>> {
        let stream = stream.clone();
        Box::pin(
            self.read(move |journal| journal.0.shared.key_hashes(shard, &stream, least, limit)),
        )
    }

    fn fetch_timer<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<(u64, u32)>, JournalError>> {
        let (stream, name) = (stream.clone(), name.to_owned());
        Box::pin(self.read(move |journal| journal.current_timer(shard, &stream, &name)))
    }

    fn has_stored_requests<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
    ) -> BoxFuture<'a, Result<bool, JournalError>> {
        let stream = stream.clone();
        Box::pin(self.read_blocking(move |journal| {
            Ok(journal.has_schedule(shard, &stream)? || journal.has_receipt(shard, &stream)?)
        }))
    }

    fn last_phase_change(&self, shard: ShardId) -> Option<Record> {
        self.0.shared.shard(shard)?.phase_change.lock().clone()
    }

    fn accepted_format(&self) -> u32 {
        self.0.format.accepted()
    }

    fn is_listed_for_purge(&self, shard: ShardId, stream: &StreamName, tombstone: u64) -> bool {
        let shard = self.0.shared.shard(shard);
        shard.is_some_and(|shard| shard.erasures.is_listed(stream, tombstone))
    }

    fn claim_floor(&self, shard: ShardId) -> u64 {
        let shard = self.0.shared.shard(shard);
        shard.map_or(0, |shard| shard.erasures.claim_floor())
    }

    fn folds(&self) -> &Arc<FoldCache> {
        &self.0.shared.folds
    }

    fn builds(&self) -> &Builds {
        &self.0.shared.builds
    }

    fn save_snapshot(&self, shard: ShardId, stream: &StreamName, snapshot: Vec<u8>) {
        self.queue_snapshot(shard, |epoch| {
            IndexWork::Snapshot(epoch, stream.clone(), snapshot)
        });
    }

    fn read_past_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
        until: u64,
    ) -> Result<Option<(u64, Vec<u8>)>, JournalError> {
        self.0.shared.read_past_snapshot(shard, stream, until)
    }

    fn fetch_past_snapshot<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        until: u64,
    ) -> BoxFuture<'a, Result<Option<(u64, Vec<u8>)>, JournalError>> {
        let stream = stream.clone();
        Box::pin(self.read(move |journal| journal.read_past_snapshot(shard, &stream, until)))
    }

    fn save_past_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
        sequence: u64,
        snapshot: Vec<u8>,
    ) {
        self.queue_snapshot(shard, |epoch| {
            IndexWork::PastSnapshot(epoch, stream.clone(), sequence, Some(snapshot))
        });
    }

    fn remove_past_snapshot(&self, shard: ShardId, stream: &StreamName, sequence: u64) {
        self.queue_snapshot(shard, |epoch| {
            IndexWork::PastSnapshot(epoch, stream.clone(), sequence, None)
        });
    }

    fn peek_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.0
            .shared
            .peek_stream(shard, stream, from_sequence, limit)
    }

    fn indexed_position(&self, shard: ShardId) -> u64 {
        self.0.shared.indexed(shard).unwrap_or(0)
    }

    fn is_full(&self) -> bool {
        Self::is_full(self)
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        let shared = &self.0.shared;
        let reserve_bytes = shared.reserve_bytes;
        // Return `None` if no reserve is configured, since the whole disk may then be used.
        let free_bytes = (reserve_bytes > 0).then(|| shared.disk.free_bytes().ok())??;
        Some(DiskSpace {
            free_bytes,
            reserve_bytes,
        })
    }

    fn is_behind(&self, shard: ShardId) -> bool {
        let shared = &self.0.shared;
        shared.readable(shard).is_ok_and(|shard| {
            let kept = shard.log.lock().cached_bytes();
            kept > shared.log_cache_bytes.saturating_add(MAX_BACKLOG_BYTES)
        })
    }

    fn is_short(&self, shard: ShardId) -> bool {
        let state = self.0.shared.shard(shard);
        state.is_some_and(|state| state.is_short.load(Ordering::Relaxed))
    }

    fn wait_indexed(
        &self,
        shard: ShardId,
        position: u64,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move {
            let shared = &self.0.shared;
            let state = shared.readable(shard)?;
            let epoch = state.epoch();
            let mut indexed = state.indexed.subscribe();
            if *indexed.borrow_and_update() < position {
                let _waiter = shared.queue.expedite_index();
                let there =
                    |indexed: &u64| *indexed >= position || state.check_epoch(epoch).is_err();
                // The sender lives as long as `self`: waiting cannot fail.
                let _ended = indexed.wait_for(there).await;
            }
            state.check_epoch(epoch)
        })
    }
}
