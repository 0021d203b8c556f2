//! The frames between members, and the requests, responses and records that they carry.
//!
//! Random input rarely has valid checksums, so each input is also tried with corrected checksums.

use bytes::Bytes;
use phalanx_actors::format::codec::{self, HEADER_LEN};
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::names::StreamName;

use crate::cluster::protocol::{self, QueryRequest, RecordsRequest, leader_calls};
use crate::net::handshake::frame;
use crate::net::status::NodeView;

/// The input is a frame, or a message with its envelope.
pub fn check(input: &[u8]) {
    frames(input);
    messages(&Bytes::copy_from_slice(input));
    let Some(length) = input.len().checked_sub(HEADER_LEN) else {
        return;
    };
    let length = u32::try_from(length).expect("inputs are short");
    let mut sealed = input.to_vec();
    sealed[5..9].copy_from_slice(&length.to_le_bytes());
    codec::finish(&mut sealed);
    messages(&sealed.into());
}

fn frames(input: &[u8]) {
    drop(frame::decode(&mut &input[..]));
    let Some(covered) = input.get(5..) else {
        return;
    };
    let checksum = crc32c::crc32c(covered).to_le_bytes();
    let repaired = [&input[..1], &checksum, covered].concat();
    if let Ok(frame) = frame::decode(&mut &repaired[..]) {
        assert_eq!(frame.payload, input[frame::HEADER_LEN..]);
    }
}

fn messages(message: &Bytes) {
    if let Ok((header, request)) = protocol::decode_operation(message) {
        let again = protocol::encode_operation(&header, request.borrowed());
        let again = protocol::decode_operation(&again.expect("what was read can be written"));
        assert_eq!(again.expect("and read again").0, header);
    }
    let stream = StreamName::new("account", "a-1").expect("a valid name");
    drop(protocol::decode_result(&stream, message));
    drop(protocol::read_records(message));
    drop(protocol::read_query_answer(message));
    drop(leader_calls::read_call(message));
    drop(leader_calls::read_answer(message));
    drop(protocol::read_housekeeping::<QueryRequest>(message));
    drop(protocol::read_housekeeping::<RecordsRequest>(message));
    drop(protocol::read_housekeeping::<NodeView>(message));
    drop(Record::from_stored(message.clone()));
    if let Ok(record) = RecordView::open(message) {
        drop((record.metadata(), record.request_id(), record.state_hash()));
        drop(record.effects());
        record.events().take_while(Result::is_ok).count();
    }
}
