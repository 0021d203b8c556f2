//! Reads the variable-length types of Kafka's protocol. Malformed input is an error and never a panic.

use std::io;

use bytes::{Buf as _, Bytes};

pub(super) fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

pub(super) fn take(input: &mut Bytes, length: i64) -> io::Result<Bytes> {
    match usize::try_from(length) {
        Ok(length) if length <= input.len() => Ok(input.split_to(length)),
        _ => Err(invalid("a field is longer than the data that contains it")),
    }
}

pub(super) fn unsigned_varint(input: &mut Bytes) -> io::Result<u64> {
    let mut value = 0;
    for shift in (0..64_u32).step_by(7) {
        let byte = input.try_get_u8()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(value);
        }
    }
    Err(invalid("a varint is too long"))
}

/// Reads a signed integer in zigzag encoding.
pub(super) fn varint(input: &mut Bytes) -> io::Result<i64> {
    let value = unsigned_varint(input)?;
    Ok(((value >> 1) as i64) ^ -((value & 1) as i64))
}

/// Reads a byte string that is prefixed with its length as a varint. The length -1 means null.
pub(super) fn nullable_bytes(input: &mut Bytes) -> io::Result<Option<Bytes>> {
    match varint(input)? {
        -1 => Ok(None),
        length => take(input, length).map(Some),
    }
}

pub(super) fn skip_compact_string(input: &mut Bytes) -> io::Result<()> {
    let length = unsigned_varint(input)?.saturating_sub(1);
    take(input, length as i64).map(drop)
}

pub(super) fn skip_tagged_fields(input: &mut Bytes) -> io::Result<()> {
    for _ in 0..unsigned_varint(input)? {
        let (_tag, length) = (unsigned_varint(input)?, unsigned_varint(input)?);
        take(input, length as i64)?;
    }
    Ok(())
}
