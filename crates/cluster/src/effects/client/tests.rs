//! Pins the wire format of effect RPCs. JSON pins the variant and field names, which bincode omits.

use harness::golden::Golden;
use phalanx_actors::format::codec;
use phalanx_answers::effects::Breaker;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;

#[track_caller]
fn pinned<T: Serialize + DeserializeOwned>(message: Value, bytes: &[u8]) {
    let message: T = serde_json::from_value(message).unwrap();
    assert_eq!(codec::to_bytes(&message).unwrap(), bytes);
}

#[test]
fn calls_keep_their_bytes() {
    let (step, wait) = (json!({"Event": ["a\0b", 3]}), Duration::from_secs(2));
    let id = json!({"source": "a\0b", "sequence": 4, "number": 5});
    let filter = json!({"aggregate_type": "a", "aggregate_id": "b", "principal": "p"});
    let search = json!({"filter": filter, "from": [6], "limit": 7});
    pinned::<Call>(
        json!({"List": ["Parked", [6], 7, ()]}),
        b"\0\x01\x01\x06\x07",
    );
    pinned::<Call>(
        json!({"Follow": [step, wait, ()]}),
        b"\x01\0\x03a\0b\x03\x02\0",
    );
    pinned::<Call>(
        json!({"Resolve": [id, "Retry", ()]}),
        b"\x02\x03a\0b\x04\x05\0",
    );
    pinned::<Call>(json!({"Pause": [true, ()]}), b"\x03\x01");
    pinned::<Call>(
        json!({"Inspect": [step, wait, true, ()]}),
        b"\x04\0\x03a\0b\x03\x02\0\x01",
    );
    pinned::<Call>(json!({"Reject": [id, ()]}), b"\x05\x03a\0b\x04\x05");
    pinned::<Call>(
        json!({"Scheduled": [search, ()]}),
        b"\x06\x01\x01a\x01\x01b\x01\x01p\x01\x06\x07",
    );
    pinned::<Call>(json!({"ResolveAll": ["Discard", ()]}), b"\x07\x01");
    pinned::<Call>(json!({"Steps": [step, ()]}), b"\x08\0\x03a\0b\x03");
    pinned::<Call>(json!({"Calls": ()}), b"\x09");
    pinned::<[Listing; 2]>(json!(["Pending", {"Of": "a\0b"}]), b"\0\x02\x03a\0b");
    pinned::<Step>(json!({"Key": ["a\0b", "k"]}), b"\x01\x03a\0b\x01k");
}

#[test]
fn replies_to_operators_keep_their_bytes() {
    let counts = json!({"ready": 2, "timers": 3, "parked": 4, "paused": true});
    let page = json!({"effects": [], "next": [6], "counts": counts});
    pinned::<Page>(page, b"\0\x01\x01\x06\x02\x03\x04\x01");
    pinned::<[Resolved; 3]>(json!(["Done", "NotFound", "NotParked"]), b"\0\x01\x02");
    let outcome = json!({"target": "a\0b", "sequence_number": 2, "position": {"shard": 3, "number": 4},
        "created": true, "events": ["E"]});
    pinned::<Outcome>(outcome, b"\x03a\0b\x02\x03\x04\x01\x01\x01E\0");
    let scheduled = json!({"schedule": "s\0t", "target": "a\0b", "command": "C", "body": "{}",
        "due_us": 2, "is_parked": true});
    let found = json!({"schedules": [[[6], scheduled]]});
    pinned::<Found>(
        found,
        b"\x01\x01\x06\x03s\0t\x03a\0b\x01C\x02{}\x04\0\x01\0",
    );
    let status =
        json!({"name": "n", "has_handler": true, "breaker": "open", "in_flight": 3, "waiting": 4});
    pinned::<NodeCalls>(json!([7, [status]]), b"\x07\x01\x01n\x01\x02\x03\x04\0");
    pinned::<[Breaker; 2]>(json!(["closed", "half-open"]), b"\0\x01");
}

#[test]
fn replies_about_sagas_keep_their_bytes() {
    let step = json!({"Event": ["a\0b", 3]});
    let courses = json!([{"Settled": [step]}, "Unsettled"]);
    pinned::<[Course; 2]>(courses, b"\0\x01\0\x03a\0b\x03\x01");
    let reports = json!(["Unsettled", "Missing", {"Receipt": "c"}]);
    pinned::<[Report; 3]>(reports, b"\0\x01\x02\x01\x01c");
    let sent = json!({"command": step, "done": step});
    let events = json!({"Events": {"last_position": 4, "last_sequence": 5, "sent": [sent]}});
    pinned::<Report>(
        events,
        b"\x03\x04\x05\0\x01\0\x03a\0b\x03\x01\0\x03a\0b\x03\0",
    );
    let stored = json!(["Missing", {"Receipt": {"time_us": 2}}]);
    pinned::<[Stored; 2]>(stored, b"\0\x01\x04\0");
    let delivery =
        json!({"target": "c\0d", "command": {"name": "C", "body": "{}"}, "precondition": "Any"});
    let effect = json!({"id": {"source": "a\0b", "sequence": 2, "number": 3}, "position": 4, "time_us": 3,
        "delivery": delivery, "correlation_id": "c", "principal": "p", "traceparent": "t", "depth": 7});
    let events = json!({"Events": {"time_us": 2, "first_sequence": 5, "last_sequence": 6,
        "sent": [{"effect": effect, "is_open": true}]}});
    let bytes = b"\x02\x04\x05\x06\0\x01\x03a\0b\x02\x03\x04\x06\
        \x03c\0d\x01C\x02{}\0\0\0\0\0\x01c\x01p\x01t\x07\0\x01";
    pinned::<Stored>(events, bytes);
}

#[test]
fn messages_about_rejected_effects_keep_their_bytes() {
    fn written<T: Serialize + DeserializeOwned>(message: Value) -> Vec<u8> {
        codec::to_bytes(&serde_json::from_value::<T>(message).unwrap()).unwrap()
    }
    let id = json!({"source": "a\0b", "sequence": 4, "number": 5});
    let entry = json!({"id": id, "rejection": {"code": "c", "time_us": 1, "resend": 3}});
    let page = json!({"effects": [entry], "next": [6], "count": 7});
    let mut golden = Golden::version(12);
    for (name, bytes) in [
        (
            "rejected.ask",
            written::<Call>(json!({"Rejected": [[6], 7, ()]})),
        ),
        ("rejected.answer", written::<RejectedPage>(page)),
        (
            "acknowledge.ask",
            written::<Call>(json!({"Acknowledge": [id, ()]})),
        ),
        ("resend.ask", written::<Call>(json!({"Resend": [id, ()]}))),
        (
            "resend.refusals",
            written::<[NotResent; 3]>(json!(["NotListed", "Paused", "Purged"])),
        ),
    ] {
        golden.check(&format!("effects.{name}"), &bytes);
    }
    golden.end();
}
