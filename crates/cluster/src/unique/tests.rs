//! Pins the calls between leaders and the stored progress of passes.

use phalanx_actors::Aggregate as _;
use phalanx_actors::format::codec;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::testkit::given;
use phalanx_answers::modules::{Duplicate, UniqueStatus};
use serde::Serialize;
use serde_json::json;

use super::Call;
use super::claims::Holding;
use super::progress::{self, Finding, Pass, PassChange, PassLog, Passes};
use crate::routing::calls::{Reply, ServiceCall as _};

/// The bytes of [`pass`] for version 3.
const PASS: &[u8] = b"\x01\x02\x03\x01\x01z\x04\x00\x01\x01\x01a\x01\x01e\x01b\x00";

fn bytes(value: &impl Serialize) -> Vec<u8> {
    codec::to_bytes(value).unwrap()
}

fn pass(version: u64, is_done: bool) -> Pass {
    Pass {
        timeline: 1,
        signature: 2,
        version,
        after: Some("z".into()),
        checked: 4,
        is_done,
        is_covered: true,
        findings: vec![Finding {
            id: "a".into(),
            duplicate: Some(("e".into(), "b".into())),
        }],
        has_more: false,
    }
}

fn advanced(shard: u32, pass: Pass, has_changed: bool) -> PassChange {
    PassChange::Advanced {
        aggregate_type: "u".into(),
        shard,
        shards: 2,
        pass,
        has_changed,
    }
}

#[test]
fn the_calls_and_their_replies_keep_their_bytes() {
    assert_eq!(Call::SERVICE, "unique");
    let holds = Call::Holds {
        aggregate: StreamName::new("u", "a").unwrap(),
        claim: StreamName::new("_unique", "f").unwrap(),
        signature: 9,
        reply: Reply::default(),
    };
    assert_eq!(bytes(&holds), b"\x00\x03u\0a\x09_unique\0f\x09");
    assert_eq!(bytes(&Holding::Has), b"\x00");
    assert_eq!(bytes(&Holding::Lacks(7)), b"\x01\x07");

    assert_eq!(bytes(&Call::Status(Reply::default())), b"\x01");
    let duplicate = Duplicate {
        unique: "e".into(),
        ids: ["a".into(), "b".into()],
    };
    let status = UniqueStatus {
        aggregate_type: "u".into(),
        takes_values: true,
        unfinished_shards: vec![5],
        checked: 9,
        duplicates: [duplicate].into(),
        unreadable: ["q".to_owned()].into(),
        has_more: false,
    };
    assert_eq!(
        bytes(&status),
        b"\x01u\x01\x01\x05\x09\x01\x01e\x01a\x01b\x01\x01q\x00"
    );
}

#[test]
fn the_events_and_the_state_of_the_passes_keep_their_bytes() {
    assert_eq!(progress::stream().as_str(), "_unique_passes\0all");
    let (mut passes, change) = (Passes::new(), advanced(1, pass(3, false), true));
    assert_eq!(
        bytes(&change),
        [&b"\x00\x01u\x01\x02"[..], PASS, &b"\x01"[..]].concat()
    );
    PassLog::evolve(&mut passes, &change);
    assert_eq!(
        bytes(&passes),
        [&b"\x01\x01u\x01\x01"[..], PASS, &b"\x01"[..]].concat()
    );
    // Other nodes read the state as JSON.
    let shard = json!({
        "timeline": 1, "signature": 2, "version": 3, "after": "z", "checked": 4, "is_done": false,
        "is_covered": true, "findings": [{"id": "a", "duplicate": ["e", "b"]}], "has_more": false,
    });
    assert_eq!(
        json!(passes),
        json!({"u": {"shards": {"1": shard}, "has_changed": true}})
    );

    let dropped = PassChange::Dropped {
        aggregate_type: "u".into(),
        shard: 1,
    };
    assert_eq!(bytes(&dropped), b"\x01\x01u\x01");
    PassLog::evolve(&mut passes, &dropped);
    assert!(passes.is_empty());
}

#[test]
fn a_missing_claim_counts_until_all_shards_are_done_with_one_version() {
    let mut passes = Passes::new();
    for (change, has_changed) in [
        (advanced(0, pass(1, true), false), false),
        (advanced(1, pass(1, true), false), false),
        (advanced(0, pass(2, true), true), true),
        (advanced(1, pass(2, false), false), true),
        (advanced(1, pass(3, true), false), true),
        (advanced(0, pass(3, true), false), false),
    ] {
        PassLog::evolve(&mut passes, &change);
        assert_eq!(json!(passes)["u"]["has_changed"], has_changed, "{change:?}");
    }
}

#[test]
fn a_successor_inherits_the_passes_once_and_repeats_those_with_findings() {
    let inherited = PassChange::Inherited {
        from: 1,
        from_shards: 2,
        timeline: 9,
        shards: 4,
    };
    assert_eq!(bytes(&inherited), b"\x02\x01\x02\x09\x04");
    let clean = Pass {
        findings: Vec::new(),
        ..pass(3, true)
    };
    let history = [advanced(0, clean, false), advanced(1, pass(3, true), false)];
    given::<PassLog>([history[0].clone()])
        .when(inherited.clone())
        .then([]);
    given::<PassLog>(history.clone())
        .when(inherited.clone())
        .then([inherited.clone()])
        .when(inherited.clone())
        .then([]);

    let mut passes = Passes::new();
    for change in history.iter().chain([&inherited]) {
        PassLog::evolve(&mut passes, change);
    }
    let shards = &passes["u"].shards;
    assert!(
        shards
            .values()
            .all(|it| it.timeline == 9 && it.is_covered && it.findings.is_empty())
    );
    let progress = Vec::from_iter(shards.values().map(|it| (it.is_done, it.checked)));
    assert_eq!(progress, [(true, 4), (false, 0), (true, 0), (false, 0)]);
}

#[test]
fn a_claim_in_a_shard_that_does_not_serve_keeps_that_refusal() {
    assert_eq!(
        super::not_stored(Failure::sealed()).kind,
        FailureKind::Sealed
    );
    assert_eq!(
        super::not_stored(Failure::standby()).kind,
        FailureKind::Standby
    );
}
