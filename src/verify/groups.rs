//! Checks that every transaction is complete: its header and all its records are in one log entry.

use phalanx_actors::format::group;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use phalanx_journal::{Journal, LogPayload};

/// Log bytes per read.
const READ_BYTES: usize = 4 << 20;

/// Reads a shard's whole log. An incomplete transaction counts as corruption.
pub(super) fn check(journal: &Journal, shard: ShardId) -> Result<(), JournalError> {
    let Some(bounds) = journal.log_bounds(shard)? else {
        return Ok(());
    };
    let mut next = bounds.first_index;
    loop {
        let entries = journal.read_log(shard, next..bounds.last_index + 1, READ_BYTES)?;
        let Some(last) = entries.last() else {
            return Ok(());
        };
        next = last.index + 1;
        for entry in &entries {
            if let LogPayload::Records(records) = &entry.payload
                && let Some(position) = first_incomplete(records)
            {
                return Err(JournalError::Corrupt {
                    shard,
                    what: format!("log entry {}", entry.index),
                    reason: format!("the transaction at position {position} is incomplete"),
                });
            }
        }
    }
}

/// The position of an entry's first incomplete transaction.
fn first_incomplete(records: &[Record]) -> Option<u64> {
    let mut rest = records;
    while let Some((first, after)) = rest.split_first() {
        let is_member = |it: &Record| it.time_us == first.time_us && group::members(it) == 0;
        match after.split_at_checked(group::members(first) as usize) {
            Some((members, after)) if members.iter().all(is_member) => rest = after,
            _ => return Some(first.first_position),
        }
    }
    None
}
