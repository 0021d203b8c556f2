//! What RocksDB needs of the disk: readahead for scans, merges that fit into the reserve, and the space of
//! discarded replicas.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::replay::ports::{Clock, SystemClock};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rocksdb::{DB, DBCompactionStyle, Options};
use rustix::fs::{Advice, fadvise};

use super::kit::{self, Bench, SHARDS, commit, read_all, wait};
use crate::disk::rocks::RocksDisk;
use crate::format::disk::{Batch, Disk as _, Durability, ReclaimStep, Table};
use crate::{Journal, JournalOptions, LogEntry, RetainedState};

/// Entries of each shard: about 3 MiB, so that nine blob files hold rows of all shards.
const ENTRIES: u64 = 3000;

pub(super) fn entries(indexes: Range<u64>) -> Vec<LogEntry> {
    let entry = |index| kit::entry(index, vec![kit::large("a", index + 1, index + 1, 900)]);
    indexes.map(entry).collect()
}

/// A journal whose shards are mixed in its files.
pub(super) fn filled(bench: &Bench) -> Journal {
    let journal = bench.open();
    for from in (0..ENTRIES).step_by(100) {
        for shard in 0..SHARDS {
            commit(&journal, shard, entries(from..from + 100));
        }
    }
    bench.reopen(journal)
}

pub(super) fn blob_files(bench: &Bench) -> Vec<PathBuf> {
    let files = fs::read_dir(bench.path().join("db")).unwrap();
    let files = files.map(|file| file.unwrap().path());
    let is_blob = |path: &PathBuf| path.extension().is_some_and(|end| end == "blob");
    let mut blobs: Vec<PathBuf> = files.filter(is_blob).collect();
    blobs.sort();
    blobs
}

fn blob_bytes(bench: &Bench) -> u64 {
    let size = |path: &PathBuf| fs::metadata(path).map_or(0, |file| file.len());
    blob_files(bench).iter().map(size).sum()
}

pub(super) fn log_bytes(bench: &Bench) -> usize {
    let files = harness::tables::log_files(&bench.path());
    files.iter().map(|(_, bytes)| bytes.len()).sum()
}

pub(super) fn discard(journal: &Journal, shard: u32) {
    journal.release(shard);
    assert!(journal.fault(shard).is_none());
    let kept = RetainedState {
        vote: Bytes::from("vote"),
        note: Bytes::from("note"),
    };
    wait(|done| journal.discard(shard, kept, done)).unwrap();
}

/// Reclaims until idle. Returns the peak blob bytes between steps, and the number of failed steps.
fn reclaim(bench: &Bench, journal: &Journal) -> (u64, usize) {
    let (mut peak, mut failures) = (0, 0);
    for _ in 0..100 {
        match journal.reclaim() {
            Ok(ReclaimStep::Idle) => return (peak, failures),
            Ok(step) => assert_eq!(step, ReclaimStep::Progress),
            Err(_) => failures += 1,
        }
        peak = peak.max(blob_bytes(bench));
    }
    panic!("reclaiming does not end");
}

fn assert_shrinks(bench: &Bench, at_most: u64) {
    let has_shrunk = || (blob_bytes(bench) <= at_most).then_some(());
    let shrunk = harness::wait::poll(Duration::from_secs(20), has_shrunk);
    assert!(shrunk.is_some(), "{} > {at_most}", blob_bytes(bench));
}

fn assert_whole(journal: &Journal, shard: u32) {
    assert!(read_all(journal, shard) == entries(0..ENTRIES), "{shard}");
}

#[test]
fn the_space_of_a_discarded_replica_comes_back_file_by_file_also_after_a_crash() {
    let bench = Bench::blobs();
    let journal = filled(&bench);
    let before = blob_bytes(&bench);
    discard(&journal, 1);
    bench.crash(journal);
    let journal = bench.open();
    let (peak, failures) = reclaim(&bench, &journal);
    assert_eq!(failures, 0);
    assert!(peak <= before + (2 << 20), "{peak} from {before}");
    assert_shrinks(&bench, before * 68 / 100);

    let journal = bench.reopen(journal);
    assert_eq!(journal.reclaim().unwrap(), ReclaimStep::Idle);
    assert_whole(&journal, 0);
    assert!(read_all(&journal, 1).is_empty());
    assert_whole(&journal, 2);
}

#[test]
fn the_blobs_of_an_earlier_release_go_although_their_keys_lie_in_tables_of_one_shard() {
    let bench = Bench::blobs();
    let journal = bench.upgrade(filled(&bench));
    for shard in 0..SHARDS {
        commit(&journal, shard, entries(ENTRIES..ENTRIES + 1));
    }
    let journal = bench.reopen(journal);
    discard(&journal, 1);
    assert_eq!(reclaim(&bench, &journal).1, 0);
    assert!(!journal.has_purged(1, 1));
    super::purge::finish(&journal);
    // The last file may have had no row of that shard.
    assert_shrinks(&bench, 1 << 20);
    assert!(read_all(&journal, 2) == entries(0..ENTRIES + 1));
}

#[test]
fn a_replica_that_is_built_again_takes_its_space_once() {
    let bench = Bench::blobs();
    let journal = filled(&bench);
    let before = blob_bytes(&bench);
    discard(&journal, 1);
    commit(&journal, 1, entries(0..ENTRIES));
    assert_eq!(reclaim(&bench, &journal).1, 0);
    let journal = bench.reopen(journal);
    assert_shrinks(&bench, before * 102 / 100);
    (0..SHARDS).for_each(|shard| assert_whole(&journal, shard));
}

#[test]
fn a_damaged_value_of_another_shard_keeps_one_file_and_stops_nothing() {
    let bench = Bench::blobs();
    let journal = filled(&bench);
    let before = blob_bytes(&bench);
    // Corrupt the oldest file's first value, which belongs to shard 0.
    let damaged = blob_files(&bench).remove(0);
    let file = File::options().write(true).open(&damaged).unwrap();
    file.write_all_at(b"?", 600).unwrap();
    discard(&journal, 1);
    assert_eq!(reclaim(&bench, &journal).1, 1);
    assert!(damaged.exists());
    assert_shrinks(&bench, before * 3 / 4);
    assert_whole(&journal, 2);
    for shard in [0, 2] {
        commit(&journal, shard, entries(ENTRIES..ENTRIES + 1));
    }
}

#[test]
fn reclaiming_waits_for_room_and_for_refused_shards() {
    let bench = Bench::blobs();
    let journal = filled(&bench);
    discard(&journal, 1);
    journal.shutdown();
    drop(journal);
    let full = JournalOptions {
        reserve_free_bytes: u64::MAX / 2,
        ..kit::options(&bench.path())
    };
    let journal = bench.try_open(&full).unwrap();
    let before = blob_files(&bench);
    let mut steps = (0..10).map(|_| journal.reclaim().unwrap());
    let last = steps.find(|step| *step != ReclaimStep::Progress);
    assert!(matches!(last, Some(ReclaimStep::NoRoom { .. })), "{last:?}");
    assert_eq!(blob_files(&bench), before);

    let journal = bench.reopen(journal);
    journal.refuse(0, "damaged");
    assert_eq!(journal.reclaim().unwrap(), ReclaimStep::Blocked);
    assert_eq!(blob_files(&bench), before);
}

/// Bytes read from a device for this thread.
fn device_bytes() -> u64 {
    let io = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    let bytes = io
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: "));
    bytes.map_or(0, |bytes| bytes.parse().unwrap())
}

#[test]
fn a_cold_scan_of_the_log_reads_ahead() {
    let bench = Bench::blobs();
    let journal = filled(&bench);
    // Opens the file, which reads its header and footer.
    journal.read_log(0, 0..1, usize::MAX).unwrap();
    let file = File::open(&blob_files(&bench)[0]).unwrap();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    let before = device_bytes();
    // These lie within the first 64 KiB of the file.
    assert_eq!(journal.read_log(0, 0..50, usize::MAX).unwrap().len(), 50);
    match device_bytes() - before {
        0 => harness::skipped("readahead", "the file system reports no device reads"),
        fetched => assert!(fetched > 96 << 10, "only {fetched} bytes were fetched"),
    }
}

/// The index row with this number: incompressible, and in random order.
fn index_row(number: u64) -> (Vec<u8>, Vec<u8>) {
    let mut random = StdRng::seed_from_u64(number);
    let key = format!("\0\0\0\0account\0{:016x}\0\x01", random.random::<u64>());
    let mut value = vec![0; 4000];
    random.fill(&mut value[..]);
    (key.into_bytes(), value)
}

/// Writes an index as release 0.1.0 left it: sorted runs in the last levels, each smaller than the one below
/// and overlapping all of it.
fn write_universal_index(dir: &Path, runs: &[Range<u64>]) {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_disable_auto_compactions(true);
    options.set_level_compaction_dynamic_level_bytes(false);
    let open = |options: &Options| {
        DB::open_cf_with_opts(options, dir, [("index", options.clone())]).unwrap()
    };
    let db = open(&options);
    let index = db.cf_handle("index").unwrap();
    for (run, level) in runs.iter().zip([6, 5, 4]) {
        let path = dir.join("run");
        let mut file = rocksdb::SstFileWriter::create(&options);
        file.open(&path).unwrap();
        let mut rows: Vec<_> = run.clone().map(index_row).collect();
        rows.sort();
        for (key, value) in rows {
            file.put(key, value).unwrap();
        }
        file.finish().unwrap();
        // Goes to the lowest level that it does not overlap.
        db.ingest_external_file_cf(index, vec![&path]).unwrap();
        let files = db.live_files().unwrap();
        assert!(files.iter().any(|file| file.level == level), "{files:?}");
    }
    drop(db);
    options.set_compaction_style(DBCompactionStyle::Universal);
    drop(open(&options));
}

/// The bytes that each compaction has written, from RocksDB's own log.
fn merge_sizes(dir: &Path) -> Vec<u64> {
    let log = fs::read_to_string(dir.join("LOG")).unwrap();
    let size = |line: &str| {
        let (_, rest) = line.split_once("\"total_output_size\": ")?;
        rest.split(',').next()?.parse().ok()
    };
    log.lines().filter_map(size).collect()
}

#[test]
fn merges_fit_into_the_reserve_also_on_an_index_of_the_first_release() {
    const RESERVE: u64 = 20 << 20;
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path().join("db");
    // 32, 8 and 2 MB, and then another 48 MB.
    write_universal_index(&dir, &[0..8000, 8000..10_000, 10_000..10_500]);
    let options = JournalOptions {
        reserve_free_bytes: RESERVE,
        ..kit::options(directory.path())
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let mark = tempfile::tempfile().unwrap();
    let disk = RocksDisk::open(&options, dir.clone(), mark, &clock).unwrap();
    for from in (10_500..22_500).step_by(200) {
        let mut batch = Batch::default();
        for (key, value) in (from..from + 200).map(index_row) {
            batch.put(Table::Index, &key, [&value[..]]);
        }
        disk.write(&batch, Durability::Lazy).unwrap();
        disk.flush().unwrap();
        disk.wait_for_compactions();
    }
    for (key, value) in (0..22_500).map(index_row) {
        assert_eq!(disk.get(Table::Index, &key).unwrap().unwrap(), value);
    }
    drop(disk);
    let sizes = merge_sizes(&dir);
    assert!(sizes.len() > 20, "{sizes:?}");
    // Two compactions run at a time.
    assert!(sizes.iter().all(|size| *size <= RESERVE / 2), "{sizes:?}");
}
