//! Golden tests for every variant of a response to a forwarded request.

use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::history::{Compared, HistoryPage, RecordedEvent};
use phalanx_actors::request::{Accepted, Answer, EventView, Failure, FailureKind, StateView};

use super::{Golden, raw, recorded};
use crate::protocol::*;

fn answers() -> Vec<Response> {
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
        Response::Answer(Answer::Accepted(Accepted {
            stream: stream.clone(),
            sequence_number: 7,
            position,
            created: true,
            replayed: false,
            events: vec![event].into(),
        })),
        Response::Answer(Answer::Rejected {
            code: "insufficient-funds".to_owned(),
            detail: "why".to_owned(),
            fields: serde_json::Map::from_iter([("balance_cents".to_owned(), 5.into())]),
        }),
        Response::Answer(Answer::SequenceMismatch {
            current_sequence_number: 9,
        }),
        Response::Answer(Answer::State(StateView {
            stream,
            sequence_number: 7,
            position,
            state: raw("{\"open\":true}"),
            term: 300,
            charge: None,
        })),
        Response::Answer(Answer::NotFound),
        Response::Answer(Answer::KeyReused),
        Response::NotHere {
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
        Response::Answer(Answer::Failed(Failure {
            kind,
            detail: "why".to_owned(),
            retry_after: Some(Duration::from_millis(1_500)),
            pointer: Some("/amount_cents".to_owned()),
        }))
    }));
    all
}

fn comparisons_and_histories() -> Vec<Response> {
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
        Response::Compared(Compared {
            before: view(6, "{\"open\":true}"),
            after: view(7, "{\"open\":false}"),
            events: vec![between],
        }),
        Response::History(HistoryPage {
            events: vec![recorded("ada", Some(5)), recorded("", None)],
            next_sequence: None,
        }),
        Response::failed(FailureKind::Hypothesis, "why"),
        Response::History(HistoryPage {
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
fn responses_of_version_5() {
    let mut golden = Golden::version(5);
    let stream = StreamName::new("account", "a-1").unwrap();
    let (answers, histories) = (answers(), comparisons_and_histories());
    for (at, answer) in answers.iter().chain(&histories).enumerate() {
        let written = said(3, answer, 5).unwrap();
        let stored = golden.check(&format!("said.{at}"), &written);
        let (node, read) = read_said(&stream, &stored).unwrap();
        assert_eq!((node, format!("{read:?}")), (3, format!("{answer:?}")));
    }
    golden.end();
}
