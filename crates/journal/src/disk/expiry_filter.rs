//! The compaction filter that removes the index rows of expired idempotency keys.
//!
//! A compaction reads the clock once, which is cheaper than once per row. It does so after its input files are chosen,
//! so no row is compared with a time from before it was stored.

use std::ffi::CStr;
use std::sync::Arc;

use phalanx_actors::replay::ports::Clock;
use rocksdb::compaction_filter::{CompactionFilter, Decision};
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};

use crate::format::rows::{self, DedupRow};

const NAME: &CStr = c"phalanx.expiry.1";

pub(super) struct ExpiryFilterFactory(pub(super) Arc<dyn Clock>);

impl CompactionFilterFactory for ExpiryFilterFactory {
    type Filter = ExpiryFilter;

    fn create(&mut self, _context: CompactionFilterContext) -> ExpiryFilter {
        ExpiryFilter {
            now_us: self.0.now().as_microsecond(),
        }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// The filter for one compaction. It keeps damaged rows, so that a later read reports them.
pub(super) struct ExpiryFilter {
    now_us: i64,
}

impl CompactionFilter for ExpiryFilter {
    fn filter(&mut self, _level: u32, key: &[u8], value: &[u8]) -> Decision {
        if is_expired(key, value, self.now_us) {
            Decision::Remove
        } else {
            Decision::Keep
        }
    }

    fn name(&self) -> &CStr {
        NAME
    }
}

/// Whether an index row holds an expired idempotency key.
pub(super) fn is_expired(key: &[u8], value: &[u8], now_us: i64) -> bool {
    rows::is_dedup_key(key) && DedupRow::open(value).is_ok_and(|row| row.expires_us <= now_us)
}
