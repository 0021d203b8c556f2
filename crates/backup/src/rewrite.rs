//! Decides where a record belongs in another layout, and changes its position or stream. Its events, time and
//! idempotency key stay the same. Restores and standbys share these rules.

use phalanx_actors::format::codec::{self, CodecError, HEADER_LEN, ValueType};
use phalanx_actors::format::effects::{self, Update};
use phalanx_actors::format::record::{Record, RecordHead};
use phalanx_actors::format::retries::Retry;
use phalanx_actors::format::{calls, group};
use phalanx_actors::hidden::{BOOKKEEPING_TYPE, Copying};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::{ShardId, StreamName};

/// Where a record belongs in a new layout.
#[derive(Debug)]
pub(super) enum Placement {
    /// The record moves to this shard. Receipts and transaction headers need a new stream, since their stream names are
    /// unique only per shard.
    Shard(ShardId),
    /// The record describes the old cluster or shard itself, so it cannot be copied unchanged.
    Local,
    /// The header of a transaction whose participants the new layout does not keep in one shard.
    SplitHeader,
    /// A bookkeeping record with effect updates for several aggregates. For a purge record, the list is empty.
    Updates(Vec<Update>),
}

/// Decides where a record belongs in `layout`. Call [`follow_aggregate`] first.
pub(super) fn place(record: &Record, layout: &Layout) -> Result<Placement, CodecError> {
    let kind = record.stream.hidden_type();
    if kind.is_some_and(|it| it.copying != Copying::Moved) {
        return Ok(Placement::Local);
    }
    let participants = group::participants(record)?;
    let mut pairs = participants.iter().zip(participants.iter().skip(1));
    if pairs.any(|(a, b)| !layout.keeps_together(a, b)) {
        return Ok(Placement::SplitHeader);
    }
    let home = effects::home_stream(record)?;
    if home.aggregate_type() == BOOKKEEPING_TYPE {
        return Ok(Placement::Updates(effects::section(record)?.updates));
    }
    Ok(Placement::Shard(home.shard_in(layout)))
}

/// The shard of the aggregate that produced the updated effect. `None` for a pause, which concerns all effects.
pub(super) fn shard_of_update(update: &Update, layout: &Layout) -> Option<ShardId> {
    update.effect().map(|id| id.source.shard_in(layout))
}

/// Renames the internal streams that record calls and dead-letter retries, so that they stay in their aggregate's
/// shard under `layout`. Changed `cluster.boundaries` can merge or split the retry streams, so their records get new
/// sequence numbers from `next_sequence`.
pub(super) fn follow_aggregate(
    record: Record,
    layout: &Layout,
    next_sequence: impl FnOnce(&StreamName) -> u64,
) -> Result<Record, CodecError> {
    let Some(retry) = Retry::of(&record) else {
        return Ok(calls::relocated(&record, layout)?.unwrap_or(record));
    };
    let stream = retry.log_stream(layout);
    renamed(&record, stream.id(), next_sequence(&stream))
}

/// Returns a copy of the record that begins at `first_position`.
pub(super) fn moved(record: &Record, first_position: u64) -> Record {
    let mut bytes = record.bytes.to_vec();
    if let Some(slot) = bytes.get_mut(HEADER_LEN..HEADER_LEN + 8) {
        slot.copy_from_slice(&first_position.to_le_bytes());
    }
    codec::finish(&mut bytes);
    Record {
        first_position,
        bytes: bytes.into(),
        ..record.clone()
    }
}

/// Copies the record with a new stream id and first sequence number.
pub(super) fn renamed(
    record: &Record,
    id: &str,
    first_sequence: u64,
) -> Result<Record, CodecError> {
    let (version, payload) = codec::open(ValueType::Record, &record.bytes)?;
    let short = CodecError::Short { len: payload.len() };
    let (position, rest) = payload.split_first_chunk::<8>().ok_or(short)?;
    let (head, rest) = codec::take_borrowed::<RecordHead<'_>>(rest)?;
    let stream = format!("{}\0{id}", record.stream.aggregate_type());
    let head = RecordHead {
        stream: &stream,
        first_sequence,
        ..head
    };
    let mut bytes = codec::draft(ValueType::Record, version, payload.len(), |out| {
        out.extend_from_slice(position);
        codec::append(out, &head)?;
        out.extend_from_slice(rest);
        Ok(())
    })?;
    codec::finish(&mut bytes);
    Record::from_stored(bytes.into())
}
