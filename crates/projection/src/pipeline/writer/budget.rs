//! Divides the memory budget among bulk loads.
//!
//! Bulk loads that do not fit in memory together run one after another. If they ran concurrently, each would be
//! flushed many times. A flush also commits whenever another view needs to read a row, so it would be split into many
//! small transactions.

use super::bulk_load::{BulkLoad, Phase};

pub(super) fn used(loads: &[BulkLoad]) -> usize {
    loads.iter().map(BulkLoad::bytes).sum()
}

/// Starts flushing the largest bulk load when the memory budget is nearly used up. Starting before the limit lets the
/// other loads keep buffering while the largest one's rows are written to the staging table.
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

/// Returns the index of the bulk load to flush next. If a flush was started only to free memory, it pauses once the
/// rows are in the staging table. It resumes when memory use drops, or when a request needs those rows.
pub(super) fn next_flush(loads: &[BulkLoad], budget: usize) -> Option<usize> {
    let is_contended = used(loads) > budget / 4;
    loads.iter().position(|load| match load.phase {
        Phase::Applying if load.is_evicted && !load.is_cut_short => !is_contended,
        _ => load.is_flushing(),
    })
}
