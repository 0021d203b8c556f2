//! Reads the streams from which a purge takes single records: see [`phalanx_actors::format::erasure::claims`].
//!
//! A purge leaves the log's rows as they are, so a row may hold voids and survivors side by side. An index that is
//! rebuilt afterwards groups them differently. These reads therefore trust an index row only for its log entry, and take
//! whatever that entry has of the stream.

use std::ops::ControlFlow;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;

use super::log::read_rows;
use super::stream::{Located, stream_scan};
use crate::Journal;
use crate::format::disk::{Scan, Table};
use crate::format::rows;
use crate::format::run::MAX_RECORDS;
use crate::format::types::LogPayload;
use crate::write::shard::Shard;
use crate::write::shared::Shared;

const WHAT: &str = "the index of claims";

impl Journal {
    /// All records that a claim has left, oldest first.
    pub fn claim_history(
        &self,
        shard: ShardId,
        claim: &StreamName,
    ) -> Result<Vec<Record>, JournalError> {
        let shared = &self.0.shared;
        shared.read_sparse(shared.readable(shard)?, claim, 1, usize::MAX)
    }

    /// Whether a stream of this type has an index row in the shard.
    pub fn has_rows_of(&self, shard: ShardId, aggregate_type: &str) -> Result<bool, JournalError> {
        let shared = &self.0.shared;
        let shard = shared.readable(shard)?;
        let (from, to) = rows::id_prefix_range(shard.id, aggregate_type, "");
        let scan = Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: false,
        };
        let mut is_found = false;
        let scanned = shared.disk.scan(scan, &mut |_, _| {
            is_found = true;
            ControlFlow::Break(())
        });
        scanned.map_err(|error| shard.read_failed(WHAT, error))?;
        Ok(is_found)
    }
}

impl Shared {
    /// A claim's newest record, which has its whole state.
    pub(super) fn newest_of_claim(
        &self,
        shard: &Shard,
        claim: &StreamName,
    ) -> Result<Option<Record>, JournalError> {
        let (mut low, mut high) = (Vec::new(), Vec::new());
        rows::stream_key(&mut low, shard.id, claim, 0);
        rows::stream_key(&mut high, shard.id, claim, u64::MAX);
        loop {
            let last = self.disk.last(stream_scan(&low, &high));
            let Some((key, value)) = last.map_err(|error| shard.read_failed(WHAT, error))? else {
                return Ok(None);
            };
            let run = Located::parse(&key, &value).map_err(|error| shard.corrupt(WHAT, error))?;
            if let Some(newest) = self.survivors(shard, claim, &run)?.pop() {
                return Ok(Some(newest));
            }
            high = key;
        }
    }

    /// Up to `limit` of a sparse stream's records, from sequence number `from` on.
    pub(super) fn read_sparse(
        &self,
        shard: &Shard,
        stream: &StreamName,
        from: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let (mut low, mut high, mut runs) = (Vec::new(), Vec::new(), Vec::new());
        // Each of these records has one event, so no earlier run reaches `from`.
        let first = from.saturating_sub(MAX_RECORDS as u64);
        rows::stream_key(&mut low, shard.id, stream, first);
        rows::stream_key(&mut high, shard.id, stream, u64::MAX);
        let scanned = self.disk.scan(stream_scan(&low, &high), &mut |key, value| {
            runs.push(Located::parse(key, value));
            ControlFlow::Continue(())
        });
        scanned.map_err(|error| shard.read_failed(WHAT, error))?;
        let mut found = Vec::new();
        for run in runs {
            let run = run.map_err(|error| shard.corrupt(WHAT, error))?;
            if found.len() < limit && run.next_sequence() > from {
                let records = self.survivors(shard, stream, &run)?.into_iter();
                found.extend(records.filter(|it| it.first_sequence >= from));
            }
        }
        found.truncate(limit);
        Ok(found)
    }

    /// The records of a run that no purge record removes.
    fn survivors(
        &self,
        shard: &Shard,
        stream: &StreamName,
        run: &Located,
    ) -> Result<Vec<Record>, JournalError> {
        let mut entry = self.hiding(shard.id, || self.entry_records(shard, run.row.index))?;
        let sequences = run.sequence..run.next_sequence();
        entry.retain(|it| it.stream == *stream && sequences.contains(&it.first_sequence));
        Ok(entry)
    }

    /// The stored records of one log entry.
    pub(super) fn entry_records(
        &self,
        shard: &Shard,
        index: u64,
    ) -> Result<Vec<Record>, JournalError> {
        let read = read_rows(&*self.disk, shard.id, index..index + 1, 1);
        let entry = read.map_err(|error| error.report(shard))?.pop();
        Ok(match entry.map(|it| it.entry.payload) {
            Some(LogPayload::Records(records)) => records.to_vec(),
            _ => Vec::new(),
        })
    }
}
