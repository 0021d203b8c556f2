//! Tests the reads of claims from which a purge takes single records.

use harness::erasure::places;
use jiff::Timestamp;
use phalanx_actors::format::effects::Section;
use phalanx_actors::format::erasure::Purge;
use phalanx_actors::format::erasure::claims::{ClaimFilter, ClaimPurge, is_void, mark};
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::Journal as _;

use super::effects;
use super::erasure::{Log, SHARD, records_of, whole_feed};
use super::kit::{self, Bench, read_all, stream};
use super::purge::{
    PurgeScene, STEP_BYTES, TIMEOUT, cut_power_at_each_step, finish, one_step, without_index,
};
use crate::{Journal, LogEntry, MemoryDisk, PurgeStep};

/// The holders. Each is named in the lasting keys of its records.
const PURGED: &str = "Rk5WtB8zNq2LvXe7";
const LIVING: &str = "Cm3JyF6hDs9PgUa4";

/// The ids of the claims. This one has two records of [`PURGED`] and one of [`LIVING`], in one row.
const IN_ONE_ROW: &str = "1d5a8c3e7b0f4926";
/// Its records have an entry each, and that of [`LIVING`] is not the last.
const SPREAD: &str = "6e2b9f4d1a7c0583";
/// It has only records of [`PURGED`].
const VOIDED: &str = "f7c4a1e8d35b9062";

fn claim(id: &str) -> StreamName {
    StreamName::new("_claim", id).unwrap()
}

fn record(log: &mut Log, id: &str, holder: &str) -> Record {
    let (sequence, position) = log.next(&claim(id));
    let key = format!("{holder} {position}");
    effects::record(&claim(id), sequence, position, &key, &Section::default())
}

fn is_of(record: &Record, holder: &str) -> bool {
    let view = RecordView::open(&record.bytes).unwrap();
    view.head.key.starts_with(holder)
}

/// Commits the purge record that voids the records of [`PURGED`]. Returns the entries as the purge leaves them.
fn list(log: &mut Log, journal: &Journal) -> Vec<LogEntry> {
    let mut records = records_of(&log.entries);
    records.retain(|it| is_of(it, PURGED));
    let claims = ClaimPurge {
        records: records.iter().map(mark).collect(),
        ..ClaimPurge::default()
    };
    let mut filter = ClaimFilter::default();
    filter.add(&claims, log.position + 1);
    let purge = Purge {
        streams: Vec::new(),
        claims: Some(claims),
    };
    log.commit(journal, |log| vec![log.purge_record(&purge)]);
    log.replacing(|record| filter.redact(record).unwrap())
}

struct Scene {
    log: Log,
    purged: Vec<LogEntry>,
}

impl PurgeScene for Scene {
    fn write(bench: &Bench) -> (Self, Journal) {
        let (journal, mut log) = (bench.open(), Log::of(SHARD));
        let entries: [&[(&str, &str)]; 6] = [
            &[(VOIDED, PURGED)],
            &[(SPREAD, PURGED)],
            &[
                (IN_ONE_ROW, PURGED),
                (IN_ONE_ROW, PURGED),
                (IN_ONE_ROW, LIVING),
            ],
            &[(SPREAD, LIVING)],
            &[(SPREAD, PURGED)],
            &[(VOIDED, PURGED)],
        ];
        for entry in entries {
            log.commit(&journal, |log| {
                let records = entry.iter().map(|(id, holder)| record(log, id, holder));
                let mut records: Vec<Record> = records.collect();
                // So large that the scan takes several steps.
                records.push(log.event("b", &"x".repeat(STEP_BYTES)));
                records
            });
        }
        let newest = journal.read_stream(SHARD, &claim(SPREAD), 1, 9).unwrap();
        assert!(newest.len() == 1 && newest[0].first_sequence == 3);
        assert!(bench.holds(PURGED) && bench.holds(VOIDED));
        let purged = list(&mut log, &journal);
        (Self { log, purged }, journal)
    }

    fn restart(&self, bench: &Bench) -> Journal {
        let journal = bench.open();
        self.log.apply(&journal);
        journal
    }

    /// Asserts what holds from the purge record on, however far the scan is.
    fn assert_sound(&self, bench: &Bench, journal: &Journal) {
        let all = records_of(&self.log.entries);
        let is_purged = journal.has_purged(SHARD, self.log.position);
        for claim in [IN_ONE_ROW, SPREAD, VOIDED].map(claim) {
            let own = all.iter().filter(|it| it.stream == claim).cloned();
            let (kept, gone): (Vec<_>, Vec<_>) = own.partition(|it| is_of(it, LIVING));
            assert_eq!(journal.read_stream(SHARD, &claim, 1, 9).unwrap(), kept);
            assert_eq!(journal.claim_history(SHARD, &claim).unwrap(), kept);
            let by_key = |record: &Record| {
                let found = journal.find_key(SHARD, &claim, record.key_hash, Timestamp::now());
                found.unwrap()
            };
            for record in &kept {
                assert_eq!(by_key(record).as_ref(), Some(record));
            }
            for record in &gone {
                assert!(by_key(record).is_none_or(|it| is_void(&it) && !is_purged));
            }
        }
        assert_eq!(whole_feed(journal, SHARD), records_of(&self.purged));
        let mut neighbours = all;
        neighbours.retain(|it| it.stream == stream("b"));
        let read = journal.read_stream(SHARD, &stream("b"), 1, 9);
        assert!(read.unwrap() == neighbours);
        if is_purged {
            assert!(!bench.holds(PURGED) && !bench.holds(VOIDED) && bench.holds(LIVING));
        }
    }

    fn assert_purged(&self, bench: &Bench, journal: &Journal) {
        assert!(journal.has_purged(SHARD, self.log.position));
        self.assert_sound(bench, journal);
        assert!(read_all(journal, SHARD) == self.purged);
    }
}

#[test]
fn a_claim_shows_only_its_survivors_before_during_and_after_the_scan() {
    for bench in Bench::all() {
        let (scene, journal) = Scene::write(&bench);
        scene.assert_sound(&bench, &journal);
        let journal = bench.reopen(journal);
        assert!(read_all(&journal, SHARD) == scene.log.entries);
        scene.assert_sound(&bench, &journal);
        while one_step(&journal) != PurgeStep::Idle {
            scene.assert_sound(&bench, &journal);
        }
        scene.assert_purged(&bench, &journal);
        scene.assert_purged(&bench, &bench.reopen(journal));
    }
}

#[test]
fn a_power_cut_after_any_step_brings_no_record_of_a_claim_back() {
    cut_power_at_each_step::<Scene>();
}

#[test]
fn a_kill_or_a_rebuild_of_the_index_during_the_scan_brings_no_record_of_a_claim_back() {
    for rebuilds in [false, true] {
        let bench = Bench::rocks();
        let (scene, mut journal) = Scene::write(&bench);
        let interrupt = |journal: Journal| {
            match rebuilds {
                true => drop(without_index(&bench, journal)),
                false => bench.crash(journal),
            }
            scene.restart(&bench)
        };
        for _ in &scene.log.entries {
            one_step(&journal);
            // A kill would lose a write that is only queued.
            harness::wait::until("the step is stored", TIMEOUT, || {
                (!journal.0.purger.lock().is_writing()).then_some(())
            });
            journal = interrupt(journal);
            scene.assert_sound(&bench, &journal);
        }
        finish(&journal);
        scene.assert_purged(&bench, &journal);
        scene.assert_purged(&bench, &interrupt(journal));
    }
}

/// It gets the first entries from a leader that has yet to purge, and the others from one that has purged.
#[test]
fn a_replica_that_receives_some_records_as_voids_ends_like_the_others() {
    let (scene, _) = Scene::write(&Bench::memory(MemoryDisk::inline()));
    for whole in 0..scene.purged.len() {
        let bench = Bench::rocks();
        let journal = bench.open();
        let entries = [&scene.log.entries[..whole], &scene.purged[whole..]].concat();
        kit::commit(&journal, SHARD, entries);
        scene.assert_sound(&bench, &journal);
        finish(&journal);
        scene.assert_purged(&bench, &journal);
    }
}

#[test]
fn the_name_of_a_voided_claim_leaves_the_manifest_too() {
    let bench = Bench::rocks();
    let (journal, mut log) = (bench.open(), Log::of(SHARD));
    log.commit(&journal, |log| {
        vec![record(log, SPREAD, LIVING), record(log, VOIDED, PURGED)]
    });
    // The claim has the last key of the index file that this flushes.
    let journal = bench.reopen(journal);
    let before = places(&bench.path(), VOIDED).concat();
    assert!(before.contains("MANIFEST"), "{before}");
    list(&mut log, &journal);
    finish(&journal);
    assert!(journal.has_purged(SHARD, log.position) && bench.holds(SPREAD));
    assert_eq!(places(&bench.path(), VOIDED), [""; 0]);
}
