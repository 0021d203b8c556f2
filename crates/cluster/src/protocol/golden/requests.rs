//! Golden tests for every variant of a forwarded request.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use phalanx_actors::metadata::MetadataBuf;
use phalanx_actors::names::StreamName;
use phalanx_actors::presentation::Identity;
use phalanx_actors::replay::history::{At, Comparison, EventForm};
use phalanx_actors::request::{CommandRequest, Origin, Precondition};
use phalanx_actors::runtime::audience::Audience;
use phalanx_actors::runtime::transaction::TransactionEnvelope;

use super::{Golden, lines};
use crate::protocol::*;

fn deposit() -> CommandRequest {
    CommandRequest::new("Deposit", r#"{"amount_cents":5}"#)
}

fn plain() -> Vec<Operation> {
    let command = |precondition, full: bool| {
        Operation::Command(CommandRequest {
            idempotency_key: full.then(|| "key".to_owned()),
            precondition,
            representation: full,
            dry_run: !full,
            traceparent: full.then(|| "00-trace".into()),
            ..deposit()
        })
    };
    vec![
        command(Precondition::Any, true),
        command(Precondition::AtSequence(7), false),
        command(Precondition::Exists, false),
        command(Precondition::Absent, false),
        command(Precondition::Never, false),
        Operation::Read,
        Operation::History {
            from_sequence: 7,
            limit: 100,
            form: EventForm::Upcast,
        },
        Operation::Past(At::Sequence(7)),
        Operation::Past(At::Time(Timestamp::new(1_700_000_000, 5).unwrap())),
    ]
}

fn comparisons_and_origins() -> Vec<Operation> {
    let told = |principal: Option<&str>, us: Option<i64>| {
        let time = us.map(|us| Timestamp::from_microsecond(us).unwrap());
        Operation::Command(CommandRequest {
            idempotency_key: Some("key".to_owned()),
            representation: true,
            origin: Origin::said(principal.map(str::to_owned), time),
            ..deposit()
        })
    };
    let what_if = Bytes::from_static(b"{\"insert\":[]}");
    vec![
        Operation::Compare(Comparison::Between {
            from: 3,
            to: 70_000,
        }),
        Operation::Compare(Comparison::WhatIf(what_if)),
        told(Some("ada"), Some(1_700_000_000_000_005)),
        told(None, Some(-5)),
        told(Some("ada"), None),
    ]
}

fn with_request_ids() -> impl Iterator<Item = Operation> {
    comparisons_and_origins()
        .into_iter()
        .filter_map(|asked| match asked {
            Operation::Command(command) => Some(Operation::Command(CommandRequest {
                request_id: Some(0x0102_0304_0506_0708),
                ..command
            })),
            _ => None,
        })
}

fn header() -> RequestHeader {
    RequestHeader {
        stream: StreamName::new("account", "a-1").unwrap(),
        term: 300,
        hops: 1,
        time_left: Duration::from_millis(4_500),
    }
}

fn assert_reads_as(message: &Bytes, sent: &Operation) {
    let (read, found) = decode_operation(message).unwrap();
    assert_eq!(read, header());
    assert_eq!(format!("{found:?}"), format!("{sent:?}"));
}

fn assert_pinned(name: &str, sent: &Operation) {
    let mut golden = Golden::version(11);
    let written = encode_operation(&header(), sent.borrowed()).unwrap();
    assert_reads_as(&golden.check(name, &written), sent);
    golden.end();
}

#[test]
fn reads_keep_their_bytes_and_every_short_form_of_a_command_is_read() {
    let all = plain()
        .into_iter()
        .chain(comparisons_and_origins())
        .chain(with_request_ids());
    for (at, sent) in all.enumerate() {
        let name = format!("question.{at}");
        if matches!(sent, Operation::Command(_)) {
            let (.., stored) = lines().find(|(_, found, _)| *found == name).unwrap();
            assert_reads_as(&stored, &sent);
        } else {
            assert_pinned(&name, &sent);
        }
    }
}

#[test]
fn a_read_of_stored_events_keeps_its_bytes() {
    let sent = Operation::History {
        from_sequence: 7,
        limit: 100,
        form: EventForm::Stored,
    };
    let mut golden = Golden::version(12);
    let written = encode_operation(&header(), sent.borrowed()).unwrap();
    assert_reads_as(&golden.check("question.stored", &written), &sent);
    golden.end();
}

#[test]
fn a_command_keeps_its_bytes() {
    let Some(Operation::Command(mut command)) = with_request_ids().last() else {
        panic!("no command");
    };
    command.is_internal = true;
    command.request_digest = Some([7; 16]);
    assert_pinned("question.trusted", &Operation::Command(command));
}

#[test]
fn metadata_precedes_a_command_or_a_transaction() {
    let mut golden = Golden::version(12);
    let request = deposit().with_metadata(MetadataBuf::new([("reason", "refund")]).unwrap());
    let transaction = TransactionEnvelope::new(request.clone());
    for (name, sent) in [
        ("question.metadata.command", Operation::Command(request)),
        (
            "question.metadata.transaction",
            Operation::Transaction(transaction),
        ),
    ] {
        let written = encode_operation(&header(), sent.borrowed()).unwrap();
        assert_reads_as(&golden.check(name, &written), &sent);
    }
    golden.end();
}

#[test]
fn a_clients_read_keeps_its_bytes() {
    let ada = Identity::named("ada")
        .role("teller")
        .claim("tenant", ["acme"]);
    let sent = Operation::ClientRead(Audience::new(Some(ada.into()), true), Some(7));
    assert_pinned("question.client_read", &sent);
}
