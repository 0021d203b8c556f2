//! Golden tests for every variant of a response to a forwarded request.

use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::metadata::MetadataBuf;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::history::{Compared, HistoryPage, RecordedEvent};
use phalanx_actors::request::{Accepted, Answer, EventView, Failure, FailureKind, StateView};
use phalanx_net::leader_cache::LeaderHint;

use super::{Golden, raw, recorded};
use crate::protocol::Reply;
use crate::protocol::responses::{decode, encode};

fn answers() -> Vec<Reply> {
    let stream = StreamName::new("account", "a-1").unwrap();
    let position = Position {
        shard: 6,
        number: 300,
    };
    let event = EventView {
        event_type: "MoneyDeposited".into(),
        sequence_number: 7,
        data: Some(raw("{\"amount_cents\":5}")),
    };
    let mut all = vec![
        Reply::Answer(Answer::Accepted(Accepted {
            stream: stream.clone(),
            sequence_number: 7,
            position,
            created: true,
            replayed: false,
            events: vec![event].into(),
        })),
        Reply::Answer(Answer::Rejected {
            code: "insufficient-funds".to_owned(),
            detail: "why".to_owned(),
            fields: serde_json::Map::from_iter([("balance_cents".to_owned(), 5.into())]),
        }),
        Reply::Answer(Answer::SequenceMismatch {
            current_sequence_number: 9,
        }),
        Reply::Answer(Answer::State(StateView {
            stream,
            sequence_number: 7,
            position,
            state: raw("{\"open\":true}"),
            term: 300,
            charge: None,
        })),
        Reply::Answer(Answer::NotFound),
        Reply::Answer(Answer::KeyReused),
        Reply::NotHere {
            leader: Some(LeaderHint { node: 3, term: 301 }),
            reason: "why".to_owned(),
        },
    ];
    let kinds = [
        FailureKind::MalformedBody,
        FailureKind::UnknownAggregateType,
        FailureKind::UnknownCommand,
        FailureKind::Overloaded,
        FailureKind::NoLeader,
        FailureKind::ShuttingDown,
        FailureKind::NotReady,
        FailureKind::OutcomeUnknown,
        FailureKind::StorageFull,
        FailureKind::Quarantined,
        FailureKind::Internal,
    ];
    all.extend(kinds.into_iter().map(|kind| {
        let mut failure = Failure::new(kind, "why");
        failure.retry_after = Some(Duration::from_millis(1_500));
        failure.pointer = Some("/amount_cents".to_owned());
        Reply::Answer(Answer::Failed(failure))
    }));
    all
}

fn comparisons_and_histories() -> Vec<Reply> {
    let view = |sequence_number, json: &str| StateView {
        stream: StreamName::new("account", "a-1").unwrap(),
        sequence_number,
        position: Position {
            shard: 6,
            number: 300,
        },
        state: raw(json),
        term: 300,
        charge: None,
    };
    let between = EventView {
        event_type: "MoneyDeposited".into(),
        sequence_number: 7,
        data: None,
    };
    let recorded = |principal: &str, us: Option<i64>| RecordedEvent {
        principal: principal.to_owned(),
        occurred_at: us.map(|us| Timestamp::from_microsecond(us).unwrap()),
        ..recorded()
    };
    vec![
        Reply::Compared(Compared {
            before: view(6, "{\"open\":true}"),
            after: view(7, "{\"open\":false}"),
            events: vec![between],
        }),
        Reply::History(HistoryPage {
            events: vec![recorded("ada", Some(5)), recorded("", None)],
            next_sequence: None,
        }),
        Reply::Answer(Answer::Failed(Failure::new(FailureKind::Hypothesis, "why"))),
        Reply::History(HistoryPage {
            events: vec![
                RecordedEvent {
                    command: "Deposit".to_owned(),
                    ..recorded("ada", None)
                },
                recorded("", Some(7)),
            ],
            next_sequence: Some(70_000),
        }),
    ]
}

#[test]
fn responses_keep_their_bytes() {
    let mut golden = Golden::version(11);
    let stream = StreamName::new("account", "a-1").unwrap();
    let (answers, histories) = (answers(), comparisons_and_histories());
    for (at, answer) in answers.iter().chain(&histories).enumerate() {
        let written = encode(3, answer).unwrap();
        let stored = golden.check(&format!("said.{at}"), &written);
        let (node, read) = decode(&stream, &stored).unwrap();
        assert_eq!((node, format!("{read:?}")), (3, format!("{answer:?}")));
    }
    golden.end();
}

#[test]
fn a_history_with_metadata_keeps_its_bytes() {
    let mut golden = Golden::version(12);
    let event = RecordedEvent {
        metadata: MetadataBuf::new([("reason", "refund")]).unwrap(),
        module_version: Some(3),
        stored_version: Some(1),
        ..recorded()
    };
    let answer = Reply::History(HistoryPage {
        events: vec![event, recorded()],
        next_sequence: None,
    });
    let stored = golden.check("said.metadata", &encode(3, &answer).unwrap());
    let (_, read) = decode(&StreamName::new("account", "a-1").unwrap(), &stored).unwrap();
    assert_eq!(format!("{read:?}"), format!("{answer:?}"));
    golden.end();
}
