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
        check_format_gate(term)?;
    }
    Ok(())
}

pub(crate) fn check_format_gate(term: &ShardTerm) -> Result<(), Failure> {
    if term.services().journal.accepts_format_2() {
        return Ok(());
    }
    Err(Failure::format_gate())
}

/// Refuses effects while a member may run a release that would take a call for a command, fire a cron timer
/// only once, or could not read the target's id.
pub(super) fn check_effect_gate(term: &ShardTerm, effects: &[StoredEffect]) -> Result<(), Failure> {
    if has_cron(effects) && !term.services().journal.accepts_format_4() {
        Err(gate_closed("a cron timer", 4))
    } else if has_call(effects) {
        check_format_3_gate(term, "a call")
    } else if targets_partition(effects) {
        check_format_3_gate(term, "an effect for an id with `!`")
    } else {
        Ok(())
    }
}

pub(crate) fn check_partition_gate(term: &ShardTerm, stream: &StreamName) -> Result<(), Failure> {
    match stream.partition() {
        Some(_) => check_format_3_gate(term, "an id with `!`"),
        None => Ok(()),
    }
}

pub(crate) fn check_format_3_gate(term: &ShardTerm, what: &str) -> Result<(), Failure> {
    if term.services().journal.accepts_format_3() {
        return Ok(());
    }
    Err(gate_closed(what, 3))
}

fn gate_closed(what: &str, format: u32) -> Failure {
    let detail = format!(
        "{what} needs data format {format}, which is written only after every member of the cluster reads it; \
         start or upgrade the others. Nothing was stored"
    );
    Failure::new(FailureKind::NotReady, detail)
}
