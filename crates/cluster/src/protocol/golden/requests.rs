//! Golden tests for every variant of a forwarded request.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, Comparison};
use phalanx_actors::request::{CommandRequest, Origin, Precondition};
use phalanx_actors::runtime::envelope::CommandEnvelope;

use super::Golden;
use crate::protocol::*;

fn plain() -> Vec<Request> {
    let command = |precondition, full: bool| {
        Request::Command(CommandRequest {
            command: "Deposit".to_owned(),
            body: Bytes::from_static(b"{\"amount_cents\":5}"),
            idempotency_key: full.then(|| "key".to_owned()),
            key_is_new: false,
            request_id: None,
            precondition,
            representation: full,
            dry_run: !full,
            traceparent: full.then(|| "00-trace".into()),
            origin: None,
        })
    };
    vec![
        command(Precondition::Any, true),
        command(Precondition::AtSequence(7), false),
        command(Precondition::Exists, false),
        command(Precondition::Absent, false),
        command(Precondition::Never, false),
        Request::Read,
        Request::History {
            from_sequence: 7,
            limit: 100,
        },
        Request::Past(At::Sequence(7)),
        Request::Past(At::Time(Timestamp::new(1_700_000_000, 5).unwrap())),
    ]
}

fn comparisons_and_origins() -> Vec<Request> {
    let told = |principal: Option<&str>, us: Option<i64>| {
        let time = us.map(|us| Timestamp::from_microsecond(us).unwrap());
        Request::Command(CommandRequest {
            command: "Deposit".to_owned(),
            body: Bytes::from_static(b"{\"amount_cents\":5}"),
            idempotency_key: Some("key".to_owned()),
            key_is_new: false,
            request_id: None,
            precondition: Precondition::Any,
            representation: true,
            dry_run: false,
            traceparent: None,
            origin: Origin::said(principal.map(str::to_owned), time),
        })
    };
    let what_if = Bytes::from_static(b"{\"insert\":[]}");
    vec![
        Request::Compare(Comparison::Between {
            from: 3,
            to: 70_000,
        }),
        Request::Compare(Comparison::WhatIf(what_if)),
        told(Some("ada"), Some(1_700_000_000_000_005)),
        told(None, Some(-5)),
        told(Some("ada"), None),
    ]
}

fn with_request_ids() -> impl Iterator<Item = Request> {
    comparisons_and_origins()
        .into_iter()
        .filter_map(|asked| match asked {
            Request::Command(command) => Some(Request::Command(CommandRequest {
                request_id: Some(0x0102_0304_0506_0708),
                ..command
            })),
            _ => None,
        })
}

#[test]
fn requests_of_version_5() {
    let mut golden = Golden::version(5);
    let heading = RequestHeader {
        stream: StreamName::new("account", "a-1").unwrap(),
        term: 300,
        hops: 1,
        time_left: Duration::from_millis(4_500),
    };
    let all = plain()
        .into_iter()
        .chain(comparisons_and_origins())
        .chain(with_request_ids());
    for (at, asked) in all.enumerate() {
        assert_eq!(asked.question().known_since(), 5);
        let written = question(&heading, asked.question(), 5).unwrap();
        let stored = golden.check(&format!("question.{at}"), &written);
        let (read, found) = read_question(&stored).unwrap();
        assert_eq!(
            (read, format!("{found:?}")),
            (heading.clone(), format!("{asked:?}"))
        );
    }
    golden.end();
}

#[test]
fn a_trusted_command_needs_version_8() {
    use crate::protocol::requests::{decode, encode};

    let mut golden = Golden::version(8);
    let heading = RequestHeader {
        stream: StreamName::new("account", "a-1").unwrap(),
        term: 300,
        hops: 1,
        time_left: Duration::from_millis(4_500),
    };
    let Some(Request::Command(request)) = with_request_ids().last() else {
        panic!("no command");
    };
    let mut envelope = CommandEnvelope::new(request);
    envelope.is_internal = true;
    assert_eq!(OperationRef::Command(&envelope).known_since(), 8);
    envelope.request_digest = Some([7; 16]);
    let written = encode(&heading, OperationRef::Command(&envelope)).unwrap();
    let (_, found) = decode(&golden.check("question.trusted", &written)).unwrap();
    let sent = Operation::Command(envelope);
    assert_eq!(format!("{found:?}"), format!("{sent:?}"));
    golden.end();
}

#[test]
fn only_a_read_that_must_be_presented_needs_version_10() {
    use phalanx_actors::presentation::Identity;
    use phalanx_actors::runtime::audience::Audience;

    let mut golden = Golden::version(10);
    let heading = RequestHeader {
        stream: StreamName::new("account", "a-1").unwrap(),
        term: 300,
        hops: 1,
        time_left: Duration::from_millis(4_500),
    };
    let ada = Identity::named("ada")
        .role("teller")
        .claim("tenant", ["acme"]);
    let sent = Operation::ClientRead(Audience::new(Some(ada.into()), true), Some(7));
    assert_eq!(sent.borrowed().for_protocol(9).known_since(), 10);
    let written = encode_operation(&heading, sent.borrowed()).unwrap();
    let (_, found) = decode_operation(&golden.check("question.client_read", &written)).unwrap();
    assert_eq!(format!("{found:?}"), format!("{sent:?}"));
    golden.end();

    let plain = Operation::ClientRead(Audience::new(None, false), None);
    assert_eq!(plain.borrowed().known_since(), 5);
    assert!(matches!(
        plain.borrowed().for_protocol(9),
        OperationRef::Read
    ));
}
