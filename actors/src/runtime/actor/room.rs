//! Checks that a record may be stored now: there is disk space, the disk keeps up with writes, and every
//! member of the cluster can read the record's format.

use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::format::calls::has_call;
use crate::format::effects::StoredEffect;
use crate::format::effects::cron::has_cron;
use crate::format::effects::transactions::has_transaction;
use crate::format::schedule_id::SCHEDULE_TYPE;
use crate::format::version::targets_partition;
use crate::replay::ports::DiskSpace;
use crate::runtime::shard_term::ShardTerm;

/// The hidden aggregate type for cluster membership. It is the only hidden type that exists in data format 1.
pub(crate) const MEMBERS_TYPE: &str = "_members";

/// A [`Space::Reserve`] record is refused when free space falls below a quarter of the disk reserve, or below
/// this many bytes, whichever is less.
const MAX_FLOOR_BYTES: u64 = 64 << 20;

/// The disk space that a record may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Space {
    /// The record is refused if free space is below the disk reserve (`journal.reserve_free_bytes`).
    Ordinary,
    /// The record may use most of the disk reserve. This is for records that complete pending work or remove data.
    Reserve,
    /// The record may use all free space. This is for the few operator commands that add capacity or pause effects.
    All,
}

impl Space {
    /// Determines how much of the disk the events of this command may use.
    pub(crate) fn of(stream: &StreamName, command: &str) -> Self {
        match (stream.aggregate_type(), command) {
            (MEMBERS_TYPE, _) => Self::All,
            ("_audit" | "_outbox", _) | (SCHEDULE_TYPE, "Cancel") => Self::Reserve,
            _ => Self::Ordinary,
        }
    }
}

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

/// Checks that a record may be stored now. `needs_format_2` is true for records with effects or a non-expiring
/// idempotency key.
pub(crate) fn check_room(
    term: &ShardTerm,
    stream: &StreamName,
    space: Space,
    needs_format_2: bool,
) -> Result<(), Failure> {
    check_space(term, space)?;
    let (journal, kind) = (&term.services().journal, stream.aggregate_type());
    if journal.is_behind(term.shard()) {
        let reason = "the disk cannot keep up with writes; nothing was stored";
        return Err(Failure::new(FailureKind::Overloaded, reason));
    }
    if needs_format_2 || (kind.starts_with('_') && kind != MEMBERS_TYPE) {
        term.services().require_format(2, "this request")?;
    }
    Ok(())
}

/// Refuses effects that a member running an older release could mishandle. Such a member might mistake a call or a
/// transaction for a command, fire a cron timer only once, or fail to read the target's id.
pub(super) fn check_effect_gate(term: &ShardTerm, effects: &[StoredEffect]) -> Result<(), Failure> {
    let services = term.services();
    if has_transaction(effects) {
        services.require_format(5, "an effect with a transaction")
    } else if has_cron(effects) {
        services.require_format(4, "a cron timer")
    } else if has_call(effects) {
        services.require_format(3, "a call")
    } else if targets_partition(effects) {
        services.require_format(3, "an effect whose target id contains `!`")
    } else {
        Ok(())
    }
}

pub(crate) fn check_partition_gate(term: &ShardTerm, stream: &StreamName) -> Result<(), Failure> {
    match stream.partition() {
        Some(_) => term
            .services()
            .require_format(3, "an aggregate id that contains `!`"),
        None => Ok(()),
    }
}
