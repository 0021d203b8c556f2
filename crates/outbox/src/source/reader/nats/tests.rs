use bytes::Bytes;
use serde_json::{Value, json};

use super::super::ReadError;
use super::api::{StoredMessage, StreamInfo};
use super::consumer::Consumer;
use super::subject_matches;

fn info(retention: &str, [messages, first, last]: [u64; 3], cluster: Value) -> StreamInfo {
    let info = json!({
        "created": "2027-01-03T00:01:08.9747152Z",
        "config": {"retention": retention},
        "state": {"messages": messages, "first_seq": first, "first_ts": "0001-01-01T00:00:00Z", "last_seq": last},
        "cluster": cluster,
    });
    serde_json::from_value(info).unwrap()
}

#[test]
fn subjects_match_with_wildcards() {
    for filter in ["a.b.c", "a.*.c", "*.*.*", "a.>", "a.b.>", ">"] {
        assert!(subject_matches(filter, "a.b.c"), "{filter}");
    }
    for filter in ["a.b", "a.*", "a.b.c.d", "a.b.c.>", "a.b.cd", "b.>"] {
        assert!(!subject_matches(filter, "a.b.c"), "{filter}");
    }
}

#[test]
fn new_trimmed_and_purged_streams_have_bounds() {
    for (state, first, end) in [([0, 0, 0], 1, 1), ([2, 4, 9], 4, 10), ([0, 10, 9], 10, 10)] {
        let bounds = info("limits", state, Value::Null).bounds().unwrap();
        assert_eq!((bounds.check(first), bounds.check(end)), (Ok(()), Ok(())));
        assert_eq!(bounds.check(first - 1), Err(ReadError::Dropped { first }));
        assert_eq!(bounds.check(end + 1), Err(ReadError::BeyondEnd { end }));
    }
}

#[test]
fn a_creation_time_after_the_first_message_is_no_identity() {
    assert!(info("limits", [0, 0, 0], Value::Null).identity().is_some());
    assert!(info("limits", [1, 1, 1], Value::Null).identity().is_none());
}

#[test]
fn streams_that_delete_consumed_messages_or_lack_a_leader_are_refused() {
    for (retention, expected) in [
        ("workqueue", "`workqueue`"),
        ("interest", "`interest`"),
        ("limits", "no leader"),
    ] {
        let error = info(retention, [1, 1, 1], json!({})).bounds().unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn a_deleted_message_is_passed_but_a_lost_delivery_is_not() {
    let mut consumer = Consumer::new("c".to_owned(), None, 5);
    let mut accept = |reply: &'static str| {
        let message = consumer.accept(async_nats::Message {
            subject: async_nats::Subject::from_static("a"),
            reply: Some(async_nats::Subject::from_static(reply)),
            payload: Bytes::new(),
            headers: None,
            status: None,
            description: None,
            length: 0,
        });
        message.map(|it| (it.offset, it.time_ms))
    };
    assert_eq!(accept("$JS.ACK.s.c.1.4.1.7000000.0"), None);
    assert_eq!(accept("$JS.ACK.s.c.1.5.1.7000000.0"), Some((5, 7)));
    assert_eq!(accept("$JS.ACK._.h.s.c.1.9.2.8000000.0"), Some((9, 8)));
    assert_eq!(accept("$JS.ACK.s.c.1.11.4.9000000.0"), None);
}

#[test]
fn a_stored_message_may_have_binary_headers_and_no_body() {
    let stored = json!({"subject": "a", "seq": 8, "hdrs": "TkFUUy8xLjANCkE6IP8NCg0K", "time": "1970-01-01T00:00:01.5Z"});
    let stored: StoredMessage = serde_json::from_value(stored).unwrap();
    let message = stored.decode().unwrap();
    assert_eq!(
        message.headers,
        [("A".to_owned(), Some(Bytes::from_static(b"\xff")))]
    );
    assert_eq!((message.time_ms, message.body), (1500, Some(Bytes::new())));
}
