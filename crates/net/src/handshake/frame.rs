//! The checksummed frames that two nodes exchange in a stream of gRPC messages.
//!
//! A frame that is truncated, corrupt or of an unknown kind closes the connection, and the calls in
//! flight have an unknown outcome.
//!
//! ```text
//! | tag u8 | crc32c u32 LE of what follows | id u64 LE | kind u8 | timeout u32 LE | payload ... |
//! ```
//!
//! Every frame has every field; fields that its tag does not use are zero. A `Hello` and a
//! `Welcome` carry the sender's lease in `timeout`, its process number in `id`, and its replication
//! factor in `kind`.
//!
//! The checksum does not cover the tag, so responses repeat their tag in `kind`. Otherwise one flipped bit could turn
//! an `Answer` into `Busy`, which says that the call had no effect.

use bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Bytes of a frame before its payload.
pub(crate) const HEADER_LEN: usize = 18;
/// The number of header bytes that the checksum covers: `id`, `kind` and `timeout`.
const COVERED_LEN: usize = 13;
/// Ready frames are coalesced into writes of up to about this size.
const WRITE_BYTES: usize = 64 * 1024;

/// A frame's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Tag {
    /// A connection's first frame; identifies the caller.
    Hello = 1,
    /// Accepts a `Hello`; identifies the server.
    Welcome = 2,
    /// Refuses the connection, with the reason. Either side may send it.
    Refusal = 3,
    /// A call.
    Request = 4,
    /// A call's response.
    Answer = 5,
    /// The service's error response.
    Failure = 6,
    /// The call did not reach the service.
    Busy = 7,
    /// The server will not process the call with this frame's id, or any later call. Earlier calls are still answered.
    /// Like HTTP/2's GOAWAY (RFC 9113, 6.8).
    GoAway = 8,
    /// A connectivity probe, which the peer sends back unchanged. The reply proves that packets as large as the probe
    /// get through in both directions.
    Echo = 9,
}

impl Tag {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Welcome,
            3 => Self::Refusal,
            4 => Self::Request,
            5 => Self::Answer,
            6 => Self::Failure,
            7 => Self::Busy,
            8 => Self::GoAway,
            9 => Self::Echo,
            _ => return None,
        })
    }
}

/// One frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// The frame's type.
    pub tag: Tag,
    /// The call id, chosen by the caller and repeated in the response.
    pub id: u64,
    /// A request's `CallKind`, or a copy of a response's tag.
    pub kind: u8,
    /// How long the caller waits.
    pub timeout_ms: u32,
    /// The body.
    pub payload: Bytes,
}

impl Frame {
    /// A frame without kind or timeout.
    #[must_use]
    pub fn plain(tag: Tag, id: u64, payload: impl Into<Bytes>) -> Self {
        Self {
            tag,
            id,
            kind: 0,
            timeout_ms: 0,
            payload: payload.into(),
        }
    }

    fn with_repeated_tag(mut self) -> Self {
        if matches!(
            self.tag,
            Tag::Answer | Tag::Failure | Tag::Busy | Tag::GoAway | Tag::Echo
        ) {
            self.kind = self.tag as u8;
        }
        self
    }

    /// Whether `tag` differs from the redundant copy in `kind`. Valid only for frames that the server sends after its
    /// `Welcome`. A refusal has no such copy.
    pub(crate) fn has_corrupt_tag(&self) -> bool {
        self.kind != 0 && self.kind != self.tag as u8
    }

    fn covered(&self) -> [u8; COVERED_LEN] {
        let [a, b, c, d, e, f, g, h] = self.id.to_le_bytes();
        let [t, u, v, w] = self.timeout_ms.to_le_bytes();
        [a, b, c, d, e, f, g, h, self.kind, t, u, v, w]
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.covered()), &self.payload)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FrameEncoder;

impl Encoder for FrameEncoder {
    type Item = Frame;
    type Error = Status;

    fn encode(&mut self, frame: Frame, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let frame = frame.with_repeated_tag();
        out.reserve(HEADER_LEN + frame.payload.len());
        out.put_u8(frame.tag as u8);
        out.put_u32_le(frame.checksum());
        out.put_slice(&frame.covered());
        out.put_slice(&frame.payload);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(8 * 1024, WRITE_BYTES)
    }
}

/// Reads frames; payloads share the memory into which they were received.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FrameDecoder;

impl Decoder for FrameDecoder {
    type Item = Frame;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Frame>, Status> {
        decode(from).map(Some)
    }
}

pub(crate) fn decode(from: &mut impl Buf) -> Result<Frame, Status> {
    if from.remaining() < HEADER_LEN {
        return Err(Status::data_loss("a frame is truncated"));
    }
    let tag = from.get_u8();
    let Some(tag) = Tag::from_byte(tag) else {
        return Err(Status::data_loss(format!(
            "a frame has the unknown tag {tag}"
        )));
    };
    let stored = from.get_u32_le();
    let frame = Frame {
        tag,
        id: from.get_u64_le(),
        kind: from.get_u8(),
        timeout_ms: from.get_u32_le(),
        payload: from.copy_to_bytes(from.remaining()),
    };
    let computed = frame.checksum();
    if stored != computed {
        return Err(Status::data_loss(format!(
            "frame checksum mismatch: computed {computed:#010x}, expected {stored:#010x}"
        )));
    }
    Ok(frame)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn encoded(frame: &Frame) -> Vec<u8> {
        let mut bytes = vec![frame.tag as u8];
        bytes.extend_from_slice(&frame.checksum().to_le_bytes());
        bytes.extend_from_slice(&frame.covered());
        bytes.extend_from_slice(&frame.payload);
        bytes
    }

    #[test]
    fn an_altered_tag_of_a_response_is_detected() {
        for tag in [Tag::Answer, Tag::Failure, Tag::Busy, Tag::GoAway, Tag::Echo] {
            let frame = Frame::plain(tag, 1, "payload").with_repeated_tag();
            let mut bytes = encoded(&frame);
            for byte in 0..=u8::MAX {
                bytes[0] = byte;
                let passes = decode(&mut &bytes[..]).is_ok_and(|it| !it.has_corrupt_tag());
                assert_eq!(passes, byte == tag as u8, "{tag:?} as {byte}");
            }
        }
    }

    #[test]
    fn a_frame_reads_back_and_no_altered_bit_passes() {
        let frame = Frame {
            tag: Tag::Request,
            id: 0x1234_5678_9abc_def0,
            kind: 34,
            timeout_ms: 1500,
            payload: Bytes::from_static(b"entries"),
        };
        let bytes = encoded(&frame);
        assert_eq!(bytes.len(), HEADER_LEN + frame.payload.len());
        assert_eq!(decode(&mut &bytes[..]).unwrap(), frame);
        for byte in 1..bytes.len() {
            for bit in 0..8 {
                let mut broken = bytes.clone();
                broken[byte] ^= 1 << bit;
                assert!(decode(&mut &broken[..]).is_err(), "{byte}.{bit}");
            }
        }
        for cut in 0..HEADER_LEN {
            assert!(decode(&mut &bytes[..cut]).is_err());
        }
    }
}
