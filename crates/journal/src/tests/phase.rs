//! A shard's last phase change is known as soon as it is applied.

use bytes::Bytes;
use phalanx_actors::format::phase::{Phase, change_record};
use phalanx_actors::format::record::{Draft, Record};
use phalanx_actors::replay::ports::Journal as _;

use super::kit::{self, Bench, SHARDS, append, blank, commit, entry, wait};
use crate::{MemoryDisk, RetainedState};

/// A phase change of shard 0, whose position equals `sequence`.
fn change(sequence: u64) -> Record {
    let record = change_record(0, SHARDS, sequence, 0, &Phase::default()).unwrap();
    Record::from_stored(Draft::copy_of(&record).finish(sequence)).unwrap()
}

#[test]
fn the_phase_needs_neither_the_index_nor_the_disk() {
    let disk = MemoryDisk::stepped();
    let bench = Bench::memory(disk.clone());
    let journal = bench.open();
    let entries = vec![blank(0), entry(1, vec![change(1)])];
    let (records, applied) = kit::applied(&entries);
    journal.append(0, entries, Box::new(drop));
    journal.step();
    assert_eq!(journal.last_phase_change(0), None);
    journal.apply(0, records, applied);
    disk.fail_reads(true);
    assert_eq!(journal.indexed_position(0), 0);
    assert_eq!(journal.last_phase_change(0), Some(change(1)));
    assert_eq!(journal.last_phase_change(1), None);
    disk.fail_reads(false);
}

#[test]
fn the_last_applied_phase_survives_a_restart_but_not_a_discard() {
    for bench in Bench::all() {
        let journal = bench.open();
        let both = entry(1, vec![change(1), change(2)]);
        commit(&journal, 0, vec![blank(0), both]);
        append(&journal, 0, vec![entry(2, vec![change(3)])]);
        let journal = bench.reopen(journal);
        assert_eq!(journal.last_phase_change(0), Some(change(2)));

        journal.refuse(0, "it is replaced");
        let retained = RetainedState {
            vote: Bytes::from_static(b"vote"),
            note: Bytes::from_static(b"note"),
        };
        wait(|done| journal.discard(0, retained, done)).unwrap();
        assert_eq!(journal.last_phase_change(0), None);
        assert_eq!(bench.reopen(journal).last_phase_change(0), None);
    }
}
