//! Checks that a record may be stored now: there is disk space, the disk keeps up, and every member
//! can read it.

use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::format::calls::has_call;
use crate::format::effects::StoredEffect;
use crate::format::effects::cron::has_cron;
use crate::format::version::targets_partition;
use crate::runtime::shard_term::ShardTerm;

/// The one hidden type that format 1 has.
const MEMBERS_TYPE: &str = "_members";

/// `needs_format_2` says that the record has effects or a lasting key.
pub(crate) fn check_room(
    term: &ShardTerm,
    stream: &StreamName,
    needs_format_2: bool,
) -> Result<(), Failure> {
    let journal = &term.services().journal;
    if journal.is_full() {
        let reason = "the disk has less free space than the reserve; nothing was stored";
        return Err(Failure::new(FailureKind::StorageFull, reason));
    }
    let kind = stream.aggregate_type();
    // The members can always be changed, to bring space.
    let is_members = kind == MEMBERS_TYPE;
    if !is_members && journal.is_short(term.shard()) {
        let reason = "the disks of most nodes that keep this shard have less free space than the reserve; \
                      nothing was stored";
        return Err(Failure::new(FailureKind::StorageFull, reason));
    }
    if journal.is_behind(term.shard()) {
        let reason = "the disk does not keep up with what is stored; nothing was stored";
        return Err(Failure::new(FailureKind::Overloaded, reason));
    }
    if needs_format_2 || (kind.starts_with('_') && !is_members) {
        term.services().require_format(2, "this")?;
    }
    Ok(())
}

/// Refuses effects while a member may run a release that would take a call for a command, fire a cron timer
/// only once, or could not read the target's id.
pub(super) fn check_effect_gate(term: &ShardTerm, effects: &[StoredEffect]) -> Result<(), Failure> {
    let services = term.services();
    if has_cron(effects) {
        services.require_format(4, "a cron timer")
    } else if has_call(effects) {
        services.require_format(3, "a call")
    } else if targets_partition(effects) {
        services.require_format(3, "an effect for an id with `!`")
    } else {
        Ok(())
    }
}

pub(crate) fn check_partition_gate(term: &ShardTerm, stream: &StreamName) -> Result<(), Failure> {
    match stream.partition() {
        Some(_) => term.services().require_format(3, "an id with `!`"),
        None => Ok(()),
    }
}
