//! Golden tests for what the wire encodes inside strings: lasting keys, and some kinds of failure.

use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::effects::EffectId;
use phalanx_actors::format::lasting::Cause;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind};
use phalanx_actors::runtime::transaction::TransactionAnswer;

use crate::protocol::*;

fn stream() -> StreamName {
    StreamName::new("account", "a-1").unwrap()
}

fn command(key: Option<&str>) -> CommandRequest {
    CommandRequest {
        idempotency_key: key.map(str::to_owned),
        ..CommandRequest::new("Deposit", "{}")
    }
}

fn encode(command: &CommandRequest) -> Bytes {
    let header = RequestHeader {
        stream: stream(),
        term: 3,
        hops: 1,
        time_left: Duration::from_secs(1),
    };
    encode_operation(&header, OperationRef::Command(command)).unwrap()
}

#[test]
fn a_lasting_key_is_sent_inside_the_key() {
    let cause = Cause {
        event_id: "account/a-1/4".to_owned(),
        correlation_id: "c".to_owned(),
        depth: 2,
        timer_due_us: Some(5),
        position: Position {
            shard: 1,
            number: 9,
        },
    };
    let id = EffectId {
        source: stream(),
        sequence: 4,
        number: 0,
    };
    let of_client = "\0{\"key\":\"k\",\"cause\":null,\"timer\":null}";
    let of_timer = concat!(
        "\0",
        r#"{"key":"k","cause":{"event_id":"account/a-1/4","correlation_id":"c","depth":2,"#,
        r#""timer_due_us":5,"position":{"shard":1,"number":9}},"#,
        r#""timer":["due",{"source":"account\u0000a-1","sequence":4,"number":0}]}"#,
    );
    for (cause, timer, packed) in [
        (None, None, of_client),
        (Some(cause), Some(("due".to_owned(), id)), of_timer),
    ] {
        let typed = command(Some("k")).lasting(cause, timer);
        let message = encode(&command(Some(packed)));
        assert_eq!(encode(&typed), message);

        let Operation::Command(received) = decode_operation(&message).unwrap().1 else {
            panic!("not a command");
        };
        assert_eq!(format!("{received:?}"), format!("{typed:?}"));
    }
}

#[test]
fn retryable_rejections_and_an_events_checksum_are_sent_inside_the_key() {
    for (checksum, field) in [(None, ""), (Some(7), r#","event_checksum":7"#)] {
        let lasting = command(Some("k")).lasting(None, None);
        let typed = lasting.mapped(vec!["early".to_owned()], checksum);
        let fields = r#""key":"k","cause":null,"timer":null,"retryable":["early"]"#;
        let key = format!("\0{{{fields}{field}}}");
        assert_eq!(encode(&typed), encode(&command(Some(&key))));
        let (_, received) = decode_operation(&encode(&typed)).unwrap();
        let sent = Operation::Command(typed);
        assert_eq!(format!("{received:?}"), format!("{sent:?}"));
    }
}

#[test]
fn a_packed_key_that_cannot_be_read_is_refused() {
    let refused = decode_operation(&encode(&command(Some("\0{"))));
    assert!(matches!(
        refused,
        Err(WireError::Impossible { what: "key" })
    ));
}

#[test]
fn a_command_without_a_key_is_never_lasting() {
    assert!(command(None).lasting(None, None).lasting.is_none());
}

/// Each kind without a code, and the failure that stands for it between nodes.
fn marked_failures() -> [(Failure, Failure); 6] {
    let by_pointer = |kind, pointer: &str| {
        let mut marked = Failure::new(FailureKind::Internal, "why");
        marked.pointer = Some(pointer.to_owned());
        (Failure::new(kind, "why"), marked)
    };
    let by_detail = |typed, detail| (typed, Failure::new(FailureKind::NotReady, detail));
    [
        by_pointer(FailureKind::Erased { is_key_used: false }, "/erased"),
        by_pointer(FailureKind::Erased { is_key_used: true }, "/erased/key"),
        by_pointer(FailureKind::ModuleFailed, "/module"),
        by_pointer(FailureKind::StateTooLarge, "/state"),
        by_detail(
            Failure::sealed(),
            "this cluster is sealed for a switch to its standby; nothing was stored",
        ),
        by_detail(
            Failure::standby(),
            "this cluster is a standby that has not been promoted; nothing was stored",
        ),
    ]
}

#[test]
fn a_kind_without_a_code_is_sent_as_a_mark_also_inside_a_transactions_answer() {
    let aborted = |failure| {
        Ok(Reply::Transaction(Box::new(TransactionAnswer::Aborted {
            item: None,
            answer: Answer::Failed(failure),
        })))
    };
    let forms: [fn(Failure) -> OperationResult; 2] = [Err, aborted];
    for form in forms {
        for (typed, marked) in marked_failures() {
            let (typed, message) = (form(typed), encode_result(2, &form(marked)).unwrap());
            assert_eq!(encode_result(2, &typed).unwrap(), message);
            let (_, received) = decode_result(&stream(), &message).unwrap();
            assert_eq!(format!("{received:?}"), format!("{typed:?}"));
        }
    }
}

#[test]
fn the_answer_to_a_leader_call_keeps_the_marks_in_its_detail() {
    for (typed, marked) in marked_failures() {
        let arrives_as = match marked.pointer {
            Some(_) => FailureKind::Internal,
            None => typed.kind,
        };
        let message = leader_calls::answer(&Err(marked));
        assert_eq!(leader_calls::answer(&Err(typed)), message);
        let received = leader_calls::read_answer(&message).unwrap_err();
        assert_eq!(received.kind, arrives_as);
    }
}
