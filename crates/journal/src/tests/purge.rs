//! Tests what a purge removes and keeps, including under crashes, damage and a full disk.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use phalanx_actors::format::effects::{Action, Delivery, JsonCommand};
use phalanx_actors::format::record::{Draft, Record, RecordHead, RecordView, hash_key};
use phalanx_actors::replay::ports::Journal as _;

use super::erasure::{Log, SHARD, hiding, records_of, whole_feed};
use super::kit::{self, Bench, read_all, stream, wait};
use super::space::{blob_files, discard};
use crate::format::disk::{Batch, Durability, Table};
use crate::format::rows;
use crate::{
    Journal, JournalOptions, MemoryDisk, PurgeStep, ReclaimStep, RetainedState, Survivors,
    request_index_rebuild,
};

const IN_EVENT: &str = "Qx7ZkW9vRb3TyPm2";
const IN_EFFECT: &str = "Hj4NcL8sGd5VuFa6";
const IN_SNAPSHOT: &str = "Ez1XoK0wBi7MrYt9";
const IN_TRUNCATED: &str = "Ug2DlS6qCn8JhAp3";
const SECRETS: [&str; 4] = [IN_EVENT, IN_EFFECT, IN_SNAPSHOT, IN_TRUNCATED];

pub(super) const STEP_BYTES: usize = 4 << 10;
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Takes steps until one is `wanted`.
fn step_until(journal: &Journal, wanted: impl Fn(PurgeStep) -> bool) -> PurgeStep {
    let began = Instant::now();
    loop {
        let step = journal.purge_step(STEP_BYTES).unwrap();
        if wanted(step) {
            return step;
        }
        assert!(began.elapsed() < TIMEOUT, "the purge stays at {step:?}");
        if !matches!(step, PurgeStep::Progress { .. }) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

pub(super) fn finish(journal: &Journal) {
    step_until(journal, |step| step == PurgeStep::Idle);
}

pub(super) fn one_step(journal: &Journal) -> PurgeStep {
    step_until(journal, |step| {
        matches!(step, PurgeStep::Progress { .. } | PurgeStep::Idle)
    })
}

/// Reopens a journal of RocksDB with an empty index.
pub(super) fn without_index(bench: &Bench, journal: Journal) -> Journal {
    drop(journal);
    request_index_rebuild(&bench.path()).unwrap();
    bench.open()
}

fn found(bench: &Bench) -> Vec<&'static str> {
    let is_stored = |secret: &&str| bench.holds(secret);
    SECRETS.into_iter().filter(is_stored).collect()
}

fn padding() -> String {
    "x".repeat(400)
}

/// A journal whose log holds a purge record, and what must hold while it is purged.
pub(super) trait PurgeScene: Sized {
    fn write(bench: &Bench) -> (Self, Journal);
    /// Opens the journal, and applies the committed entries.
    fn restart(&self, bench: &Bench) -> Journal;
    fn assert_sound(&self, bench: &Bench, journal: &Journal);
    fn assert_purged(&self, bench: &Bench, journal: &Journal);
}

/// Cuts the power after each step of the scene's purge in turn, and checks that the purge still ends.
pub(super) fn cut_power_at_each_step<S: PurgeScene>() {
    let all = Survivors {
        unsynced_writes: usize::MAX,
        lazy_writes: usize::MAX,
    };
    for survivors in [Survivors::default(), all] {
        for steps in 0.. {
            let disk = MemoryDisk::inline();
            let bench = Bench::memory(disk.clone());
            let (scene, journal) = S::write(&bench);
            let is_done = (0..steps).any(|_| one_step(&journal) == PurgeStep::Idle);
            // Crash during the next step's write, or else after that step.
            disk.crash_in_sync(survivors);
            journal.purge_step(STEP_BYTES).unwrap();
            disk.crash(survivors);
            drop(journal);
            let journal = scene.restart(&bench);
            scene.assert_sound(&bench, &journal);
            finish(&journal);
            scene.assert_purged(&bench, &journal);
            if is_done {
                assert!(steps > 4, "only {steps} steps");
                break;
            }
        }
    }
}

/// Two shards sharing files. In the first, streams `a` and `later` are erased, but the purge record lists only
/// `a`.
struct Scene {
    log: Log,
    other: Log,
    /// Position of the purge record.
    purge: u64,
}

impl PurgeScene for Scene {
    fn write(bench: &Bench) -> (Self, Journal) {
        let journal = bench.open();
        let (mut log, mut other) = (Log::of(SHARD), Log::of(2));
        for round in 0..12 {
            log.append(&journal, |log| {
                // Two rows of two records each; the first row also holds the entry header.
                let mut ids = [["a", "a"], ["b", "later"]];
                ids.rotate_left(round % 2);
                let event = |id: &&str| match *id {
                    "a" => log.event(id, IN_EVENT),
                    _ => log.event(id, &padding()),
                };
                ids.as_flattened().iter().map(event).collect()
            });
            other.append(&journal, |log| vec![log.event("a", &padding())]);
        }
        let command = JsonCommand {
            name: "Do".to_owned(),
            body: IN_EFFECT.to_owned(),
        };
        let send = Action::Deliver(Box::new(Delivery::new(stream("b"), command)));
        log.commit(&journal, |log| vec![log.effects("a", vec![send])]);
        other.apply(&journal);
        journal.save_snapshot(SHARD, &stream("a"), IN_SNAPSHOT.into());
        journal.save_past_snapshot(SHARD, &stream("a"), 2, IN_SNAPSHOT.into());
        let mut lost = log.clone();
        lost.append(&journal, |log| vec![log.event("a", IN_TRUNCATED)]);
        let journal = bench.reopen(journal);
        assert_eq!(found(bench), SECRETS);

        let kept = log.entries.last().unwrap().index;
        wait(|done| journal.truncate_after(SHARD, Some(kept), done)).unwrap();
        // These stay in the write-ahead log and in the log's cache.
        log.commit(&journal, |log| {
            vec![
                log.event("a", IN_EVENT),
                log.tombstone("a", Vec::new()),
                log.tombstone("later", Vec::new()),
            ]
        });
        log.commit(&journal, |log| vec![log.purge(&["a"])]);
        let purge = log.position;
        log.commit(&journal, |log| vec![log.event("b", "afterwards")]);
        (Self { log, other, purge }, journal)
    }

    fn restart(&self, bench: &Bench) -> Journal {
        let journal = bench.open();
        self.log.apply(&journal);
        self.other.apply(&journal);
        journal
    }

    /// Asserts the invariants that hold after every purge step.
    fn assert_sound(&self, bench: &Bench, journal: &Journal) {
        let [hidden, purged] =
            [&self.log.entries, &self.log.without(&["a"])].map(|it| hiding(it, &["a", "later"]));
        // A record that the scan has reached is read in its shorter form.
        let lengthened = |records: Vec<Record>| -> Vec<Record> {
            let lengthen = |record: Record| match purged.iter().position(|it| *it == record) {
                Some(at) => hidden[at].clone(),
                None => record,
            };
            records.into_iter().map(lengthen).collect()
        };
        assert_eq!(lengthened(whole_feed(journal, SHARD)), hidden);
        for id in ["a", "b", "later"] {
            let mut own = hidden.clone();
            own.retain(|record| record.stream == stream(id));
            let read = journal.read_stream(SHARD, &stream(id), 1, 99).unwrap();
            assert_eq!(lengthened(read), own);
        }
        assert_eq!(read_all(journal, 2), self.other.entries);
        if journal.has_purged(SHARD, self.purge) {
            assert_eq!(found(bench), [""; 0]);
        }
    }

    fn assert_purged(&self, bench: &Bench, journal: &Journal) {
        assert!(journal.has_purged(SHARD, self.purge));
        self.assert_sound(bench, journal);
        let purged = self.log.without(&["a"]);
        assert_eq!(read_all(journal, SHARD), purged);
        assert_eq!(whole_feed(journal, SHARD), hiding(&purged, &["later"]));
        let progress = journal.purge_progress(SHARD);
        assert_eq!((progress.awaiting, progress.purging), (1, 0));
        assert_eq!(progress.purged_through, self.purge);
    }
}

#[test]
fn a_purge_removes_a_stream_from_every_file_and_changes_nothing_else() {
    for bench in Bench::all().into_iter().chain([Bench::blobs()]) {
        let (scene, journal) = Scene::write(&bench);
        assert!(!journal.has_purged(SHARD, scene.purge));
        while one_step(&journal) != PurgeStep::Idle {
            scene.assert_sound(&bench, &journal);
        }
        scene.assert_purged(&bench, &journal);
        assert!(!journal.has_purged(SHARD, scene.purge + 1));
        let journal = bench.reopen(journal);
        assert_eq!(journal.purge_step(STEP_BYTES).unwrap(), PurgeStep::Idle);
        scene.assert_purged(&bench, &journal);
    }
}

#[test]
fn a_purge_removes_a_stream_from_old_blobs_and_new_tables() {
    let bench = Bench::blobs();
    let (mut scene, journal) = Scene::write(&bench);
    let journal = bench.upgrade(journal);
    let log = &mut scene.log;
    log.commit(&journal, |log| {
        vec![log.event("new", &IN_EVENT.repeat(500))]
    });
    let journal = bench.reopen(journal);
    let places = harness::erasure::places(&bench.path(), IN_EVENT).concat();
    assert!(
        places.contains(".blob") && places.contains(".sst (decompressed)"),
        "{places}"
    );
    log.commit(&journal, |log| {
        vec![log.tombstone("new", Vec::new()), log.purge(&["new"])]
    });
    finish(&journal);
    assert!(journal.has_purged(SHARD, log.position) && found(&bench).is_empty());
    assert_eq!(read_all(&journal, SHARD), log.without(&["a", "new"]));
    assert_eq!(read_all(&journal, 2), scene.other.entries);
}

#[test]
fn a_purge_of_an_idle_journal_ends_although_reads_overlap_its_compactions() {
    let bench = Bench::rocks();
    let (scene, journal) = Scene::write(&bench);
    // A huge key keeps the reader inside RocksDB nearly all the time.
    let key = vec![0; 8 << 20];
    std::thread::scope(|scope| {
        let purge = scope.spawn(|| finish(&journal));
        while !purge.is_finished() {
            journal.0.shared.disk.get(Table::Log, &key).unwrap();
        }
    });
    scene.assert_purged(&bench, &journal);
}

#[test]
fn a_power_cut_after_any_step_loses_nothing_and_the_purge_ends() {
    cut_power_at_each_step::<Scene>();
}

#[test]
fn a_purge_on_rocksdb_ends_although_it_is_killed_ever_later() {
    let bench = Bench::rocks();
    let (scene, mut journal) = Scene::write(&bench);
    let mut steps = 1;
    while !(0..steps).any(|_| one_step(&journal) == PurgeStep::Idle) {
        bench.crash(journal);
        journal = scene.restart(&bench);
        scene.assert_sound(&bench, &journal);
        steps += 1;
        assert!(steps < 100, "the purge does not end");
    }
    scene.assert_purged(&bench, &journal);
}

#[test]
fn progress_survives_a_rebuild_of_the_index() {
    let bench = Bench::rocks();
    let (scene, journal) = Scene::write(&bench);
    one_step(&journal);
    let journal = without_index(&bench, journal);
    assert!(journal.purge_progress(SHARD).scanned_entries > 0);
    let step = journal.purge_step(STEP_BYTES).unwrap();
    assert!(matches!(step, PurgeStep::Waiting { .. }), "{step:?}");
    scene.log.apply(&journal);
    scene.other.apply(&journal);
    finish(&journal);

    drop(without_index(&bench, journal));
    let journal = scene.restart(&bench);
    assert_eq!(journal.purge_step(STEP_BYTES).unwrap(), PurgeStep::Idle);
    scene.assert_purged(&bench, &journal);
}

/// Their stubs would fit into one row, but the rows stay as they were.
#[test]
fn a_long_run_of_large_records_is_read_after_its_purge_and_a_rebuild_of_the_index() {
    let bench = Bench::rocks();
    let (journal, mut log) = (bench.open(), Log::of(SHARD));
    log.commit(&journal, |log| {
        let mut records: Vec<_> = (0..20).map(|_| log.event("a", &"x".repeat(5000))).collect();
        records.push(log.event("b", "kept"));
        records
    });
    log.commit(&journal, |log| {
        vec![log.tombstone("a", Vec::new()), log.purge(&["a"])]
    });
    finish(&journal);
    let check = |journal: &Journal| {
        for id in ["a", "b"] {
            let mut own = records_of(&log.without(&["a"]));
            own.retain(|record| record.stream == stream(id));
            for (skipped, first) in own.iter().enumerate() {
                let read = journal.read_stream(SHARD, &stream(id), first.first_sequence, 99);
                assert_eq!(read.unwrap(), own[skipped..]);
            }
        }
    };
    check(&journal);
    let journal = without_index(&bench, journal);
    log.apply(&journal);
    check(&journal);
    check(&bench.reopen(journal));
}

#[test]
fn a_purge_removes_ordinary_keys_and_keeps_lasting_ones() {
    for bench in Bench::all() {
        let (journal, mut log) = (bench.open(), Log::of(SHARD));
        // Dated now, or a compaction would drop the keys as expired.
        let recent = |old: Record| {
            let head = RecordHead {
                time_us: Timestamp::now().as_microsecond(),
                ..RecordView::open(&old.bytes).unwrap().head
            };
            let draft = Draft::new(&head, 1, &[IN_EVENT]).unwrap();
            Record::from_stored(draft.finish(old.first_position)).unwrap()
        };
        log.commit(&journal, |log| {
            vec![
                recent(log.event("a", "")),
                log.effects("a", Vec::new()),
                recent(log.event("b", "")),
                log.tombstone("a", Vec::new()),
                log.purge(&["a"]),
            ]
        });
        let positions = || {
            [("a", "key-1"), ("a", "lasting"), ("b", "key-3")].map(|(id, key)| {
                let (key, now) = (hash_key(key), Timestamp::UNIX_EPOCH);
                let found = journal.find_key(SHARD, &stream(id), key, now).unwrap();
                found.map(|record| record.first_position)
            })
        };
        let has_row = || {
            let mut key = Vec::new();
            rows::dedup_key(&mut key, SHARD, &stream("a"), hash_key("key-1"));
            let row = journal.0.shared.disk.get(Table::Index, &key);
            row.unwrap().is_some()
        };
        assert_eq!(positions(), [Some(1), Some(2), Some(3)]);
        assert!(has_row() && bench.holds("key-1"));
        finish(&journal);
        assert_eq!(positions(), [None, Some(2), Some(3)]);
        assert!(!has_row() && !bench.holds("key-1"));
    }
}

#[test]
fn a_purge_waits_for_space_before_it_overwrites_and_before_it_compacts() {
    let bench = Bench::rocks();
    let (scene, journal) = Scene::write(&bench);
    let fill = |journal: Journal| {
        drop(journal);
        let full = JournalOptions {
            reserve_free_bytes: u64::MAX / 2,
            ..kit::options(&bench.path())
        };
        let journal = bench.try_open(&full).unwrap();
        journal.look_for_space();
        journal
    };
    let journal = fill(journal);
    let reason = "the disk is full";
    assert_eq!(
        journal.purge_step(STEP_BYTES).unwrap(),
        PurgeStep::Waiting { reason }
    );
    assert_eq!(read_all(&journal, SHARD), scene.log.entries);

    let journal = bench.reopen(journal);
    journal.purge_step(usize::MAX).unwrap();
    let journal = fill(journal);
    let step = journal.purge_step(STEP_BYTES).unwrap();
    assert!(matches!(step, PurgeStep::NoRoom { .. }), "{step:?}");
    assert!(!journal.has_purged(SHARD, scene.purge));

    let journal = bench.reopen(journal);
    finish(&journal);
    scene.assert_purged(&bench, &journal);
}

#[test]
fn a_torn_write_and_a_snapshot_that_a_crash_has_brought_back_go_too() {
    let bench = Bench::rocks();
    let (scene, journal) = Scene::write(&bench);
    fs::write(bench.path().join("db/000004.from-9.torn"), IN_EVENT).unwrap();
    let (mut batch, mut key) = (Batch::default(), Vec::new());
    rows::snapshot_key(&mut key, SHARD, &stream("a"));
    let row = rows::seal_snapshot(IN_SNAPSHOT.as_bytes()).unwrap();
    batch.put(Table::Snapshot, &key, [&row[..]]);
    journal
        .0
        .shared
        .disk
        .write(&batch, Durability::Lazy)
        .unwrap();
    assert_eq!(journal.read_snapshot(SHARD, &stream("a")).unwrap(), None);
    finish(&journal);
    scene.assert_purged(&bench, &journal);

    fs::create_dir_all(bench.path().join("damaged/db")).unwrap();
    assert!(!journal.has_purged(SHARD, scene.purge));
}

/// Tables flush separately, so a crash can undo the snapshot deletion while the tombstone stays indexed and is
/// never reapplied.
#[test]
fn a_crash_after_the_scan_brings_no_snapshot_back() {
    let bench = Bench::memory(MemoryDisk::inline());
    let (_, journal) = Scene::write(&bench);
    journal.purge_step(usize::MAX).unwrap();
    let progress = journal.purge_progress(SHARD);
    assert!(progress.total_entries > 0 && progress.scanned_entries == progress.total_entries);
    bench.crash(journal);
    assert!(!bench.holds(IN_SNAPSHOT));
}

#[test]
fn an_entry_that_may_be_truncated_keeps_its_file_until_it_is_applied() {
    let bench = Bench::blobs();
    let (journal, mut log, mut other) = (bench.open(), Log::of(SHARD), Log::of(2));
    log.commit(&journal, |log| vec![log.event("a", IN_EVENT)]);
    other.append(&journal, |log| vec![log.event("b", &padding())]);
    let journal = bench.reopen(journal);
    log.commit(&journal, |log| {
        vec![log.tombstone("a", Vec::new()), log.purge(&["a"])]
    });
    let step = step_until(&journal, |step| {
        matches!(step, PurgeStep::Waiting { .. } | PurgeStep::Idle)
    });
    let reason = "a replica has entries that are not applied yet";
    assert_eq!(step, PurgeStep::Waiting { reason });
    assert!(!journal.has_purged(SHARD, log.position) && found(&bench) == [IN_EVENT]);
    other.apply(&journal);
    finish(&journal);
    assert!(journal.has_purged(SHARD, log.position) && found(&bench).is_empty());
    assert_eq!(read_all(&journal, 2), other.entries);
}

#[test]
fn a_later_purge_leaves_the_files_of_an_earlier_one_alone() {
    let bench = Bench::blobs();
    let (mut scene, journal) = Scene::write(&bench);
    finish(&journal);
    let before: Vec<PathBuf> = blob_files(&bench);
    let log = &mut scene.other;
    log.commit(&journal, |log| {
        vec![
            log.event("new", IN_EVENT),
            log.tombstone("new", Vec::new()),
            log.purge(&["new"]),
        ]
    });
    finish(&journal);
    assert!(journal.has_purged(2, log.position) && found(&bench).is_empty());
    assert!(!before.is_empty() && before.iter().all(|file| file.exists()));
}

#[test]
fn a_small_leftover_of_a_discarded_replica_is_not_purged_until_it_is_cleaned_up() {
    let bench = Bench::blobs();
    let (journal, mut log, mut other) = (bench.open(), Log::of(SHARD), Log::of(2));
    log.commit(&journal, |log| vec![log.event("a", IN_EVENT)]);
    other.commit(&journal, |log| vec![log.event("b", &"x".repeat(100_000))]);
    let journal = bench.reopen(journal);
    discard(&journal, SHARD);
    while journal.reclaim().unwrap() == ReclaimStep::Progress {}
    let journal = bench.reopen(journal);
    assert_eq!(journal.purge_step(STEP_BYTES).unwrap(), PurgeStep::Idle);
    assert_eq!(found(&bench), [IN_EVENT]);

    assert!(journal.has_purged(0, 7), "it never had this shard");
    assert!(!journal.has_purged(SHARD, 7));
    finish(&journal);
    assert!(found(&bench).is_empty());
    let journal = bench.reopen(journal);
    assert!(journal.has_purged(SHARD, 7));
    assert_eq!(read_all(&journal, 2), other.entries);
}

#[test]
fn an_overwrite_that_is_queued_does_not_outlive_a_discard() {
    let disk = MemoryDisk::stepped();
    let bench = Bench::memory(disk.clone());
    let (journal, mut log) = (bench.open(), Log::of(SHARD));
    let records = vec![
        log.event("a", IN_EVENT),
        log.tombstone("a", Vec::new()),
        log.purge(&["a"]),
    ];
    let entries = vec![kit::entry(0, records)];
    journal.append(SHARD, entries.clone(), Box::new(drop));
    let (records, mark) = kit::applied(&entries);
    journal.apply(SHARD, records, mark);
    journal.step();
    one_step(&journal);
    assert_eq!(journal.purge_step(STEP_BYTES).unwrap(), PurgeStep::Writing);
    assert_eq!(journal.reclaim().unwrap(), ReclaimStep::Blocked);

    journal.release(SHARD);
    let kept = RetainedState {
        vote: "vote".into(),
        note: "note".into(),
    };
    journal.discard(SHARD, kept, Box::new(Result::unwrap));
    journal.step();
    assert_eq!(journal.purge_step(STEP_BYTES).unwrap(), PurgeStep::Idle);
    let journal = bench.reopen(journal);
    assert!(read_all(&journal, SHARD).is_empty());
    assert_eq!(journal.purge_progress(SHARD).total_entries, 0);
}

#[test]
fn damage_keeps_its_own_shard_from_being_purged_and_is_not_overwritten() {
    let bench = Bench::memory(MemoryDisk::inline());
    let (mut scene, journal) = Scene::write(&bench);
    let disk = &journal.0.shared.disk;
    let key = rows::log_key(SHARD, 0, 0);
    let mut row = disk.get(Table::Log, &key).unwrap().unwrap().to_vec();
    *row.last_mut().unwrap() ^= 1;
    let mut batch = Batch::default();
    batch.put(Table::Log, &key, [&row[..]]);
    disk.write(&batch, Durability::Logged).unwrap();
    let other = &mut scene.other;
    other.commit(&journal, |log| {
        vec![log.tombstone("a", Vec::new()), log.purge(&["a"])]
    });

    let steps = (0..20).map(|_| journal.purge_step(STEP_BYTES));
    assert!(steps.filter(Result::is_err).count() > 1);
    assert!(journal.has_purged(2, other.position));
    assert!(!journal.has_purged(SHARD, scene.purge) && !journal.is_damaged(SHARD));
    assert_eq!(disk.get(Table::Log, &key).unwrap().unwrap(), row);

    journal.set_replaceable(SHARD, true);
    assert!((0..2).any(|_| journal.purge_step(STEP_BYTES).is_err()));
    assert!(journal.is_damaged(SHARD));
}
