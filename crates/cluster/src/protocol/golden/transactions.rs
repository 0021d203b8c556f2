//! Golden tests for a forwarded transaction and every variant of its response.

use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{
    Accepted, Answer, CommandRequest, EventView, Failure, FailureKind, Origin,
};
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_actors::runtime::types::InvalidTransaction;

use super::{Golden, raw};
use crate::protocol::*;

fn account(id: &str) -> StreamName {
    StreamName::new("account", id).unwrap()
}

fn named() -> TransactionEnvelope {
    let occurred_at = Timestamp::from_microsecond(5).unwrap();
    TransactionEnvelope::new(CommandRequest {
        command: "MoveMoney".to_owned(),
        idempotency_key: Some("key".to_owned()),
        request_id: Some(0x0102_0304_0506_0708),
        representation: true,
        dry_run: false,
        traceparent: Some("00-trace".into()),
        origin: Origin::said(Some("ada".to_owned()), Some(occurred_at)),
        request_digest: Some([7; 16]),
        ..list().request
    })
}

fn list() -> TransactionEnvelope {
    TransactionEnvelope::new(CommandRequest {
        dry_run: true,
        ..CommandRequest::new("", "{}")
    })
}

fn accepted() -> TransactionAnswer {
    let position = Position {
        shard: 6,
        number: 300,
    };
    let result = |id: &str, created, events: Vec<EventView>| Accepted {
        stream: account(id),
        sequence_number: 7,
        position,
        created,
        replayed: true,
        events: events.into(),
    };
    let event = EventView {
        event_type: "MoneyDeposited".into(),
        sequence_number: 7,
        data: Some(raw("{}")),
    };
    TransactionAnswer::Accepted {
        position,
        replayed: true,
        results: vec![
            result("acme!a-1", true, vec![event]),
            result("acme!a-2", false, Vec::new()),
        ],
    }
}

fn answers() -> Vec<TransactionAnswer> {
    let why = || "why".to_owned();
    let aborted = |index: Option<usize>, answer| TransactionAnswer::Aborted {
        item: index.map(|index| (index, account("acme!a-2"))),
        answer,
    };
    let rejected = Answer::Rejected {
        code: "no".to_owned(),
        detail: why(),
        fields: serde_json::Map::from_iter([("max".to_owned(), 5.into())]),
    };
    let mismatch = Answer::SequenceMismatch {
        current_sequence_number: 9,
    };
    let mut malformed = Failure::new(FailureKind::MalformedBody, "why");
    malformed.pointer = Some("/a".to_owned());
    vec![
        accepted(),
        aborted(None, rejected),
        aborted(Some(1), mismatch),
        aborted(Some(2), Answer::Failed(malformed.clone())),
        TransactionAnswer::KeyReused,
        TransactionAnswer::TooLarge {
            bytes: 70_000,
            limit: 300,
        },
        TransactionAnswer::Invalid(InvalidTransaction::Unknown(why())),
        TransactionAnswer::Invalid(InvalidTransaction::CrossPartition(why())),
        TransactionAnswer::Invalid(InvalidTransaction::InvalidId {
            index: Some(3),
            detail: why(),
        }),
        TransactionAnswer::Invalid(InvalidTransaction::Failed {
            index: None,
            failure: malformed,
        }),
    ]
}

#[test]
fn transactions_keep_their_bytes() {
    let mut golden = Golden::version(11);
    let heading = RequestHeader {
        stream: account("acme!a-1"),
        term: 300,
        hops: 1,
        time_left: Duration::from_millis(4_500),
    };
    for (name, envelope, stores) in [("named", named(), true), ("list", list(), false)] {
        let sent = Operation::Transaction(envelope);
        let operation = sent.borrowed();
        assert_eq!(operation.stores(), stores);
        let written = encode_operation(&heading, operation).unwrap();
        let stored = golden.check(&format!("question.transaction.{name}"), &written);
        let (read, found) = decode_operation(&stored).unwrap();
        assert_eq!(read, heading);
        assert_eq!(format!("{found:?}"), format!("{sent:?}"));
    }
    golden.end();
}

#[test]
fn answers_to_transactions_keep_their_bytes() {
    let mut golden = Golden::version(11);
    let stream = account("acme!a-1");
    for (at, answer) in answers().into_iter().enumerate() {
        let sent: OperationResult = Ok(Reply::Transaction(Box::new(answer)));
        let written = encode_result(3, &sent).unwrap();
        let stored = golden.check(&format!("said.transaction.{at}"), &written);
        let (node, read) = decode_result(&stream, &stored).unwrap();
        assert_eq!((node, format!("{read:?}")), (3, format!("{sent:?}")));
    }
    golden.end();
}
