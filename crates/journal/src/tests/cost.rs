//! What reading costs, counted in bytes rather than by a clock.

use phalanx_actors::replay::ports::Journal as _;

use super::kit::{Bench, commit, entry, record, stream};

/// Commands per entry, each for a different stream.
const NEIGHBOURS: u64 = 200;
const ENTRIES: u64 = 60;

/// The cost of reading one stream, and then its neighbour.
fn cold_and_warm(bench: &Bench) -> (Bytes, Bytes) {
    let journal = bench.open();
    let batch = |index: u64| {
        let command = |n: u64| {
            let position = (index - 1) * NEIGHBOURS + n + 1;
            record(&format!("s-{n}"), index, 1, position)
        };
        entry(index, (0..NEIGHBOURS).map(command).collect())
    };
    commit(&journal, 0, (1..=ENTRIES).map(batch).collect());
    let journal = bench.reopen(journal);
    let cold = bytes_per_event(&journal, "s-77");
    let warm = bytes_per_event(&journal, "s-78");
    println!("per event: {} bytes stored", warm.stored);
    println!(
        "read with nothing in the cache {}, with the keys in it {}",
        cold.read, warm.read
    );
    (cold, warm)
}

#[test]
fn reading_a_stream_reads_a_compressed_block_for_each_event_and_caches_it() {
    let (cold, warm) = cold_and_warm(&Bench::rocks());
    assert!(cold.read < NEIGHBOURS * cold.stored / 10, "{}", cold.read);
    assert!(warm.read < warm.stored, "{}", warm.read);
}

#[test]
fn reading_a_stream_from_blobs_reads_its_own_events_and_not_its_neighbours() {
    let (cold, warm) = cold_and_warm(&Bench::blobs());
    // Tables hold keys only. Reading them all costs far less than the entries' payloads would.
    assert!(
        cold.read < NEIGHBOURS * cold.stored / 10,
        "{} bytes",
        cold.read
    );
    // With the keys cached, each record's only overhead is its key, checksum and stream row.
    assert!(
        warm.read >= warm.stored && warm.read < warm.stored * 2,
        "{} bytes",
        warm.read
    );
}

struct Bytes {
    stored: u64,
    read: u64,
}

fn bytes_per_event(journal: &super::super::Journal, id: &str) -> Bytes {
    let before = bytes_read();
    let records = journal.read_stream(0, &stream(id), 1, usize::MAX).unwrap();
    let read = bytes_read() - before;
    assert_eq!(u64::try_from(records.len()).unwrap(), ENTRIES);
    let stored: usize = records.iter().map(|record| record.bytes.len()).sum();
    Bytes {
        stored: u64::try_from(stored).unwrap() / ENTRIES,
        read: read / ENTRIES,
    }
}

/// Bytes that this thread has read through system calls.
fn bytes_read() -> u64 {
    let io = std::fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = io.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}
