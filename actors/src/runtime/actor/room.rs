//! Checks that a record may be stored now: there is disk space, and the disk keeps up with writes.

use crate::api::request::{Failure, FailureKind};
use crate::hidden::Space;
use crate::replay::ports::DiskSpace;
use crate::runtime::shard_term::ShardTerm;

/// A [`Space::Reserve`] record is refused when free space falls below a quarter of the disk reserve, or below
/// this many bytes, whichever is less.
const MAX_FLOOR_BYTES: u64 = 64 << 20;

fn check_space(term: &ShardTerm, space: Space) -> Result<(), Failure> {
    let journal = &term.services().journal;
    let is_spent = |it: DiskSpace| it.free_bytes < MAX_FLOOR_BYTES.min(it.reserve_bytes / 4);
    let reason = match space {
        Space::Ordinary if journal.is_full() => {
            "the disk has less free space than the reserve; nothing was stored"
        }
        Space::Ordinary if journal.is_short(term.shard()) => {
            "the disks of most nodes that replicate this shard have less free space than the reserve; \
             nothing was stored"
        }
        Space::Reserve if journal.is_full() && journal.disk_space().is_none_or(is_spent) => {
            "most of the disk's reserve is used up; nothing was stored"
        }
        _ => return Ok(()),
    };
    Err(Failure::new(FailureKind::StorageFull, reason))
}

/// Checks that a record may be stored now.
pub(crate) fn check_room(term: &ShardTerm, space: Space) -> Result<(), Failure> {
    check_space(term, space)?;
    if term.services().journal.is_behind(term.shard()) {
        let reason = "the disk cannot keep up with writes; nothing was stored";
        return Err(Failure::new(FailureKind::Overloaded, reason));
    }
    Ok(())
}
