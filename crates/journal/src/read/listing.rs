//! Lists a shard's streams by name prefix, from the index alone.

use std::ops::ControlFlow;

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;

use super::stream::Located;
use crate::Journal;
use crate::format::disk::{Disk, DiskError, Scan, Table};
use crate::format::rows;
use crate::write::shard::Shard;

const WHAT: &str = "the index";

impl Journal {
    /// Lists up to `limit` streams of one type, each with its last sequence number. Only ids that begin with
    /// `prefix` and sort after `after` are included, in byte order. Erased streams are omitted. Each stream
    /// costs two seeks.
    pub fn list_streams(
        &self,
        shard: ShardId,
        aggregate_type: &str,
        prefix: &str,
        after: Option<&StreamName>,
        limit: usize,
    ) -> Result<Vec<(StreamName, u64)>, JournalError> {
        let shared = &self.0.shared;
        let shard = shared.readable(shard)?;
        let (mut from, to) = rows::id_prefix_range(shard.id, aggregate_type, prefix);
        if let Some(after) = after {
            from = from.max(rows::after_stream(shard.id, after));
        }
        let mut found = Vec::new();
        while found.len() < limit && from < to {
            let next = first_stream(&*shared.disk, &from, &to);
            let Some(stream) = next.map_err(|error| shard.read_failed(WHAT, error))? else {
                break;
            };
            from = rows::after_stream(shard.id, &stream);
            if self.is_erased(shard.id, &stream)? {
                continue;
            }
            let last = self.last_indexed_sequence(shard, &stream)?;
            found.extend(last.map(|last| (stream, last)));
        }
        Ok(found)
    }

    /// `None` if the stream has no row, as when a purge has just removed a claim's last record.
    pub(super) fn last_indexed_sequence(
        &self,
        shard: &Shard,
        stream: &StreamName,
    ) -> Result<Option<u64>, JournalError> {
        let (mut from, mut to) = (Vec::new(), Vec::new());
        rows::stream_key(&mut from, shard.id, stream, 1);
        rows::stream_key(&mut to, shard.id, stream, u64::MAX);
        let last = self.0.shared.disk.last(Scan {
            table: Table::Index,
            from: &from,
            to: &to,
            within_stream: true,
        });
        let last = last.map_err(|error| shard.read_failed(WHAT, error))?;
        let run = last.map(|(key, value)| Located::parse(&key, &value));
        let run = run
            .transpose()
            .map_err(|error| shard.corrupt(WHAT, error))?;
        Ok(run.map(|run| run.next_sequence().saturating_sub(1)))
    }
}

/// The first stream that has an index row with a key in `from..to`.
pub(crate) fn first_stream(
    disk: &dyn Disk,
    from: &[u8],
    to: &[u8],
) -> Result<Option<StreamName>, DiskError> {
    let scan = Scan {
        table: Table::Index,
        from,
        to,
        within_stream: false,
    };
    let mut first = None;
    disk.scan(scan, &mut |key, _| {
        first = rows::parse_stream_name(key);
        match first {
            None => ControlFlow::Continue(()),
            Some(_) => ControlFlow::Break(()),
        }
    })?;
    Ok(first)
}
