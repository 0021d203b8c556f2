//! Past snapshots, and how the journal finds the streams that need snapshots.

use phalanx_actors::replay::ports::Journal as _;

use super::super::format::rows;
use super::super::{Journal, MemoryDisk};
use super::kit::{Bench, commit, entry, history, record, stream};

#[test]
fn the_last_past_snapshot_within_a_bound_reads_back() {
    for bench in Bench::all() {
        let journal = bench.open();
        for (id, at) in [("a", 10), ("a", 20), ("a", 300), ("a-1", 15), ("0", 5)] {
            journal.save_past_snapshot(0, &stream(id), at, format!("{id} {at}").into());
        }
        journal.save_snapshot(0, &stream("a"), "newest".into());
        journal.remove_past_snapshot(0, &stream("a"), 20);
        let journal = bench.reopen(journal);
        let read = |shard, until| {
            journal
                .read_past_snapshot(shard, &stream("a"), until)
                .unwrap()
        };
        assert_eq!(read(0, 9), None);
        assert_eq!(read(0, 10), Some((10, "a 10".into())));
        assert_eq!(read(0, 299), Some((10, "a 10".into())));
        assert_eq!(read(0, u64::MAX), Some((300, "a 300".into())));
        assert_eq!(read(1, u64::MAX), None);
        let newest = journal.read_snapshot(0, &stream("a")).unwrap();
        assert_eq!(newest, Some("newest".into()));
    }
}

/// Commits one record per stream, with the given event count.
fn commit_streams(journal: &Journal, streams: impl Iterator<Item = (String, u32)>) {
    let mut position = 1;
    let records = streams.map(|(id, events)| {
        position += u64::from(events);
        record(&id, 1, events, position - u64::from(events))
    });
    commit(journal, 0, vec![entry(0, records.collect())]);
}

#[test]
fn the_indexer_and_the_search_find_only_long_streams() {
    for bench in Bench::all() {
        let journal = bench.open();
        journal.due_snapshots().set_interval(8);
        let short = (0..3_000).map(|n| (format!("b-{n}"), 1));
        let others = [("a", 8), ("c", 7), ("d", 19)].map(|(id, n)| (id.to_owned(), n));
        commit_streams(&journal, short.chain(others));
        journal.shutdown();
        let long = [(stream("a"), 8), (stream("d"), 19)];
        let due = journal.due_snapshots().take().streams.into_iter();
        let due: Vec<_> = due.map(|((_, stream), last)| (stream, last)).collect();
        assert_eq!(due, long);

        let (mut found, mut next, mut steps) = (Vec::new(), Some(Vec::new()), 0);
        while let Some(from) = next {
            let step = journal.find_long_stream(0, &from, 8).unwrap();
            found.extend(step.found);
            (next, steps) = (step.next, steps + 1);
        }
        assert_eq!(found, long);
        assert_eq!(steps, 4, "one step ends among the short streams");
    }
}

#[test]
fn the_search_leaves_the_index_out_of_the_block_cache() {
    let bench = Bench::rocks();
    let journal = bench.open();
    commit_streams(&journal, (0..500).map(|n| (format!("b-{n}"), 1)));
    let journal = bench.reopen(journal);
    let search = || journal.find_long_stream(0, &[], 8).map(|it| it.next);
    assert_eq!(search().unwrap(), None);
    assert!(crate::disk::blocking::from_memory(search).is_none());
}

#[test]
fn the_list_of_due_streams_is_bounded() {
    let journal = Bench::memory(MemoryDisk::inline()).open();
    journal.due_snapshots().set_interval(1);
    commit_streams(&journal, (0..17_000).map(|n| (n.to_string(), 1)));
    let due = journal.due_snapshots().take();
    assert_eq!((due.streams.len(), due.has_overflowed), (16_384, true));
}

#[test]
fn damage_that_a_background_read_meets_leaves_the_shard_in_service() {
    let disk = MemoryDisk::inline();
    let journal = Bench::memory(disk.clone()).open();
    commit(&journal, 0, history(10, 1));
    disk.lose_log_row(&rows::log_key(0, 3, 0));
    journal.peek_stream(0, &stream("a-0"), 1, 10).unwrap_err();
    journal.shard_health(0).unwrap();
    journal.read_stream(0, &stream("a-0"), 1, 10).unwrap_err();
    assert!(journal.is_damaged(0));
}
