//! Golden tests for the bytes of every message between nodes, in each protocol version.
//!
//! `tests/golden/protocol_<version>.txt` has a line for each message variant. Never edit the lines of a released
//! version: a node of that release writes and reads exactly these bytes. To change a message, add a protocol version
//! and put the new lines in that version's file.

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
pub(crate) use harness::golden::Golden;
use jiff::Timestamp;
use phalanx_actors::names::Position;
use phalanx_actors::replay::history::RecordedEvent;
use phalanx_net::handshake::{PROTOCOL_MAX, PROTOCOL_MIN};
use phalanx_net::rpc::transport::CallKind;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::*;

fn check_housekeeping<T>(golden: &mut Golden, name: &str, value: &T)
where
    T: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let stored = golden.check(name, &housekeeping(value).unwrap());
    assert_eq!(read_housekeeping::<T>(&stored).unwrap(), *value, "{name}");
}

/// Counts a message's variants by finding the first index that `read` rejects.
pub(crate) fn forms(read: impl Fn(&[u8]) -> Result<(), CodecError>) -> u32 {
    let unknown = |place: &u8| {
        let read = read(std::slice::from_ref(place));
        read.is_err_and(|error| error.to_string().contains("expected variant index"))
    };
    (0..250).find(unknown).unwrap().into()
}

fn raw(json: &str) -> Box<RawValue> {
    RawValue::from_string(json.to_owned()).unwrap()
}

fn recorded() -> RecordedEvent {
    RecordedEvent {
        event_type: "MoneyDeposited".into(),
        sequence_number: 7,
        position: Position {
            shard: 6,
            number: 300,
        },
        time: Timestamp::from_microsecond(1_700_000_000_000_005).unwrap(),
        schema_version: 2,
        stored_version: None,
        data: raw("{\"amount_cents\":5}"),
        command: String::new(),
        causation_id: "cause".to_owned(),
        correlation_id: "all".to_owned(),
        traceparent: String::new(),
        principal: String::new(),
        occurred_at: None,
        metadata: Default::default(),
        module_version: None,
    }
}

/// The names of the golden lines that pin a call's request and response. A new `CallKind` does not compile until it is
/// listed here, and `every_kind_of_call_is_pinned` fails until its lines are in a golden file.
fn pins(kind: CallKind) -> &'static [&'static str] {
    match kind {
        CallKind::Command | CallKind::Read | CallKind::History | CallKind::Past => {
            &["question.0", "said.0"]
        }
        CallKind::Status => &["status.ask", "status.answer"],
        CallKind::Transfer => &["transfer.ask", "transfer.moved"],
        // The request is empty.
        CallKind::Drain => &["drain.answer"],
        CallKind::Undrain => &["undrain.answer"],
        CallKind::Ping => &["ping.ask", "ping.answer.0"],
        CallKind::Relay => &["relay.ask", "relay.answer.0"],
        CallKind::Reshape => &["reshape.ask", "reshape.answer.0"],
        CallKind::Copies => &["copies.ask", "copies.answer"],
        CallKind::Records => &["records.ask", "records.answer.1"],
        CallKind::Query => &["query.ask", "query.answer"],
        CallKind::Stream => &["stream.ask"],
        CallKind::Vote | CallKind::PreVote => &["vote.ask", "vote.answer"],
        CallKind::Append => &["append.ask", "append.answer.0"],
        CallKind::TakeOver => &["take_over.ask", "take_over.answer.0"],
    }
}

fn lines() -> impl Iterator<Item = (u32, &'static str, Bytes)> {
    (PROTOCOL_MIN..=PROTOCOL_MAX).flat_map(|version| {
        let lines = Golden::version(version).lines.lines();
        lines.map(move |line| {
            let (name, hex) = line.split_once(' ').unwrap();
            let pairs = hex.as_bytes().chunks(2);
            let byte =
                |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
            (version, name, pairs.map(byte).collect::<Vec<u8>>().into())
        })
    })
}

#[test]
fn every_kind_of_call_is_pinned() {
    let kinds: Vec<CallKind> = (0..=u8::MAX).filter_map(CallKind::from_byte).collect();
    assert!(kinds.len() >= 14, "{kinds:?}");
    for kind in kinds {
        for pin in pins(kind) {
            assert!(lines().any(|(_, name, _)| name == *pin), "{kind:?}: {pin}");
        }
    }
}

#[test]
fn every_form_of_a_question_and_of_an_answer_is_pinned() {
    let mut questions = BTreeSet::new();
    // Response variant 7 is retired. No supported version sends it, so it has no golden line.
    let mut said = BTreeSet::from([7]);
    for (_, name, bytes) in lines() {
        if name.starts_with("question.") {
            questions.insert(super::requests::form(&bytes));
        } else if name.starts_with("said.") {
            said.insert(super::responses::form(&bytes));
        }
    }
    let all = |forms: u32| (0..forms).collect::<BTreeSet<u32>>();
    assert_eq!(questions, all(super::requests::forms()));
    assert_eq!(said, all(super::responses::forms()));
}

mod housekeeping;
mod marks;
mod requests;
mod responses;
mod status;
mod transactions;
