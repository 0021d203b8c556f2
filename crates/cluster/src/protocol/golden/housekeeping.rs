//! Golden tests for the messages that manage the cluster or read from other replicas.

use std::collections::BTreeSet;

use jiff::Timestamp;
use phalanx_actors::format::record::{Draft, Record, RecordHead};
use phalanx_base::settings::values::roles::Role;
use phalanx_net::rpc::transport::CallKind;
use phalanx_net::status::{
    Drained, MembershipChangeOutcome, MembershipStatus, MoveError, Moved, StaysDrained, Undrained,
    UndrainedShard,
};

use super::{Golden, check_housekeeping};
use crate::membership::cache::MembershipSnapshot;
use crate::membership::members::{MemberState, MembersState};
use crate::protocol::*;

#[test]
fn transfers_drains_and_membership_changes() {
    let mut golden = Golden::version(11);
    check_housekeeping(&mut golden, "transfer.ask", &(3_u32, 2_u64));
    let moved = Moved {
        shard: 3,
        from: 1,
        to: 2,
        term: 300,
    };
    let reason = || "why".to_owned();
    let (shard, node, to, leader) = (3, 2, 2, 1);
    let errors = [
        MoveError::NoShard { shard, shards: 2 },
        MoveError::NoMember { node },
        MoveError::NoLeader { shard },
        MoveError::Unreachable {
            node,
            reason: reason(),
            unasked: false,
        },
        MoveError::Refused {
            shard,
            leader,
            reason: reason(),
        },
        MoveError::Elsewhere { shard, to, leader },
        MoveError::TooSlow { shard, to },
    ];
    check_housekeeping::<Result<Moved, MoveError>>(
        &mut golden,
        "transfer.moved",
        &Ok(moved.clone()),
    );
    for (at, error) in errors.into_iter().enumerate() {
        let name = format!("transfer.error.{at}");
        check_housekeeping::<Result<Moved, MoveError>>(&mut golden, &name, &Err(error));
    }
    let drained = Drained {
        node: 1,
        draining: true,
        moved: vec![moved],
        kept: vec![UndrainedShard {
            shard: 4,
            reason: reason(),
        }],
    };
    check_housekeeping(&mut golden, "drain.answer", &drained);
    check_housekeeping(
        &mut golden,
        "reshape.ask",
        &(3_u32, BTreeSet::from([1_u64, 2, 4])),
    );
    let outcomes: [Result<MembershipChangeOutcome, String>; 4] = [
        Ok(MembershipChangeOutcome::Done),
        Ok(MembershipChangeOutcome::Unfinished { reason: reason() }),
        Ok(MembershipChangeOutcome::HandOver { to: vec![2, 4] }),
        Err(reason()),
    ];
    for (at, outcome) in outcomes.iter().enumerate() {
        check_housekeeping(&mut golden, &format!("reshape.answer.{at}"), outcome);
    }
    golden.end();
}

#[test]
fn how_a_drain_is_taken_back() {
    let mut golden = Golden::version(11);
    let undrained = Undrained {
        node: 2,
        draining: false,
        was_draining: true,
    };
    let node = 2;
    let answers: [Result<Undrained, StaysDrained>; 3] = [
        Ok(undrained),
        Err(StaysDrained::Leaving { node }),
        Err(StaysDrained::Stopping { node }),
    ];
    check_housekeeping(&mut golden, "undrain.answer", &answers[0]);
    for (at, refused) in answers[1..].iter().enumerate() {
        check_housekeeping(&mut golden, &format!("undrain.error.{at}"), refused);
    }
    golden.end();
}

#[test]
fn committed_events() {
    let mut golden = Golden::version(11);
    let wanted = vec![(0, Some(70_000)), (3, None)];
    let wait_ms = 5_000;
    check_housekeeping(
        &mut golden,
        "copies.ask",
        &ReplicasRequest { wanted, wait_ms },
    );
    let copies = vec![(0, 70_001), (3, 0)];
    check_housekeeping(&mut golden, "copies.answer", &ReplicasResponse { copies });
    let ask = RecordsRequest {
        shard: 3,
        after: 70_000,
        max_bytes: 65_536,
    };
    check_housekeeping(&mut golden, "records.ask", &ask);
    let record = |number: u64| {
        let head = RecordHead {
            stream: "account\0a-1",
            first_sequence: number,
            event_count: 1,
            time_us: 5,
            command: "Deposit",
            key: "k",
            fingerprint: [7; 16],
            flags: 0,
            traceparent: "",
        };
        let bytes = Draft::new(&head, 1, &["event"]).unwrap().finish(number);
        Record::from_stored(bytes).unwrap()
    };
    for (at, numbers) in [0..0, 1..3].into_iter().enumerate() {
        let answer = RecordsResponse {
            committed: 70_001,
            records: numbers.map(record).collect(),
        };
        let name = format!("records.answer.{at}");
        let stored = golden.check(&name, &records(&answer).unwrap());
        assert_eq!(read_records(&stored).unwrap(), answer);
    }
    golden.end();
}

#[test]
fn a_ping_and_its_answers() {
    let mut golden = Golden::version(11);
    let member = MemberState {
        address: "host-4:1".to_owned(),
        zone: "east".to_owned(),
        incarnation: "0198c0de".to_owned(),
        standing: MembershipStatus::Leaving,
    };
    let members = MembersState {
        nodes: [(4, member)].into(),
        removed: [1].into(),
        roles: [(4, [Role::Command].into())].into(),
    };
    let sequence = 300_u64;
    check_housekeeping(&mut golden, "ping.ask", &sequence);
    let time = Timestamp::from_microsecond(1_700_000_000_000_005).unwrap();
    let snapshot = MembershipSnapshot { sequence, members };
    for (at, news) in [None, Some(snapshot)].into_iter().enumerate() {
        let written = pong(news.as_ref(), time).unwrap();
        let stored = golden.check(&format!("ping.answer.{at}"), &written);
        assert_eq!(read_pong(&stored).unwrap(), (news, Some(time)));
    }
    golden.end();
}

#[test]
fn a_question_that_is_handed_on_and_its_answers() {
    let mut golden = Golden::version(11);
    let relayed = Relayed {
        to: 300,
        kind: CallKind::Transfer as u8,
        within_ms: 4_000,
        request: b"asked".to_vec(),
    };
    check_housekeeping(&mut golden, "relay.ask", &relayed);
    let unanswered = Unanswered {
        reason: "away".to_owned(),
        unasked: true,
    };
    for (at, answer) in [Ok(b"said".to_vec()), Err(unanswered)].iter().enumerate() {
        check_housekeeping(&mut golden, &format!("relay.answer.{at}"), answer);
    }
    golden.end();
}
