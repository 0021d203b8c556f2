//! The data format that a record needs. A replica raises its directory to it before it stores the record.

use super::record::{FLAG_EFFECTS, FLAG_LASTING_KEY, Record};

/// The hidden type that holds the shapes of a cluster's events.
pub const SHAPES_TYPE: &str = "_shapes";

/// The oldest data format whose releases handle this record correctly.
#[must_use]
pub fn required(record: &Record) -> u32 {
    if record.stream.aggregate_type() == SHAPES_TYPE {
        3
    } else if record.flags & (FLAG_EFFECTS | FLAG_LASTING_KEY) != 0 {
        2
    } else {
        1
    }
}
