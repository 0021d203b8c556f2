//! Decodes a domain's types from bincode with bounds on memory and stack.
//!
//! bincode stores no field names. So if a type skips a field when serializing, decoding misreads the following bytes,
//! which a client may control, as a huge length or as deep nesting. The resulting allocation failure or stack overflow
//! would abort the process.

use bincode::BorrowDecode as _;
use bincode::de::read::{BorrowReader, Reader};
use bincode::de::{Decoder as _, DecoderImpl};
use bincode::error::DecodeError;
use bincode::serde::BorrowCompat;
use serde::de::DeserializeOwned;

use super::{CONFIG, CodecError, MAX_ALLOCATED_BYTES, whole};

/// Half the stack of a runtime worker.
const MAX_STACK_BYTES: usize = 1 << 20;

/// Like [`from_bytes`](super::from_bytes), but also fails if decoding would use too much stack.
pub(crate) fn from_bytes_bounded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let reader = StackLimitedReader {
        rest: bytes,
        stack_start: stack_address(),
    };
    let config = CONFIG.with_limit::<MAX_ALLOCATED_BYTES>();
    let mut decoder = DecoderImpl::new(reader, config, ());
    let BorrowCompat(value) = BorrowCompat::borrow_decode(&mut decoder)?;
    whole(bytes, (value, bytes.len() - decoder.reader().rest.len()))
}

/// Limits nesting, which bincode does not, by checking stack usage on every read.
struct StackLimitedReader<'a> {
    rest: &'a [u8],
    stack_start: usize,
}

/// Approximates the current stack pointer.
fn stack_address() -> usize {
    let local = 0_u8;
    (&raw const local).addr()
}

impl Reader for StackLimitedReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> Result<(), DecodeError> {
        out.copy_from_slice(self.take_bytes(out.len())?);
        Ok(())
    }
}

impl<'a> BorrowReader<'a> for StackLimitedReader<'a> {
    fn take_bytes(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        if stack_address().abs_diff(self.stack_start) > MAX_STACK_BYTES {
            return Err(DecodeError::Other("nested too deeply"));
        }
        let Some((taken, rest)) = self.rest.split_at_checked(length) else {
            let additional = length - self.rest.len();
            return Err(DecodeError::UnexpectedEnd { additional });
        };
        self.rest = rest;
        Ok(taken)
    }
}
