//! The `.bin` files are response bodies of Kafka 4.4, in version 10 of `Fetch` and `Metadata`.

use bytes::{BufMut as _, Bytes};
use proptest::collection;
use proptest::prelude::{any, proptest};

use super::super::{Fetched, ReadError};
use super::batches::Batches;
use super::requests::{FetchResponse, parse_fetch, parse_topic_id};

/// Two records per codec from the Java client 4.4, and then from librdkafka 2.16. Each key names its producer.
const CODECS: &[u8] = include_bytes!("tests/codecs.bin");
/// Producer X aborts offsets 0 and 2, commits 5, aborts 7 and leaves 10 open. Producer Y commits 1. Offset 9 is a
/// tombstone outside any transaction, and the others are markers.
const TRANSACTIONS: &[u8] = include_bytes!("tests/transactions.bin");

fn recorded(response: &'static [u8]) -> Batches {
    match parse_fetch(Bytes::from_static(response), 10).unwrap() {
        FetchResponse::Batches(batches) => batches,
        other => panic!("{other:?}"),
    }
}

fn offsets(fetched: &Fetched) -> Vec<u64> {
    fetched.messages.iter().map(|it| it.offset).collect()
}

fn put_varint(out: &mut Vec<u8>, value: usize) {
    let mut rest = value * 2;
    while rest >= 0x80 {
        out.push((rest as u8) | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

/// A record with a timestamp delta of 1, and neither a key nor headers.
fn record(offset_delta: u8, body: &[u8]) -> Vec<u8> {
    let mut fields = vec![0, 2, offset_delta * 2, 1];
    put_varint(&mut fields, body.len());
    fields.put_slice(body);
    fields.push(0);
    let mut out = Vec::new();
    put_varint(&mut out, fields.len());
    [out, fields].concat()
}

/// A batch that spans ten offsets and the timestamps 100 to 200.
fn batch(base: u64, attributes: u16, count: i32, records: &[u8]) -> Vec<u8> {
    let mut checked = attributes.to_be_bytes().to_vec();
    checked.put_i32(9);
    checked.put_i64(100);
    checked.put_i64(200);
    checked.put_bytes(0xff, 14);
    checked.put_i32(count);
    checked.put_slice(records);
    let mut out = base.to_be_bytes().to_vec();
    out.put_i32(checked.len() as i32 + 9);
    out.put_slice(&[0, 0, 0, 0, 2]);
    out.put_u32(crc32c::crc32c(&checked));
    [out, checked].concat()
}

fn decode(batches: &[Vec<u8>], offset: u64) -> Result<Fetched, ReadError> {
    let batches = Batches {
        bytes: Bytes::from(batches.concat()),
        ..Batches::default()
    };
    batches.decode(offset)
}

#[test]
fn every_codec_of_java_and_librdkafka_is_read() {
    let fetched = recorded(CODECS).decode(0).unwrap();
    assert_eq!(offsets(&fetched), Vec::from_iter(0..16_u64));
    for (index, message) in fetched.messages.into_iter().enumerate() {
        let client = ["java", "librdkafka"][index / 8];
        let codec = ["gzip", "snappy", "lz4", "zstd"][index / 2 % 4];
        assert_eq!(message.key.unwrap(), format!("{client} {codec}"));
        assert_eq!(message.body.unwrap(), "x".repeat(35_000));
    }
}

#[test]
fn only_committed_messages_are_read_from_any_offset() {
    for offset in 0..=10 {
        let fetched = recorded(TRANSACTIONS).decode(offset).unwrap();
        let mut expected: Vec<u64> = vec![1, 5, 9];
        expected.retain(|it| *it >= offset);
        assert_eq!(offsets(&fetched), expected);
        assert_eq!((fetched.next, fetched.end), (10, 10));
    }
}

#[test]
fn null_values_and_repeated_headers_are_read() {
    let message = recorded(TRANSACTIONS).decode(9).unwrap().messages.remove(0);
    let headers = [("h", Some("1")), ("null", None), ("h", Some("2"))];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.map(Bytes::from)));
    assert_eq!(message.headers, headers);
    assert_eq!((message.time_ms, message.body), (1234, None));
}

#[test]
fn a_partial_last_batch_is_left_for_the_next_fetch() {
    let mut batches = recorded(TRANSACTIONS);
    for length in (0..batches.bytes.len()).rev() {
        batches.bytes.truncate(length);
        let fetched = batches.clone().decode(0).unwrap();
        let rest = recorded(TRANSACTIONS).decode(fetched.next).unwrap();
        assert_eq!([offsets(&fetched), offsets(&rest)].concat(), [1, 5, 9]);
    }
}

#[test]
fn gaps_and_empty_batches_of_a_compacted_topic_are_passed() {
    let records = [record(2, b"a"), record(5, b"b")].concat();
    let log = [batch(10, 0, 2, &records), batch(40, 1, 0, &[])];
    for (offset, expected) in [(0, vec![12_u64, 15]), (13, vec![15]), (16, vec![])] {
        let fetched = decode(&log, offset).unwrap();
        assert_eq!((offsets(&fetched), fetched.next), (expected, 50));
    }
}

#[test]
fn log_append_time_replaces_the_time_of_the_producer() {
    for (attributes, expected) in [(0, 101_i64), (8, 200)] {
        let fetched = decode(&[batch(0, attributes, 1, &record(0, b""))], 0).unwrap();
        assert_eq!(fetched.messages[0].time_ms, expected);
    }
}

#[test]
fn a_damaged_batch_is_reported_after_the_messages_before_it() {
    let mut log = [0, 10, 20].map(|base| batch(base, 0, 1, &record(0, b"a")));
    log[1][30] ^= 1;
    let fetched = decode(&log, 0).unwrap();
    assert_eq!((offsets(&fetched), fetched.next), (vec![0], 10));
    let error = decode(&log[1..], 10).unwrap_err().to_string();
    assert!(error.contains("offset 10 cannot be read"), "{error}");
}

#[test]
fn a_large_batch_is_returned_in_parts() {
    let records = [record(0, &vec![0; 5 << 20]), record(1, b"a")].concat();
    let log = [batch(0, 0, 2, &records), batch(10, 0, 0, &[])];
    for (offset, next) in [(0, 1), (1, 20)] {
        let fetched = decode(&log, offset).unwrap();
        assert_eq!((offsets(&fetched), fetched.next), (vec![offset], next));
    }
}

#[test]
fn decompression_is_bounded() {
    let frame = zstd::bulk::compress(&vec![0; 1 << 20], 1).unwrap();
    let snappy_length = vec![0xff_u8, 0xff, 0xff, 0x7f];
    for (codec, data) in [(4, frame.repeat(65)), (2, snappy_length)] {
        let error = decode(&[batch(0, codec, 1, &data)], 0).unwrap_err();
        assert!(error.to_string().contains("64 MiB"), "{error}");
    }
}

#[test]
fn a_response_without_topics_is_a_throttle() {
    let response = Bytes::from_static(&[0, 0, 0, 9, 0, 0, 0, 0]);
    let response = parse_fetch(response, 6).unwrap();
    assert!(matches!(response, FetchResponse::Throttled(time) if time.as_millis() == 9));
}

#[test]
fn a_replaced_message_fails_verification_but_a_compacted_one_passes() {
    let original = batch(10, 0, 1, &record(2, b"a"));
    let read = decode(std::slice::from_ref(&original), 10)
        .unwrap()
        .last
        .unwrap();
    let verify = |bytes: Vec<u8>| {
        let batches = Batches {
            bytes: Bytes::from(bytes),
            ..Batches::default()
        };
        batches.verify(read)
    };
    assert_eq!(verify(original), Ok(()));
    assert_eq!(verify(batch(10, 0, 1, &record(3, b"b"))), Ok(()));
    assert_eq!(verify(batch(10, 0, 0, &[])), Ok(()));
    assert_eq!(verify(batch(20, 0x30, 0, &[])), Ok(()));
    // These are another body, another timestamp and a transaction marker.
    for (attributes, body) in [(0, b"b"), (8, b"a"), (0x30, b"a")] {
        let replaced = batch(10, attributes, 1, &record(2, body));
        assert_eq!(verify(replaced), Err(ReadError::Diverged { offset: 12 }));
    }
    assert!(matches!(verify(Vec::new()), Err(ReadError::Unavailable(_))));
}

#[test]
fn the_topic_id_is_read() {
    let id = parse_topic_id(Bytes::from_static(include_bytes!("tests/metadata.bin")));
    assert_eq!(id.unwrap().unwrap(), "d6a1ddf704204d3e988879d81cc20f3b");
}

proptest! {
    #[test]
    fn arbitrary_bytes_cause_no_panic(attributes in 0..64_u16, bytes in collection::vec(any::<u8>(), 0..200)) {
        drop(decode(&[batch(0, attributes, 3, &bytes)], 0));
        drop(parse_fetch(bytes.clone().into(), 10));
        drop(parse_topic_id(bytes.into()));
    }
}
