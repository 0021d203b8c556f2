//! The data format that a record needs. A replica upgrades its directory's format before storing the record.

use super::effects::{self, Action, Section, StoredEffect, cron, transactions};
use super::record::{FLAG_EFFECTS, FLAG_LASTING_KEY, Record, RecordView};
use super::schedule_id::{SCHEDULE_TYPE, SCHEDULE_WITH_AUTHORITY};
use super::{calls, erasure, group, modules, phase, retries, schedule_id, unique};
use crate::api::names::PARTITION_END;

/// The hidden type that holds the shapes of a cluster's events.
pub const SHAPES_TYPE: &str = "_shapes";

/// The format of the last release. Every member reads it, so a new directory starts there.
pub const BASE: u32 = 6;
/// The newest format that this release reads and writes.
pub const NEWEST: u32 = 6;

/// The aggregate type and name of a sample domain's command whose event release 0.2.0 cannot read. Its records
/// therefore require data format 3. Users could delay such a change in their own domain until all nodes are
/// upgraded, but sample domains ship with the node.
pub(crate) const NEW_SAMPLE_COMMAND: (&str, &str) = ("standing_order", "FailPayment");

/// The lowest data format that a release must support to handle this record correctly.
#[must_use]
pub fn required(record: &Record) -> u32 {
    let kind = record.stream.aggregate_type();
    let is_command = |(of, name): (&str, &str)| {
        kind == of && RecordView::open(&record.bytes).is_ok_and(|it| it.head.command == name)
    };
    let has_step_id = record.flags & FLAG_LASTING_KEY != 0
        && RecordView::open(&record.bytes).is_ok_and(|it| matches!(it.step_id(), Ok(Some(_))));
    let section = effects::section(record).unwrap_or_default();
    if matches!(phase::phase_of(record), Ok(Some(phase)) if phase.is_drill())
        || modules::needs_format_6(record)
    {
        6
    } else if is_command((SCHEDULE_TYPE, SCHEDULE_WITH_AUTHORITY))
        || [unique::UNIQUE_TYPE, unique::PASSES_TYPE, phase::PHASE_TYPE].contains(&kind)
        || modules::needs_format_5(record)
        || cron::has_continuing(&section.effects)
        || transactions::has_transaction(&section.effects)
    {
        5
    } else if kind == retries::RETRIES_TYPE
        || modules::needs_format_4(record)
        || cron::has_cron(&section.effects)
    {
        4
    } else if kind == SHAPES_TYPE
        || kind == modules::MODULES_TYPE
        || is_command(NEW_SAMPLE_COMMAND)
        || has_step_id
        || erasure::is_in(record)
        || kind == erasure::PURGE_REQUEST_TYPE
        || record.stream.partition().is_some()
        || schedule_id::group(&record.stream).is_some()
        || group::members(record) > 0
        || calls::is_in(record)
        || names_partition(&section)
    {
        3
    } else if record.flags & (FLAG_EFFECTS | FLAG_LASTING_KEY) != 0 {
        2
    } else {
        1
    }
}

fn names_partition(section: &Section) -> bool {
    let (cause, receipt) = (section.cause.as_ref(), section.receipt.as_ref());
    targets_partition(&section.effects)
        || cause.is_some_and(|cause| cause.event_id.as_bytes().contains(&PARTITION_END))
        || receipt.is_some_and(|receipt| receipt.target.partition().is_some())
}

/// Whether any of the effects targets an aggregate whose id has a partition.
pub(crate) fn targets_partition(effects: &[StoredEffect]) -> bool {
    effects.iter().any(|effect| match &effect.action {
        Action::Deliver(delivery) => delivery.target.partition().is_some(),
        Action::Cancel(_) => false,
    })
}
