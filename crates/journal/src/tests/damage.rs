//! Damaged files: reported or harmless, never a wrong answer.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::format::record::hash_key;
use phalanx_actors::replay::ports::Journal as _;

use super::super::{Journal, JournalOptions, MemoryDisk, OpenError};
use super::kit::{self, Bench, SHARDS, append, commit, copy_dir, history, read_all, stream, wait};

/// Entries and streams per shard.
pub(crate) const ENTRIES: u64 = 120;
pub(crate) const STREAMS: u64 = 5;

/// A journal with tables, blobs and a write-ahead log, as `kill -9` leaves it.
pub(crate) fn image() -> Bench {
    filled(Bench::blobs())
}

fn filled(bench: Bench) -> Bench {
    let journal = bench.open();
    let entries = history(ENTRIES, STREAMS);
    let middle = entries.len() / 2;
    for shard in 0..SHARDS {
        wait(|done| journal.save_vote(shard, Bytes::from("vote"), done)).unwrap();
        journal.save_snapshot(shard, &stream("a-0"), b"snapshot".to_vec());
        commit(&journal, shard, entries[..middle].to_vec());
    }
    let journal = bench.reopen(journal);
    for shard in 0..SHARDS {
        commit(&journal, shard, entries[middle..].to_vec());
        wait(|done| journal.save_vote(shard, Bytes::from("newer vote"), done)).unwrap();
    }
    bench.crash(journal);
    bench
}

/// Opens a copy, reads everything, and returns any reported damage. Panics on a wrong answer.
fn inspect(dir: &Path) -> Result<(), String> {
    let (fatal, failures) = kit::noting_hook();
    let options = JournalOptions {
        fatal,
        ..kit::options(dir)
    };
    let clock = std::sync::Arc::new(phalanx_actors::replay::ports::SystemClock::default());
    let journal = match Journal::open(&options, super::super::Storage::RocksDb, clock) {
        Ok(journal) => journal,
        Err(error) => {
            assert!(matches!(error, OpenError::Damaged { .. }), "{error:?}");
            return Err(error.to_string());
        }
    };
    let mut reported = Ok(());
    for shard in 0..SHARDS {
        if let Err(error) = inspect_shard(&journal, shard) {
            let has_stopped = journal.0.shared.writer.has_failed();
            assert!(
                has_stopped || journal.shard_health(shard).is_err(),
                "{error}"
            );
            reported = Err(error);
        }
    }
    journal.shutdown();
    if let Some(failure) = failures.lock().first() {
        reported = Err(failure.clone());
    }
    reported
}

pub(crate) fn inspect_shard(journal: &Journal, shard: u32) -> Result<(), String> {
    let text = |error: phalanx_actors::replay::ports::JournalError| error.to_string();
    let expected = history(ENTRIES, STREAMS);
    let vote = journal.read_vote(shard).map_err(text)?;
    assert_eq!(vote, Some(Bytes::from("newer vote")), "a wrong vote");
    let entries = journal
        .read_log(shard, 0..u64::MAX, usize::MAX)
        .map_err(text)?;
    assert_eq!(entries, expected, "a wrong log");
    // Reapply the unapplied entries, as openraft does at startup.
    let mark = journal
        .applied(shard)
        .map_err(text)?
        .map_or(0, |applied| applied.index + 1);
    let rest = usize::try_from(mark).unwrap();
    if rest < expected.len() {
        let (records, last) = kit::applied(&expected[rest..]);
        let position = records.last().map_or(0, |it| it.record.last_position());
        journal.apply(shard, records, last);
        // A compaction that meets the damage stops the journal.
        let stopped = async {
            while !journal.0.shared.writer.has_failed() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        kit::block_on(async {
            tokio::select! {
                indexed = journal.wait_indexed(shard, position) => indexed.map_err(text),
                () = stopped => Err("the journal has stopped".to_owned()),
            }
        })?;
    }
    let (records, _) = kit::applied(&expected);
    for id in 0..STREAMS {
        let name = stream(&format!("a-{id}"));
        let read = journal.read_stream(shard, &name, 1, 1000).map_err(text)?;
        let own = records
            .iter()
            .map(|applied| &applied.record)
            .filter(|r| r.stream == name);
        assert!(read.iter().eq(own), "a wrong stream");
    }
    let at = Timestamp::from_microsecond(1_000_000).unwrap();
    for applied in &records {
        let record = &applied.record;
        let hash = hash_key(&format!("key-{}", record.first_position));
        let found = journal
            .find_key(shard, &record.stream, hash, at)
            .map_err(text)?;
        assert_eq!(found.as_ref(), Some(record), "a forgotten key");
    }
    let snapshot = journal.read_snapshot(shard, &stream("a-0")).map_err(text)?;
    assert!(
        snapshot.is_none_or(|bytes| bytes == b"snapshot"),
        "a wrong snapshot"
    );
    Ok(())
}

pub(crate) fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// The kind of a file, by its name without digits.
pub(crate) fn kind(path: &Path) -> String {
    let name = path.file_name().unwrap().to_string_lossy();
    name.chars().filter(|c| !c.is_ascii_digit()).collect()
}

#[test]
fn a_flipped_bit_in_any_file_is_reported_or_harmless() {
    /// Bit flips per file, spread evenly from first byte to last.
    const PLACES: usize = 8;
    let bench = image();
    inspect(&bench.path()).expect("the image is sound before it is damaged");
    let benches = [image(), filled(Bench::rocks())];
    let mut kinds = std::collections::BTreeMap::<String, (u32, u32)>::new();
    let all = benches
        .iter()
        .flat_map(|it| std::iter::repeat(it).zip(files(&it.path())));
    for (bench, file) in all {
        let relative = file.strip_prefix(bench.path()).unwrap().to_owned();
        let bytes = fs::read(&file).unwrap();
        if bytes.is_empty() || kind(&file).starts_with("LOG") {
            continue;
        }
        for place in 0..PLACES {
            let byte = place * (bytes.len() - 1) / (PLACES - 1);
            let mut flipped = bytes.clone();
            flipped[byte] ^= 1 << (place % 8);
            let copy = bench.dir.path().join("copy");
            copy_dir(&bench.path(), &copy);
            fs::write(copy.join(&relative), flipped).unwrap();
            let tally = kinds.entry(kind(&file)).or_default();
            tally.0 += 1;
            if let Err(report) = inspect(&copy) {
                tally.1 += 1;
                assert!(!report.is_empty());
            }
            fs::remove_dir_all(&copy).unwrap();
        }
    }
    for (kind, (flips, reports)) in &kinds {
        println!("{kind}: {reports} of {flips} reported");
    }
    for needed in [
        "format",
        "mark",
        "MANIFEST-",
        "CURRENT",
        ".sst",
        ".blob",
        ".log",
        "IDENTITY",
    ] {
        assert!(kinds.contains_key(needed), "no {needed} among {kinds:?}");
    }
    assert_eq!(kinds["format"].1, 0, "its spare stands in");
    for reporting in ["MANIFEST-", ".sst", ".blob", ".log"] {
        assert!(
            kinds[reporting].1 > 0,
            "nothing reported in {reporting}: {kinds:?}"
        );
    }
}

#[test]
fn a_flipped_bit_in_any_row_is_reported_unless_it_is_in_a_snapshot() {
    let mut tables = std::collections::BTreeMap::<&str, u32>::new();
    for seed in 0..60 {
        let disk = MemoryDisk::inline();
        let bench = filled(Bench::memory(disk.clone()));
        let mut number = seed;
        let mut below = |end: usize| {
            number = (number * 1_103_515_245 + 12_345) % (1 << 31);
            number / 64 % end
        };
        let said = disk.flip_bit(1, &mut below).unwrap();
        let names = ["log", "index", "snapshot", "meta"];
        let table = names.into_iter().find(|t| said.contains(t)).unwrap();
        *tables.entry(table).or_default() += 1;
        let journal = bench.open();
        let reported = inspect_shard(&journal, 1);
        assert_eq!(reported.is_err(), table != "snapshot", "{said}");
        assert_eq!(disk.has_flipped_bits(1), table != "snapshot", "{said}");
        for other in [0, 2] {
            inspect_shard(&journal, other).unwrap();
            assert!(!disk.has_flipped_bits(other));
        }
        if journal.is_damaged(1) {
            let (vote, note) = (Bytes::from("vote"), Bytes::new());
            let kept = crate::RetainedState { vote, note };
            kit::wait(|done| journal.discard(1, kept.clone(), done)).unwrap();
        }
        assert!(!disk.has_flipped_bits(1), "{said}");
    }
    assert_eq!(tables.len(), 4, "{tables:?}");
}

fn largest_log(dir: &Path) -> PathBuf {
    let logs = files(dir).into_iter().filter(|path| kind(path) == ".log");
    logs.max_by_key(|path| fs::metadata(path).unwrap().len())
        .unwrap()
}

#[test]
fn a_damaged_write_ahead_log_is_named() {
    let bench = image();
    let log = largest_log(&bench.path());
    let mut bytes = fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x10;
    fs::write(&log, bytes).unwrap();
    let error = bench.try_open(&kit::options(&bench.path())).unwrap_err();
    let OpenError::Damaged { file, shards, .. } = &error else {
        panic!("{error:?}");
    };
    assert_eq!(file.file_name(), log.file_name(), "{error}");
    assert_eq!(shards, "0 to 2");
}

#[test]
fn a_cleanly_cut_log_is_noticed_by_the_mark() {
    let bench = image();
    let log = largest_log(&bench.path());
    let bytes = fs::read(&log).unwrap();
    let mut refused = 0;
    for tenth in 0..10 {
        let copy = bench.dir.path().join("copy");
        copy_dir(&bench.path(), &copy);
        let cut = &bytes[..bytes.len() * tenth / 10];
        fs::write(copy.join("db").join(log.file_name().unwrap()), cut).unwrap();
        if let Err(report) = inspect(&copy) {
            assert!(report.contains("write-ahead log"), "{report}");
            refused += 1;
        }
        fs::remove_dir_all(&copy).unwrap();
    }
    assert_eq!(refused, 10);
}

#[test]
fn a_torn_tail_that_was_never_acknowledged_opens_by_itself() {
    let bench = Bench::rocks();
    let journal = bench.open();
    commit(&journal, 0, history(20, 2));
    // Save the mark, so that the log extends past it.
    let mark = fs::read(bench.path().join("mark")).unwrap();
    append(&journal, 0, kit::history(30, 2)[20..].to_vec());
    bench.crash(journal);
    fs::write(bench.path().join("mark"), mark).unwrap();
    let log = largest_log(&bench.path());
    let bytes = fs::read(&log).unwrap();
    for cut in 1..40 {
        let copy = Bench::rocks();
        copy_dir(&bench.path(), &copy.path());
        let log = copy.path().join("db").join(log.file_name().unwrap());
        fs::write(log, &bytes[..bytes.len() - cut]).unwrap();
        let journal = copy.open();
        journal.shard_health(0).unwrap();
        assert_eq!(read_all(&journal, 0), history(20, 2), "cut by {cut}");
        append(&journal, 0, kit::history(30, 2)[20..].to_vec());
    }
}

const PAGE: usize = 4096;

/// After a power cut a file may have its new length without all of its new pages.
#[test]
fn a_write_that_lacks_some_of_its_pages_was_never_acknowledged_either() {
    let bench = Bench::rocks();
    let journal = bench.open();
    commit(&journal, 0, history(20, 2));
    let mark = fs::read(bench.path().join("mark")).unwrap();
    let log = largest_log(&bench.path());
    let synced = fs::read(&log).unwrap().len();
    append(&journal, 0, kit::history(400, 2)[20..].to_vec());
    bench.crash(journal);
    fs::write(bench.path().join("mark"), mark).unwrap();
    let bytes = fs::read(&log).unwrap();
    assert!(bytes.len() > synced + 4 * PAGE, "{}", bytes.len());
    let mut from = synced;
    while from < bytes.len() {
        let to = (from / PAGE + 1) * PAGE;
        let mut torn = bytes.clone();
        torn[from..to.min(bytes.len())].fill(0);
        let copy = Bench::rocks();
        copy_dir(&bench.path(), &copy.path());
        fs::write(copy.path().join("db").join(log.file_name().unwrap()), torn).unwrap();
        let (looked_at, _) = Journal::open_read_only(&copy.path()).unwrap();
        assert_eq!(read_all(&looked_at, 0), history(20, 2));
        drop(looked_at);
        let journal = copy.open();
        journal.shard_health(0).unwrap();
        assert_eq!(
            read_all(&journal, 0),
            history(20, 2),
            "without {from}..{to}"
        );
        from = to;
    }
}

/// Only the high-water mark distinguishes this from a torn write.
#[test]
fn a_lost_page_of_what_was_acknowledged_refuses_the_shard_and_destroys_nothing() {
    let bench = Bench::rocks();
    let journal = bench.open();
    commit(&journal, 0, history(400, 2));
    let log = largest_log(&bench.path());
    bench.crash(journal);
    let mut bytes = fs::read(&log).unwrap();
    bytes[PAGE..2 * PAGE].fill(0);
    fs::write(&log, &bytes).unwrap();
    let (looked_at, _) = Journal::open_read_only(&bench.path()).unwrap();
    assert!(looked_at.is_damaged(0));
    drop(looked_at);
    assert_eq!(fs::read(&log).unwrap(), bytes);
    assert!(bench.open().is_damaged(0));
    let mut files = fs::read_dir(bench.path().join("db")).unwrap();
    let tail = &bytes[PAGE..];
    assert!(files.any(|file| fs::read(file.unwrap().path()).unwrap().ends_with(tail)));
}
