//! The wire format of calls to services on a shard's leader.
//!
//! They share `CallKind::Query` with forwarded view queries; the first byte tells them apart.
//!
//! ```text
//! call    'L' | shard, service (bincode) | request        with 'M': to any member
//! answer  0 | response        or        1 + the failure's index in KINDS | detail
//! ```
//!
//! An answer has no pointer, so a kind that is marked by one arrives as `Internal`.

use bytes::Bytes;
use phalanx_actors::format::codec::{self, CodecError};
use phalanx_actors::names::ShardId;
use phalanx_actors::request::{Failure, FailureKind};

use super::responses::{mark, unmark};

const MARKER: u8 = b'L';
const MEMBER_MARKER: u8 = b'M';

/// A kind's index is sent on the wire, so add new kinds only at the end.
const KINDS: [FailureKind; 12] = [
    FailureKind::Internal,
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
    FailureKind::Hypothesis,
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaderCall {
    pub(crate) shard: ShardId,
    pub(crate) service: String,
    pub(crate) request: Bytes,
}

pub(crate) fn is_call(message: &[u8]) -> bool {
    message.first() == Some(&MARKER) || is_member_call(message)
}

/// Whether the call is to be handled by the member that receives it, even if that member does not lead the shard.
pub(crate) fn is_member_call(message: &[u8]) -> bool {
    message.first() == Some(&MEMBER_MARKER)
}

pub(crate) fn call(call: &LeaderCall) -> Result<Bytes, CodecError> {
    marked(MARKER, call)
}

pub(crate) fn member_call(call: &LeaderCall) -> Result<Bytes, CodecError> {
    marked(MEMBER_MARKER, call)
}

fn marked(marker: u8, call: &LeaderCall) -> Result<Bytes, CodecError> {
    let mut message = vec![marker];
    codec::append(&mut message, &(call.shard, &call.service))?;
    message.extend_from_slice(&call.request);
    Ok(message.into())
}

pub(crate) fn read_call(message: &Bytes) -> Result<LeaderCall, CodecError> {
    let head = message.get(1..).unwrap_or_default();
    let ((shard, service), request) = codec::take_borrowed::<(ShardId, &str)>(head)?;
    Ok(LeaderCall {
        shard,
        service: service.to_owned(),
        request: message.slice(message.len() - request.len()..),
    })
}

pub(crate) fn answer(answer: &Result<Bytes, Failure>) -> Bytes {
    let (tag, rest) = match answer {
        Ok(response) => (0, &response[..]),
        Err(failure) => {
            let (kind, detail, _) = mark(failure);
            let known = (1..).zip(KINDS).find(|(_, known)| *known == kind);
            (known.map_or(1, |(tag, _)| tag), detail.as_bytes())
        }
    };
    [&[tag][..], rest].concat().into()
}

pub(crate) fn read_answer(message: &Bytes) -> Result<Bytes, Failure> {
    match message.split_first() {
        Some((0, _)) => Ok(message.slice(1..)),
        Some((tag, detail)) => {
            let kind = KINDS.get(usize::from(*tag) - 1).copied();
            let detail = String::from_utf8_lossy(detail);
            Err(unmark(kind.unwrap_or(FailureKind::Internal), &detail, None))
        }
        None => Err(Failure::new(
            FailureKind::Internal,
            "the peer sent an empty response",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_answers_keep_their_bytes() {
        let sent = LeaderCall {
            shard: 3,
            service: "effects".to_owned(),
            request: Bytes::from_static(b"xy"),
        };
        let message = call(&sent).unwrap();
        assert_eq!(&message[..], b"L\x03\x07effectsxy");
        assert_eq!(read_call(&message).unwrap(), sent);
        let to_member = member_call(&sent).unwrap();
        assert_eq!(&to_member[..], b"M\x03\x07effectsxy");
        assert_eq!(read_call(&to_member).unwrap(), sent);
        assert!(is_call(&to_member) && is_member_call(&to_member) && !is_member_call(&message));
        assert_eq!(read_answer(&answer(&Ok(sent.request))).unwrap(), "xy");
        let failed = answer(&Err(Failure::new(FailureKind::NoLeader, "no")));
        assert_eq!(&failed[..], b"\x06no");
        assert_eq!(
            read_answer(&failed).unwrap_err().kind,
            FailureKind::NoLeader
        );
    }
}
