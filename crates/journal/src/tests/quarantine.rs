//! A wholly damaged database, where other nodes have replicas.

use std::fs;
use std::time::{Duration, Instant};

use super::super::{Journal, JournalOptions, OpenError};
use super::kit::{
    Bench, SHARDS, append, commit, entry, history, large, noting_hook, options, read_all, wait,
};

fn open_replicated(bench: &Bench) -> Result<Journal, OpenError> {
    bench.try_open(&JournalOptions {
        is_replicated: true,
        ..options(&bench.path())
    })
}

#[test]
fn every_shard_stays_damaged_and_the_database_can_be_put_back() {
    let bench = Bench::rocks();
    append(&bench.open(), 0, history(20, 2));
    let (data, kept) = (bench.path(), bench.path().join("damaged"));
    let current = fs::read(data.join("db/CURRENT")).unwrap();
    let damage = || fs::write(data.join("db/CURRENT"), "nonsense").unwrap();
    damage();
    assert!(
        bench.try_open(&options(&data)).is_err() && !kept.exists(),
        "it is the only copy"
    );
    for _start in 0..2 {
        let journal = open_replicated(&bench).unwrap();
        // Even shards with an empty mark are damaged: the mark may lag.
        assert!((0..SHARDS).all(|shard| journal.is_damaged(shard)) && journal.has_set_aside());
    }
    damage();
    assert!(open_replicated(&bench).is_err(), "the first one is kept");
    fs::remove_dir_all(data.join("db")).unwrap();
    for name in ["db", "mark"] {
        fs::rename(kept.join(name), data.join(name)).unwrap();
    }
    fs::write(data.join("db/CURRENT"), current).unwrap();
    assert_eq!(
        read_all(&open_replicated(&bench).unwrap(), 0),
        history(20, 2)
    );
}

#[test]
fn damage_that_a_merge_of_tables_meets_is_remembered_at_the_next_start() {
    let bench = Bench::blobs();
    commit(&bench.open(), 1, history(2000, 500));
    let (fatal, failures) = noting_hook();
    let journal = bench
        .try_open(&JournalOptions {
            fatal,
            ..options(&bench.path())
        })
        .unwrap();
    for file in fs::read_dir(bench.path().join("db")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|end| end == "sst") {
            let mut bytes = fs::read(&path).unwrap();
            let at = bytes.len() / 4;
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    let began = Instant::now();
    for index in 0.. {
        assert!(
            began.elapsed() < Duration::from_secs(60) && index < 2000,
            "no merge"
        );
        let entries = vec![entry(
            index,
            vec![large("a", index + 1, index + 1, 200_000)],
        )];
        // Write on both sides of the damage, because compaction moves a non-overlapping table without
        // reading it.
        let fails = |shard| wait(|done| journal.append(shard, entries.clone(), done)).is_err();
        if fails(0) || fails(2) {
            break;
        }
    }
    assert!(failures.lock()[0].contains("Corruption"), "{failures:?}");
    drop(journal);
    assert!(open_replicated(&bench).unwrap().has_set_aside());
}
