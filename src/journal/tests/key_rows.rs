//! The index rows of idempotency keys in RocksDB's table files.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jiff::Timestamp;
use phalanx_actors::format::record::hash_key;
use phalanx_actors::replay::ports::Clock;

use super::kit::{self, stream};
use crate::disk::rocks::RocksDisk;
use crate::format::disk::{Batch, Disk as _, Durability, Table};
use crate::format::rows::{self, DedupRow};

const NOW_US: i64 = 1_000_000;

/// Stands at `NOW_US` and counts its readings.
#[derive(Debug, Default)]
struct CountingClock(AtomicUsize);

impl Clock for CountingClock {
    fn now(&self) -> Timestamp {
        self.0.fetch_add(1, Ordering::SeqCst);
        Timestamp::from_microsecond(NOW_US).unwrap()
    }

    fn monotonic_ns(&self) -> u64 {
        0
    }
}

fn open(dir: &Path, clock: Arc<dyn Clock>) -> RocksDisk {
    let mark = tempfile::tempfile().unwrap();
    RocksDisk::open(&kit::options(dir), dir.join("db"), mark, &clock).unwrap()
}

fn key(number: usize) -> Vec<u8> {
    let mut key = Vec::new();
    rows::dedup_key(&mut key, 0, &stream("a"), hash_key(&number.to_string()));
    key
}

fn row(expires_us: i64) -> Vec<u8> {
    let row = DedupRow {
        index: 1,
        slot: 0,
        nth: 0,
        expires_us,
    };
    let mut sealed = Vec::new();
    row.seal_into(&mut sealed).unwrap();
    sealed
}

fn write_file(disk: &RocksDisk, rows: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) {
    let mut batch = Batch::default();
    for (key, value) in rows {
        batch.put(Table::Index, &key, [&value[..]]);
    }
    disk.write(&batch, Durability::Lazy).unwrap();
    disk.flush().unwrap();
}

#[test]
fn a_compaction_removes_only_expired_keys_and_reads_the_clock_once() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::<CountingClock>::default();
    let disk = open(dir.path(), clock.clone());
    let mut damaged = row(NOW_US);
    damaged[9] ^= 1;
    let mut of_events = Vec::new();
    rows::stream_key(&mut of_events, 0, &stream("a"), 1);
    let kept = [
        (key(0), row(NOW_US + 1)),
        (key(1), row(i64::MAX)),
        (key(2), damaged),
        (of_events, row(NOW_US)),
    ];
    let expired = || (3..100).map(|number| (key(number), row(NOW_US)));
    // Four overlapping files start a compaction.
    for _ in 0..4 {
        write_file(&disk, expired().chain(kept.clone()));
    }
    disk.wait_for_compactions();
    for (key, _) in expired() {
        assert_eq!(disk.get(Table::Index, &key).unwrap(), None);
    }
    for (key, value) in kept {
        assert_eq!(disk.get(Table::Index, &key).unwrap().unwrap(), value);
    }
    assert_eq!(clock.0.load(Ordering::SeqCst), 1);
}
