//! Divides the memory budget among bulk loads.
//!
//! Bulk loads that do not fit in memory together take turns. If they ran concurrently, each would be flushed many
//! times, in transactions cut short by the others' reads.

use super::bulk_load::{BulkLoad, Phase};

pub(super) fn used(loads: &[BulkLoad]) -> usize {
    loads.iter().map(BulkLoad::bytes).sum()
}

/// Starts flushing the largest bulk load when memory is nearly full. The headroom lets the others continue until it
/// is staged.
pub(super) fn evict(loads: &mut [BulkLoad], budget: usize) {
    let is_staging = loads.iter().any(|it| matches!(it.phase, Phase::Staging(_)));
    let limit = if is_staging {
        budget
    } else {
        budget - budget / 8
    };
    if used(loads) > limit {
        let buffering = loads.iter_mut().filter(|it| !it.is_flushing());
        if let Some(largest) = buffering.max_by_key(|it| it.bytes()) {
            largest.is_evicted = true;
            largest.begin_flush();
        }
    }
}

/// Returns the index of the bulk load to flush next. A load that is flushed only to free memory pauses once its rows
/// are in the staging table. It continues when memory use drops, or when a request needs those rows.
pub(super) fn next_flush(loads: &[BulkLoad], budget: usize) -> Option<usize> {
    let is_contended = used(loads) > budget / 4;
    loads.iter().position(|load| match load.phase {
        Phase::Applying if load.is_evicted && !load.is_cut_short => !is_contended,
        _ => load.is_flushing(),
    })
}
