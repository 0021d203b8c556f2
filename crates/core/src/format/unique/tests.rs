//! Pins the stored forms of claims, and the dependencies that a restore reads.

use super::{ClaimChange, claim_stream};
use crate::api::names::Position;
use crate::format::effects::{self, Action, Section, StoredEffect};
use crate::format::record::{
    CommandMetadata, Draft, EncodedEvents, FLAG_EFFECTS, FLAG_METADATA, Record, RecordHead,
    RecordTrailer, flag_if,
};
use crate::format::state_hash::StateHash;
use crate::format::{codec, erasure};

const CAUSE: Position = Position {
    shard: 3,
    number: 300,
};

fn head(stream: &str, event_count: u32, flags: u8) -> RecordHead<'_> {
    RecordHead {
        stream,
        first_sequence: 4,
        event_count,
        time_us: 5,
        command: "Set",
        key: "k",
        fingerprint: [7; 16],
        flags,
        traceparent: "t",
    }
}

fn sealed(draft: Draft) -> Record {
    Record::from_stored(draft.finish(99)).unwrap()
}

fn takeover() -> ClaimChange {
    ClaimChange::Listed {
        holders: vec!["a".into(), "b".into()],
        lost_at: vec![(CAUSE.shard, CAUSE.number)],
    }
}

#[test]
fn a_claim_keeps_its_name_and_its_bytes() {
    let stream = claim_stream("user", "email", "ada@x");
    assert_eq!(stream.aggregate_type(), "_unique");
    assert_eq!(
        stream.id(),
        "0af1de10f985cdf9a424a7aa70ec68b79a1b4af3f3da245dca98b3285d7702e3"
    );
    assert_eq!(
        codec::to_bytes(&takeover()).unwrap(),
        b"\x00\x02\x01a\x01b\x01\x03\xfb\x2c\x01"
    );
    assert_eq!(
        serde_json::to_string(&takeover()).unwrap(),
        r#"{"Listed":{"holders":["a","b"],"lost_at":[[3,300]]}}"#
    );
}

#[test]
fn a_takeover_depends_on_the_loss() {
    let record = |stream: &str| sealed(Draft::new(&head(stream, 1, 0), 1, &[takeover()]).unwrap());
    let claim = record(claim_stream("user", "email", "ada@x").as_str());
    assert_eq!(effects::dependencies(&claim).unwrap(), [CAUSE]);
}

/// Each bit of `parts` adds one optional part of a record.
fn draft(parts: u8, outcomes: Vec<Position>) -> Draft {
    let has = |bit: u8| parts & (1 << bit) != 0;
    let trailer = RecordTrailer {
        circumstances: CommandMetadata {
            principal: if has(0) { "ada" } else { "" },
            occurred_at_us: None,
            pairs: crate::api::metadata::Metadata::from_stored(if has(1) { "a=b\n" } else { "" }),
        },
        request_id: has(1).then_some(11),
        state: has(2).then_some(StateHash {
            state_version: 2,
            hash: 12,
        }),
    };
    let (canonical, step) = (has(3).then_some([8; 16]), has(4).then_some([9; 16]));
    let effect = StoredEffect {
        event: 1,
        action: Action::Cancel("timer".into()),
    };
    let section = Section {
        effects: Vec::from_iter(has(5).then_some(effect)),
        outcomes,
        ..Section::default()
    };
    let has_section = step.is_some() || section != Section::default();
    let flags = trailer.flags()
        | flag_if(canonical.is_some(), FLAG_METADATA)
        | flag_if(has_section, FLAG_EFFECTS);
    // Each event's value doubles as its version, to allow mixed versions.
    let mut events = [3, 3 + u16::from(has(6))];
    let events =
        EncodedEvents::of(&mut events, |it| *it, |it, out| codec::append(out, &*it)).unwrap();
    let section = has_section.then_some((&section, step));
    Draft::build(
        &head("user\0ada", 2, flags),
        &events,
        trailer,
        canonical,
        section,
    )
    .unwrap()
}

#[test]
fn an_added_dependency_changes_no_other_part_of_a_record_and_outlasts_a_purge() {
    for parts in 0..128 {
        let record = sealed(draft(parts, Vec::new()).depending_on(vec![CAUSE]).unwrap());
        assert_eq!(record, sealed(draft(parts, vec![CAUSE])), "{parts:07b}");
        let stub = erasure::stub(&record).unwrap();
        assert_eq!(effects::dependencies(&stub).unwrap(), [CAUSE]);
    }
}
