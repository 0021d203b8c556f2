//! The data formats that this release writes, and which of them a record needs.

use super::effects::rejections;
use super::record::Record;
use super::{erasure, modules};

/// The format of the last release. Every member reads it, so a new directory starts there.
pub const BASE: u32 = 6;
/// The newest format that this release reads and writes.
pub const NEWEST: u32 = 7;
/// From this format on, a view stores a large state as a snapshot and the records since.
pub(crate) const STATE_TAILS: u32 = 7;

/// The format to which a replica raises its directory before it stores this record.
///
/// A record that the last release would misread must get [`NEWEST`] here, and may be proposed only if the journal's
/// `accepted_format` has reached that.
#[must_use]
pub fn required(record: &Record) -> u32 {
    let is_new = modules::needs_format_7(record) || rejections::needs_format(record);
    match is_new || record.has_pairs() || erasure::needs_format(record) {
        true => NEWEST,
        false => BASE,
    }
}
