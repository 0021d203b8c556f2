//! Checks the stored form of a source, and where it continues after a restore.

use super::*;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

/// A source that has handled `count` messages. The outcome of offset `n` is at position `n + 1` of shard 1.
fn after(count: u64) -> StoredSource {
    let mut source = StoredSource::default();
    source.start_at(BTreeMap::from([(0, 0)]));
    for next in 1..=count {
        source.depend_on(&ShardPositions::from([(1, next)]));
        source.advance(0, next);
        source.take_checkpoint();
    }
    source
}

fn content_of(source: &StoredSource) -> Content {
    let mut content = Content::default();
    content.apply(source.changes("s", &Content::default()));
    content
}

fn restored(source: &StoredSource, complete: u64) -> StoredSource {
    let mut content = Content::default();
    content.apply(carry_over(&content_of(source), &[0, complete], Some("restored")).unwrap());
    StoredSource::load(&content, "s").unwrap().unwrap()
}

#[test]
fn a_restored_offset_is_never_ahead_of_the_outcomes_and_not_far_behind() {
    for count in [1, 127, 128, 300] {
        let source = after(count);
        for complete in 0..=count {
            let source = restored(&source, complete);
            assert!(source.offset(0) <= complete);
            assert!(count - source.offset(0) <= 4 * (count - complete));
            assert!(source.header.paused.is_some() && source.current.positions.is_empty());
        }
    }
}

#[test]
fn a_restore_parks_a_message_again_if_its_retry_was_lost() {
    let mut source = after(10);
    for (offset, retried_at) in [(1, None), (2, Some(8)), (3, Some(9)), (8, None)] {
        assert!(source.park(0, offset, Parking::default(), NOW));
        let entry = source.entries.get_mut(&(0, offset)).unwrap();
        entry.retried = retried_at.map(|position| ShardPositions::from([(1, position)]));
    }
    let source = restored(&source, 8);
    let parked: Vec<u64> = source.parked().map(|it| it.details.offset).collect();
    assert_eq!((source.offset(0), parked), (8, vec![1, 3]));
}

#[test]
fn parking_is_bounded_and_a_retry_makes_room() {
    let mut source = after(0);
    for offset in 0..MAX_PARKED as u64 {
        assert!(source.park(0, offset, Parking::default(), NOW));
    }
    assert!(!source.park(1, 0, Parking::default(), NOW));
    source.entries.get_mut(&(0, 7)).unwrap().retried = Some(ShardPositions::new());
    assert!(source.park(1, 0, Parking::default(), NOW));
    assert_eq!(source.entries.len(), MAX_PARKED);
}

#[test]
fn an_idle_source_takes_no_checkpoint() {
    let mut source = after(5);
    source.advance(0, 5);
    source.advance(1, 0);
    source.take_checkpoint();
    assert_eq!(source, after(5));
}

#[test]
fn a_new_start_removes_the_old_keys() {
    let mut source = after(5);
    assert!(source.park(0, 1, Parking::default(), NOW));
    source.waiting.extend([(0, 5), (0, 7), (1, 0)]);
    let mut content = content_of(&source);
    assert_eq!(StoredSource::load(&content, "s").unwrap(), Some(source));
    let changes = after(0).changes("s", &content);
    content.apply(changes);
    assert_eq!(StoredSource::load(&content, "s").unwrap(), Some(after(0)));
}

#[test]
fn stored_values_keep_their_bytes() {
    let mut source = after(1);
    let parking = Parking {
        reason: "r".to_owned(),
        awaits: Awaits::Event,
        lanes: vec![Lane::ALL],
    };
    assert!(source.park(0, 0, parking, NOW));
    source.waiting.extend([(0, 1), (0, 3)]);
    let changes = source.changes("s", &Content::default()).into_iter();
    let lines: Vec<String> = changes
        .map(|(key, value)| format!("{key} {}", value.unwrap()))
        .collect();
    let expected = [
        r#"source-checkpoint/s/0 {"number":1,"offsets":{"0":1},"positions":{"1":1}}"#,
        r#"source-checkpoint/s/start {"number":0,"offsets":{"0":0},"positions":{}}"#,
        concat!(
            r#"source-parked/s/0-0 {"message":{"id":"0-0","partition":0,"offset":0,"reason":"r","#,
            r#""parked_at":"1970-01-01T00:00:00Z"},"awaits":"event","lanes":[[0,0,0,0]],"retried":null}"#,
        ),
        "source-waiting/s/0 [0,[1,3]]",
        r#"source/s {"topic":null,"identity":null,"paused":null,"truncated":null,"timeline":null}"#,
    ];
    assert_eq!(lines, expected);
}

#[test]
fn an_entry_of_an_earlier_release_waits_for_an_operator() {
    let stored = concat!(
        r#"{"message":{"id":"0-0","partition":0,"offset":0,"reason":"r","#,
        r#""parked_at":"1970-01-01T00:00:00Z"},"retried":null}"#,
    );
    let entry: ParkedEntry = serde_json::from_str(stored).unwrap();
    assert_eq!((entry.awaits, entry.lanes), (Awaits::Operator, vec![]));
}

#[test]
fn a_restore_remembers_the_skipped_messages_since_a_seek_may_read_any_again() {
    let mut source = after(10);
    for offset in [1, 9] {
        assert!(source.park(0, offset, Parking::default(), NOW));
        source.skip(0, offset);
    }
    let source = restored(&source, 8);
    let kept: Vec<(u32, u64)> = source.entries.keys().copied().collect();
    assert_eq!((kept, source.parked().count()), (vec![(0, 1), (0, 9)], 0));
}

#[test]
fn a_restore_reads_an_evicted_message_again_if_its_retry_was_lost() {
    for (mut source, expected) in [(after(10), 4), (restored(&after(10), 10), 5)] {
        assert!(source.park(0, 5, Parking::default(), NOW));
        source.entries.get_mut(&(0, 5)).unwrap().retried = Some(ShardPositions::from([(1, 11)]));
        for offset in 0..MAX_PARKED as u64 {
            assert!(source.park(1, offset, Parking::default(), NOW));
        }
        source.take_checkpoint();
        assert_eq!(source.highest_position(1), 11);
        assert_eq!(restored(&source, 11).offset(0), 10);
        assert_eq!(restored(&source, 10).offset(0), expected);
    }
}

#[test]
fn a_restore_waits_for_the_unapplied_messages_that_it_reads_again() {
    let mut source = after(10);
    source.waiting.insert((0, 10));
    for offset in [1, 9] {
        assert!(source.park(0, offset, Parking::default(), NOW));
    }
    assert_eq!(
        restored(&source, 8).waiting,
        BTreeSet::from([(0, 9), (0, 10)])
    );
}

#[test]
fn the_stored_waiting_offsets_are_bounded_and_cover_every_partition() {
    let mut source = after(0);
    for partition in 0..32_u32 {
        source
            .waiting
            .extend((0..1000_u64).map(|offset| (partition, offset)));
    }
    let waiting = restored(&source, 0).waiting;
    assert_eq!(waiting.len(), MAX_STORED_WAITING);
    assert_eq!(waiting.last(), Some(&(31, 499)));
}

#[test]
fn a_seek_holds_when_a_restore_falls_back_to_an_earlier_checkpoint() {
    let mut source = StoredSource::default();
    source.start_at([(0, 5), (1, 5), (2, 5)].into());
    source.advance(0, 7);
    source.depend_on(&[(0, 100)].into());
    source.waiting.insert((0, 7));
    for (partition, offset) in [(0, 20), (0, 15), (1, 2), (2, 9)] {
        source.seek(partition, offset);
        source.take_checkpoint();
    }
    assert!(source.waiting.is_empty());
    source.rewind(&[99]);
    assert_eq!([0, 1, 2].map(|it| source.offset(it)), [5, 2, 9]);
    // The messages whose outcomes were lost are read again, but not the skipped ones after them.
    source.advance(0, 7);
    assert_eq!(source.offset(0), 15);
}
