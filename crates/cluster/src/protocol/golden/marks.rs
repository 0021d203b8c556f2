//! Golden tests for what the wire encodes inside strings: lasting keys, and some kinds of failure.

use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::effects::EffectId;
use phalanx_actors::format::lasting::Cause;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind};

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
fn retryable_rejections_are_sent_inside_the_key() {
    let lasting = command(Some("k")).lasting(None, None);
    let typed = lasting.with_retryable(vec!["early".to_owned()]);
    let key = concat!(
        "\0",
        r#"{"key":"k","cause":null,"timer":null,"retryable":["early"]}"#
    );
    assert_eq!(encode(&typed), encode(&command(Some(key))));
    let (_, received) = decode_operation(&encode(&typed)).unwrap();
    let sent = Operation::Command(typed);
    assert_eq!(format!("{received:?}"), format!("{sent:?}"));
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

#[test]
fn a_typed_failure_is_sent_as_a_kind_and_a_pointer() {
    let pointing = |kind, pointer: &str, detail: &str| Failure {
        pointer: Some(pointer.to_owned()),
        ..Failure::new(kind, detail)
    };
    let too_large = RequestError::StateTooLarge {
        detail: "x".to_owned(),
    };
    let unstorable = pointing(FailureKind::Internal, "/events/0", "x");
    for (typed, released) in [
        (too_large, pointing(FailureKind::Internal, "/state", "x")),
        (RequestError::Plain(unstorable.clone()), unstorable),
    ] {
        assert_eq!(typed.kind(), released.kind);
        let message = encode_result(2, &Ok(Reply::Answer(Answer::Failed(released)))).unwrap();
        assert_eq!(encode_result(2, &Err(typed.clone())).unwrap(), message);
        let received = decode_result(&stream(), &message).unwrap().1.unwrap_err();
        assert_eq!(format!("{received:?}"), format!("{typed:?}"));
    }
}
