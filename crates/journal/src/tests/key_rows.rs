//! The index rows of idempotency keys in RocksDB's table files.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use jiff::Timestamp;
use phalanx_actors::format::record::hash_key;
use phalanx_actors::replay::ports::{Clock, Journal as _};

use super::kit::{self, Bench, stream};
use crate::disk::rocks::RocksDisk;
use crate::format::disk::{Batch, Disk as _, Durability, Scan, Table};
use crate::format::rows::{self, DedupRow};

const NOW_US: i64 = 1_000_000;

/// Always returns `NOW_US`, and counts the calls.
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

#[tokio::test]
async fn the_hashes_of_one_stream_are_listed_in_pages_even_if_expired() {
    for bench in Bench::all() {
        let journal = bench.open();
        let disk = &journal.0.shared.disk;
        let (mut batch, mut key) = (Batch::default(), Vec::new());
        for (shard, id, hash) in [
            (0, "a", 0),
            (0, "a", 7),
            (0, "a", u128::MAX),
            (0, "ab", 1),
            (1, "a", 2),
        ] {
            rows::dedup_key(&mut key, shard, &stream(id), hash);
            batch.put(Table::Index, &key, [&row(0)[..]]);
        }
        disk.write(&batch, Durability::Lazy).unwrap();
        // Flush, so that a memory-only read misses.
        disk.flush().unwrap();
        let a = stream("a");
        let page = |least: u128| journal.fetch_key_hashes(0, &a, least, 2);
        assert_eq!(page(0).await, Some(vec![0, 7]));
        assert_eq!(page(7).await, Some(vec![7, u128::MAX]));
        assert_eq!(page(8).await, Some(vec![u128::MAX]));
    }
}

fn delete_keys(disk: &RocksDisk, numbers: std::ops::Range<usize>) {
    let mut batch = Batch::default();
    for number in numbers {
        batch.delete(Table::Index, &key(number));
    }
    disk.write(&batch, Durability::Lazy).unwrap();
    disk.flush().unwrap();
}

/// Counts index rows; `None` if the scan hits a long run of deletions.
fn count_rows(disk: &RocksDisk) -> Option<usize> {
    let (from, to) = rows::shard_range(0);
    let scan = Scan {
        table: Table::Index,
        from: &from,
        to: &to,
        within_stream: false,
    };
    let mut count = 0;
    let scanned = disk.scan_dense(scan, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    });
    scanned.ok().map(|()| count)
}

#[test]
fn a_dense_scan_fails_at_a_long_run_of_deleted_rows() {
    let dir = tempfile::tempdir().unwrap();
    let disk = open(dir.path(), Arc::<CountingClock>::default());
    write_file(&disk, (0..2000).map(|number| (key(number), row(i64::MAX))));
    delete_keys(&disk, 0..1000);
    assert_eq!(count_rows(&disk), Some(1000));
    delete_keys(&disk, 1000..1999);
    assert_eq!(count_rows(&disk), None);
}

/// Makes one pass, and returns the number of removed keys.
fn sweep(disk: &RocksDisk, room_bytes: u64) -> u64 {
    let (mut from, mut keys) = (Vec::new(), 0);
    while let Some(swept) = disk.sweep_keys(&from, NOW_US, room_bytes).unwrap() {
        (from, keys) = (swept.next, keys + swept.keys);
    }
    keys
}

fn table_files(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = dir.join("db").read_dir().unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|it| it == "sst"))
        .collect()
}

/// Writes a file with 1,000 keys of one stream.
fn write_keys(disk: &RocksDisk, id: &str, expired: u128) {
    let of_hash = |hash: u128| {
        let mut key = Vec::new();
        rows::dedup_key(&mut key, 0, &stream(id), hash);
        (key, row(NOW_US + i64::from(hash >= expired)))
    };
    write_file(disk, (0..1000).map(of_hash));
}

#[test]
fn a_sweep_rewrites_only_files_with_many_expired_keys_once_and_if_there_is_room() {
    let dir = tempfile::tempdir().unwrap();
    let disk = open(dir.path(), Arc::<CountingClock>::default());
    write_keys(&disk, "b", 99);
    let untouched = table_files(dir.path());
    write_keys(&disk, "a", 100);
    write_keys(&disk, "c", 1000);
    assert_eq!((sweep(&disk, 1000), count_rows(&disk)), (0, Some(3000)));
    assert_eq!(sweep(&disk, u64::MAX), 1100);
    assert_eq!(count_rows(&disk), Some(1900));
    disk.wait_for_compactions();
    let swept = table_files(dir.path());
    assert!(swept.is_superset(&untouched));
    assert_eq!(sweep(&disk, u64::MAX), 0);
    assert!(table_files(dir.path()).is_subset(&swept));
}

#[test]
fn a_sweep_removes_deletions() {
    let dir = tempfile::tempdir().unwrap();
    let disk = open(dir.path(), Arc::<CountingClock>::default());
    write_file(&disk, (0..2000).map(|number| (key(number), row(i64::MAX))));
    delete_keys(&disk, 0..1999);
    sweep(&disk, u64::MAX);
    assert_eq!(count_rows(&disk), Some(1));
}
