//! Lists the hashes of a stream's idempotency keys. The stream's actor uses them to skip lookups of unused keys.

use std::ops::ControlFlow;

use phalanx_actors::names::{ShardId, StreamName};

use crate::format::disk::{Scan, Table};
use crate::format::rows;
use crate::write::shared::Shared;

impl Shared {
    /// See [`phalanx_actors::replay::ports::Journal::fetch_key_hashes`]. Returns `None` on an error. The
    /// caller then falls back to individual lookups, which report the error.
    pub(super) fn key_hashes(
        &self,
        shard: ShardId,
        stream: &StreamName,
        least: u128,
        limit: usize,
    ) -> Option<Vec<u128>> {
        self.readable(shard).ok()?;
        let (mut from, mut to) = (Vec::new(), Vec::new());
        rows::dedup_key(&mut from, shard, stream, least);
        rows::dedup_key(&mut to, shard, stream, u128::MAX);
        // The end of a scan is exclusive.
        to.push(0);
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: true,
        };
        let mut hashes = Vec::new();
        let scanned = self.disk.scan_dense(scan, &mut |key, _| {
            hashes.extend(key.last_chunk().copied().map(u128::from_be_bytes));
            match hashes.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        scanned.ok().map(|()| hashes)
    }
}
