//! Checks how offsets move, and when a source stops.

use super::*;
use crate::source::reader::{Bounds, Message};
use crate::store::Content;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;

fn topic(identity: &str, partitions: u32, first: u64, end: u64) -> Topic {
    let bounds = |partition| Bounds {
        partition,
        first,
        end,
        high_watermark: end,
    };
    Topic {
        identity: Some(identity.to_owned()),
        partitions: (0..partitions).map(bounds).collect(),
        unavailable: std::collections::BTreeMap::new(),
        degraded: None,
    }
}

/// A source whose only partition has the offsets 0 to 3.
fn started(start: SourceStart) -> Progress {
    let mut progress = Progress::new("s", &SourceSettings::default(), StoredSource::default());
    progress.settings.start = start;
    progress.observe(&topic("a", 1, 0, 4));
    progress.described_at = Some(Instant::now());
    progress
}

fn message(offset: u64) -> Message {
    Message {
        offset,
        time_ms: 7,
        key: None,
        headers: Vec::new(),
        body: None,
    }
}

fn next_batch(progress: &mut Progress) -> Vec<SourceMessage> {
    let fetched = Fetched {
        messages: (0..3).map(message).collect(),
        last: Some(message(2).fingerprint()),
        next: 4,
        end: 4,
    };
    progress.advance(0, &fetched)
}

#[test]
fn the_offset_waits_for_a_rejected_message_until_it_is_parked() {
    let mut progress = started(SourceStart::Earliest);
    let rejected = || MessageOutcome::Retryable {
        reason: "not-open".to_owned(),
        detail: "Ada".to_owned(),
        targets: Vec::new(),
    };
    let batch = next_batch(&mut progress);
    assert_eq!(
        progress.record(&batch[0], MessageOutcome::Handled, NOW),
        Ok(false)
    );
    let waiting = progress.record(&batch[1], rejected(), NOW);
    assert_eq!(waiting.unwrap_err().0, SourceState::Waiting);
    assert_eq!(
        progress.record(&batch[2], MessageOutcome::Handled, NOW),
        Ok(false)
    );
    let batch = next_batch(&mut progress);
    assert_eq!((batch.len(), progress.stored.offset(0)), (1, 1));

    progress.settings.retry_for_s = Some(0);
    let failing = progress.record(&batch[0], MessageOutcome::Unavailable(String::new()), NOW);
    assert_eq!(failing.unwrap_err().0, SourceState::Failing);
    assert_eq!(progress.record(&batch[0], rejected(), NOW), Ok(true));
    assert!(next_batch(&mut progress).is_empty());
    assert_eq!(progress.stored.offset(0), 4);
    assert_eq!(progress.stored.parked().next().unwrap().reason, "not-open");
}

#[test]
fn latest_applies_once_and_not_to_added_partitions() {
    let mut progress = started(SourceStart::Latest);
    progress.observe(&topic("a", 2, 0, 9));
    assert_eq!([0, 1].map(|it| progress.stored.offset(it)), [4, 0]);
}

#[test]
fn dropped_offsets_stop_the_source_until_the_gap_is_accepted() {
    let mut progress = started(SourceStart::Earliest);
    progress.record_read_error(0, ReadError::Dropped { first: 3 });
    assert!(progress.status().reason.unwrap().contains("offsets 0 to 2"));
    assert_eq!(progress.gap(), progress.status().reason);
    progress.skip_dropped(&topic("a", 1, 3, 4));
    assert_eq!(progress.gap(), None);
    assert_ne!(progress.status().state, SourceState::Stopped);
    assert_eq!(progress.stored.offset(0), 3);
}

#[test]
fn other_settings_stop_the_source_but_keep_its_state() {
    let mut progress = started(SourceStart::Latest);
    let mut stored = progress.stored.clone();
    for (name, identity, is_replaced) in [("other", "a", true), ("", "b", true), ("", "a", false)] {
        progress.settings.topic = name.to_owned();
        progress.observe(&topic(identity, 1, 0, 9));
        assert_eq!(progress.replaced().is_some(), is_replaced);
        stored.header.recreated = identity == "b";
        assert_eq!(progress.stored, stored);
    }
}

#[test]
fn a_truncated_topic_stays_stopped_when_it_grows_again() {
    let mut progress = started(SourceStart::Latest);
    progress.record_read_error(0, ReadError::BeyondEnd { end: 1 });
    progress.observe(&topic("a", 1, 0, 9));
    let status = progress.status();
    assert_eq!((status.state, status.lag), (SourceState::Stopped, None));
    progress.restart(&topic("a", 1, 0, 9));
    assert_eq!((progress.replaced(), progress.stored.offset(0)), (None, 0));
}

#[test]
fn the_default_id_keeps_its_form() {
    let mut progress = started(SourceStart::Earliest);
    progress.settings.topic = "t".to_owned();
    assert_eq!(
        next_batch(&mut progress)[2].default_id(),
        "t/0/2/7/2d06800538d394c2"
    );
}

#[test]
fn the_identity_that_follows_an_unknown_one_is_adopted() {
    let mut progress = started(SourceStart::Latest);
    progress.observe(&Topic {
        identity: None,
        ..topic("a", 1, 0, 9)
    });
    progress.observe(&topic("b", 1, 0, 9));
    assert_eq!((progress.replaced(), progress.stored.offset(0)), (None, 4));
    progress.observe(&topic("c", 1, 0, 9));
    assert!(progress.replaced().is_some());
}

#[test]
fn a_skipped_message_is_left_out_when_its_offset_is_read_again() {
    let mut progress = started(SourceStart::Earliest);
    assert!(progress.stored.park(0, 1, Parking::default(), NOW));
    progress.stored.skip(0, 1);
    let offsets: Vec<u64> = next_batch(&mut progress)
        .iter()
        .map(|it| it.offset)
        .collect();
    assert_eq!((offsets, progress.status().parked), (vec![0, 2], 0));
}

#[test]
fn a_recreated_topic_stays_stopped_when_its_identity_becomes_unknown() {
    let unknown = Topic {
        identity: None,
        ..topic("b", 1, 0, 9)
    };
    let mut progress = started(SourceStart::Latest);
    // The identity of a topic that the settings named by mistake does not count.
    progress.settings.topic = "other".to_owned();
    progress.observe(&topic("b", 1, 0, 9));
    progress.settings.topic.clear();
    progress.observe(&unknown);
    assert_eq!(progress.gap(), None);

    progress.observe(&topic("a", 1, 0, 9));
    progress.observe(&topic("b", 1, 0, 9));
    let mut content = Content::default();
    content.apply(progress.stored.changes("s", &Content::default()));
    let stored = StoredSource::load(&content, "s").unwrap().unwrap();
    let next_leader = Progress::new("s", &progress.settings, stored);
    for mut progress in [progress, next_leader] {
        progress.observe(&unknown);
        assert!(progress.gap().unwrap().contains("created again"));
        progress.restart(&unknown);
        assert_eq!((progress.gap(), progress.stored.offset(0)), (None, 0));
    }
}

#[test]
fn waiting_messages_that_the_broker_deletes_are_parked() {
    let mut progress = started(SourceStart::Earliest);
    let rejected = MessageOutcome::Retryable {
        reason: "not-open".to_owned(),
        detail: String::new(),
        targets: Vec::new(),
    };
    let batch = next_batch(&mut progress);
    progress.record(&batch[0], rejected, NOW).unwrap_err();
    for message in &batch[1..] {
        progress
            .record(message, MessageOutcome::Postponed, NOW)
            .unwrap();
    }
    progress
        .record(&batch[2], MessageOutcome::Handled, NOW)
        .unwrap();
    assert!(progress.mark_waiting(0, &batch));
    assert!(!progress.mark_waiting(0, &batch));
    let mut fetched = Fetched {
        messages: vec![message(0)],
        last: None,
        next: 1,
        end: 4,
    };
    assert_eq!(progress.park_deleted(0, &fetched, NOW), Ok(false));

    fetched.messages.clear();
    fetched.next = 4;
    for offset in 0..MAX_PARKED as u64 {
        assert!(progress.stored.park(1, offset, Parking::default(), NOW));
    }
    let full = progress.park_deleted(0, &fetched, NOW);
    assert_eq!(full.unwrap_err().0, SourceState::Stopped);
    progress.stored.entries.clear();
    assert_eq!(progress.park_deleted(0, &fetched, NOW), Ok(true));
    assert!(progress.advance(0, &fetched).is_empty());
    let parked: Vec<u64> = progress
        .stored
        .parked()
        .map(|it| it.details.offset)
        .collect();
    assert_eq!((parked, progress.stored.offset(0)), (vec![0, 1], 4));
}

#[test]
fn accepting_a_gap_forgets_the_waiting_messages_in_it() {
    let mut progress = started(SourceStart::Earliest);
    let batch = next_batch(&mut progress);
    assert!(progress.mark_waiting(0, &batch));
    progress.skip_dropped(&topic("a", 1, 2, 4));
    assert_eq!(progress.stored.waiting, BTreeSet::from([(0, 2)]));
    progress.restart(&topic("b", 1, 0, 4));
    assert!(progress.stored.waiting.is_empty());
}

#[test]
fn the_highest_message_read_is_stored_even_if_the_offset_is_before_it() {
    let mut progress = started(SourceStart::Earliest);
    next_batch(&mut progress);
    let shorter = Fetched {
        messages: vec![message(0)],
        last: Some(message(0).fingerprint()),
        next: 1,
        end: 4,
    };
    progress.advance(0, &shorter);
    let header = serde_json::to_string(&progress.stored.header).unwrap();
    let expected = r#""last_read":{"0":{"offset":2,"time_ms":7,"checksum":38082}}"#;
    assert!(header.contains(expected), "{header}");
    progress.restart(&topic("a", 1, 0, 4));
    assert_eq!(progress.message_to_verify(0, false), None);
}
