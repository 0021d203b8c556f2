//! The log in compressed table files: their size, and damage to one of them.

use std::fs;
use std::time::Duration;

use harness::tables::{damage, log_blocks};
use rand::distr::{Alphanumeric, SampleString};

use super::erasure::{Log, SHARD};
use super::kit::{self, Bench, SHARDS, commit, history, read_all, wait};
use super::purge::finish;
use super::space::{discard, entries, filled, log_bytes};
use crate::{Journal, JournalOptions};

/// Entries per shard: enough for several blocks. Startup reads only the first and last block.
const ENTRIES: u64 = 100;

/// A closed journal with a damaged block in the middle of shard 1.
fn damaged() -> Bench {
    let bench = Bench::rocks();
    let journal = bench.open();
    (0..SHARDS).for_each(|shard| commit(&journal, shard, entries(0..ENTRIES)));
    drop(journal);
    let blocks = log_blocks(&bench.path());
    damage(
        blocks
            .iter()
            .find(|it| it.shard == 1 && it.index > 30)
            .unwrap(),
    );
    bench
}

/// Writes and flushes on both sides of shard 1, so that a merge would read its file. Returns whether that worked.
fn write_around(journal: &Journal) -> bool {
    let append = |shard| {
        let next = journal.log_bounds(shard).ok()??.last_index + 1;
        wait(|done| journal.append(shard, entries(next..next + 1), done)).ok()
    };
    append(0).and_then(|()| append(2)).is_some() && journal.0.shared.disk.flush().is_ok()
}

/// Checks that writes continue despite the damage, and that a discard removes it.
fn assert_repairable(bench: &Bench, journal: &Journal) {
    assert!((0..5).all(|_| write_around(journal)));
    assert!(!journal.is_damaged(1));
    let blocks = log_blocks(&bench.path());
    let neighbour = blocks
        .iter()
        .find(|it| (it.shard, it.index) == (2, 0))
        .unwrap();
    (0..SHARDS).for_each(|shard| journal.refuse_if_file_is_damaged(shard));
    assert_eq!(
        [0, 1, 2].map(|shard| journal.is_damaged(shard)),
        [false, true, false]
    );
    let kept = crate::RetainedState {
        vote: "vote".into(),
        note: "note".into(),
    };
    wait(|done| journal.discard(1, kept, done)).unwrap();
    commit(journal, 1, entries(0..ENTRIES));
    journal.refuse_if_file_is_damaged(1);
    assert!((0..5).all(|_| write_around(journal)));
    harness::wait::until("merges resume", Duration::from_secs(60), || {
        (!neighbour.file.exists()).then_some(())
    });
    // `has_purged` starts a clean-up.
    assert!(!journal.has_purged(1, 1));
    finish(journal);
    for shard in 0..SHARDS {
        assert!(read_all(journal, shard).starts_with(&entries(0..ENTRIES)));
    }
}

#[test]
fn damage_that_the_scrub_finds_is_kept_from_merges_until_its_replica_is_discarded() {
    let bench = damaged();
    let journal = bench.open();
    journal.scrub_log(1, &mut 0, usize::MAX).unwrap_err();
    assert_repairable(&bench, &journal);
}

#[test]
fn damage_that_a_merge_finds_stops_the_journal_once_and_costs_only_its_replica() {
    for is_replicated in [false, true] {
        let bench = damaged();
        let (fatal, failures) = kit::noting_hook();
        let options = JournalOptions {
            fatal,
            is_replicated,
            ..kit::options(&bench.path())
        };
        let journal = bench.try_open(&options).unwrap();
        harness::wait::until("a merge meets the damage", Duration::from_secs(60), || {
            write_around(&journal);
            failures
                .lock()
                .first()
                .map(|it| assert!(it.contains("Corruption"), "{it}"))
        });
        drop(journal);
        let journal = bench.try_open(&options).unwrap();
        assert!(!journal.has_set_aside());
        assert_repairable(&bench, &journal);
    }
}

#[test]
fn a_file_that_is_put_back_counts_as_whole_after_a_restart() {
    let bench = Bench::rocks();
    commit(&bench.open(), 1, entries(0..ENTRIES));
    let block = log_blocks(&bench.path()).remove(2);
    let whole = fs::read(&block.file).unwrap();
    damage(&block);
    bench.open().scrub_log(1, &mut 0, usize::MAX).unwrap_err();
    let is_marked = || bench.open().0.shared.disk.damaged_file(1).is_some();
    assert!(is_marked());
    fs::write(&block.file, whole).unwrap();
    assert!(!is_marked());
}

#[test]
fn small_records_take_less_than_half_the_space_of_blobs() {
    let [tables, blobs] = [Bench::rocks(), Bench::blobs()].map(|bench| {
        commit(&bench.open(), 0, history(2000, 50));
        log_bytes(&bench)
    });
    assert!(tables > 0 && tables * 2 < blobs, "{tables} and {blobs}");
}

#[test]
fn the_files_of_a_discarded_replica_go_at_once() {
    let bench = Bench::rocks();
    let journal = filled(&bench);
    let has = |shard| log_blocks(&bench.path()).iter().any(|it| it.shard == shard);
    assert!(has(1));
    discard(&journal, 1);
    harness::wait::until("the files are gone", Duration::from_secs(60), || {
        (!has(1)).then_some(())
    });
    assert!(has(0) && has(2));
}

#[test]
fn a_purge_reaches_every_level_and_leaves_old_files_of_other_shards_alone() {
    const SECRET: &str = "a secret in a deep level";
    let bench = Bench::rocks();
    let (journal, mut log, mut other) = (bench.open(), Log::of(SHARD), Log::of(2));
    let noise = || {
        (0..1000)
            .map(|_| rand::random::<u64>().to_string())
            .collect::<String>()
    };
    for _ in 0..40 {
        log.commit(&journal, |log| {
            vec![
                log.event("a", &SECRET.repeat(400)),
                log.event("b", &noise()),
            ]
        });
        other.commit(&journal, |log| vec![log.event("b", &noise().repeat(2))]);
    }
    let journal = bench.reopen(journal);
    let blocks = log_blocks(&bench.path());
    assert!(blocks.iter().any(|block| block.mentions(SECRET)));
    let oldest = blocks
        .iter()
        .find(|it| (it.shard, it.index) == (2, 0))
        .unwrap();
    log.commit(&journal, |log| {
        vec![log.tombstone("a", Vec::new()), log.purge(&["a"])]
    });
    finish(&journal);
    assert!(journal.has_purged(SHARD, log.position) && !bench.holds(SECRET));
    assert!(fs::exists(&oldest.file).unwrap());
    assert!(read_all(&journal, SHARD) == log.without(&["a"]));
}

/// RocksDB skips the files between the two events if it has just rewritten a full compaction's worth of data.
#[test]
fn a_purge_of_events_that_lie_far_apart_needs_no_second_attempt() {
    const SECRET: &str = "a secret on both sides of a gap";
    let bench = Bench::rocks();
    // Gives 1 MiB files, eight per compaction.
    let options = JournalOptions {
        reserve_free_bytes: 1,
        ..kit::options(&bench.path())
    };
    let (journal, mut log) = (bench.try_open(&options).unwrap(), Log::of(SHARD));
    for at in 0..200 {
        let noise = Alphanumeric.sample_string(&mut rand::rng(), 256 << 10);
        log.commit(&journal, |log| vec![log.event("b", &noise)]);
        if at < 24 || at == 80 {
            log.commit(&journal, |log| vec![log.event("a", SECRET)]);
        }
    }
    log.commit(&journal, |log| {
        vec![log.tombstone("a", Vec::new()), log.purge(&["a"])]
    });
    assert!(bench.holds(SECRET));
    finish(&journal);
    assert!(journal.has_purged(SHARD, log.position) && !bench.holds(SECRET));
    assert!(read_all(&journal, SHARD) == log.without(&["a"]));
}

/// The clean-up relies on this when it skips a file that overlaps no other.
#[test]
fn a_flush_writes_no_row_that_was_truncated() {
    let bench = Bench::rocks();
    let (journal, mut log) = (bench.open(), Log::of(SHARD));
    log.commit(&journal, |log| vec![log.event("a", "the kept text")]);
    log.append(&journal, |log| vec![log.event("a", "the lost text")]);
    wait(|done| journal.truncate_after(SHARD, Some(0), done)).unwrap();
    assert!(bench.holds("the lost text"));
    drop(journal);
    assert!(bench.holds("the kept text") && !bench.holds("the lost text"));
}
