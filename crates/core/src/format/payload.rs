//! The two encodings of a domain's events and states.
//!
//! bincode is compact but not self-describing, so it cannot read back some values that it writes:
//! `serde_json::Value`, `flatten`, `skip_serializing_if`, tagged and untagged enums. These are
//! stored as MessagePack with field names, after `MARKER`.
//!
//! Invariant: a value is stored only in an encoding in which it has just round-tripped unchanged.

pub mod states;

use std::any::type_name;
use std::fmt::{self, Debug, Write as _};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::{self, CodecError};
use super::shape::{Shape, reader};
use crate::replay::fold::guarded;

/// The first byte of an event or snapshot that is stored as MessagePack. It is unambiguous: in bincode, both start with
/// a variable-length integer, whose first byte is never this one.
const MARKER: u8 = 0xFF;

/// MessagePack's header of a map with one entry: an enum variant with its fields.
const VARIANT_HEADER: u8 = 0x81;

/// How a value is encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Bincode,
    MessagePack,
}

impl Encoding {
    /// The encoding of a stored event or snapshot, and its bytes without the marker.
    pub(crate) fn of(bytes: &[u8]) -> (Self, &[u8]) {
        match bytes.split_first() {
            Some((&MARKER, rest)) => (Self::MessagePack, rest),
            _ => (Self::Bincode, bytes),
        }
    }

    /// The prefix of a value in this encoding.
    pub(crate) fn marker(self) -> &'static [u8] {
        match self {
            Self::Bincode => &[],
            Self::MessagePack => &[MARKER],
        }
    }

    /// Decodes bytes without the marker.
    pub(crate) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, CodecError> {
        match self {
            Self::Bincode => codec::from_bytes_bounded(bytes),
            Self::MessagePack => {
                let mut reader =
                    rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
                T::deserialize(&mut reader).map_err(CodecError::decoding)
            }
        }
    }

    /// Appends a value, with the marker if the encoding has one.
    pub fn append<T: Serialize>(self, out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
        match self {
            Self::Bincode => codec::append(out, value),
            Self::MessagePack => {
                out.push(MARKER);
                append_message_pack(out, value)
            }
        }
    }

    /// Appends an enum value as `marker, variant index (bincode), fields`. The variant's name is
    /// stored in neither encoding.
    fn append_variant<T: Serialize>(self, out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
        if self == Self::Bincode {
            return codec::append(out, value);
        }
        let not_a_variant = || CodecError::encoding("the value is not an enum variant with fields");
        let (index, name) = super::variant::identify(value).ok_or_else(not_a_variant)?;
        let (mut header, mut whole) = (vec![VARIANT_HEADER], Vec::new());
        append_message_pack(&mut header, &name)?;
        append_message_pack(&mut whole, value)?;
        let fields = whole.strip_prefix(&*header).ok_or_else(not_a_variant)?;
        out.push(MARKER);
        codec::append(out, &index)?;
        out.extend_from_slice(fields);
        Ok(())
    }
}

/// Appends `value` as MessagePack, in serde's human-readable mode. Serde assumes that mode when it reads `flatten` and
/// tagged enums, so a type with two representations, such as `IpAddr`, would otherwise be written in one and read in
/// the other.
fn append_message_pack<T: Serialize>(out: &mut Vec<u8>, value: &T) -> Result<(), CodecError> {
    let writer = rmp_serde::Serializer::new(out);
    let mut writer = writer.with_struct_map().with_human_readable();
    value.serialize(&mut writer).map_err(CodecError::encoding)
}

/// Decodes what [`Encoding::append`] wrote.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (encoding, bytes) = Encoding::of(bytes);
    encoding.decode(bytes)
}

/// Decodes what [`Encoding::append_variant`] wrote.
pub(crate) fn decode_variant<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (encoding, bytes) = Encoding::of(bytes);
    if encoding == Encoding::Bincode {
        return encoding.decode(bytes);
    }
    let (index, bytes) = codec::take_borrowed::<u32>(bytes)?;
    let fields = StoredFields {
        encoding,
        bytes,
        shape: None,
    };
    fields.decode_variant(index)
}

/// The fields of a stored event.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredFields<'a> {
    pub(crate) encoding: Encoding,
    pub(crate) bytes: &'a [u8],
    /// The field layout that the event was written with, if it differs from the current one. Only bincode needs it.
    pub(crate) shape: Option<&'a Shape>,
}

impl StoredFields<'_> {
    /// Decodes the fields as a struct.
    pub(crate) fn decode<T: DeserializeOwned>(self) -> Result<T, CodecError> {
        match (self.encoding, self.shape) {
            (Encoding::Bincode, Some(shape)) => {
                reader::read(shape, self.bytes).map_err(CodecError::decoding)
            }
            (encoding, _) => encoding.decode(self.bytes),
        }
    }

    /// Decodes the fields as variant `index` of `T`.
    pub(crate) fn decode_variant<T: DeserializeOwned>(self, index: u32) -> Result<T, CodecError> {
        let mut whole = Vec::with_capacity(self.bytes.len() + 8);
        match (self.encoding, self.shape) {
            (Encoding::Bincode, Some(shape)) => {
                return reader::read_variant(index, shape, self.bytes)
                    .map_err(CodecError::decoding);
            }
            (Encoding::Bincode, None) => codec::append(&mut whole, &index)?,
            (Encoding::MessagePack, _) => {
                whole.push(VARIANT_HEADER);
                append_message_pack(&mut whole, &index)?;
            }
        }
        whole.extend_from_slice(self.bytes);
        self.encoding.decode(&whole)
    }
}

/// A value that round-trips in neither encoding.
#[derive(Debug, thiserror::Error)]
#[error(
    "`{type_name}` cannot be stored, because it would not be read back unchanged (bincode: \
     {bincode}; MessagePack: {message_pack})"
)]
pub struct Unstorable {
    type_name: &'static str,
    bincode: String,
    message_pack: String,
}

impl Unstorable {
    /// The error for an event that round-trips with this binary's field layout, but not with any layout recorded for
    /// its type.
    pub(crate) fn in_recorded_shapes<T>() -> Self {
        let reason = "the event matches none of the field layouts recorded for its type";
        Self {
            type_name: type_name::<T>(),
            bincode: reason.to_owned(),
            message_pack: reason.to_owned(),
        }
    }
}

impl From<Unstorable> for CodecError {
    fn from(unstorable: Unstorable) -> Self {
        Self::encoding(unstorable)
    }
}

/// Appends an event in the first encoding that round-trips, and returns the decoded copy.
pub(crate) fn append_event<E: Debug + PartialEq + Serialize>(
    out: &mut Vec<u8>,
    event: &E,
    read: impl Fn(&[u8]) -> Result<E, CodecError>,
) -> Result<E, Unstorable> {
    let write = |encoding: Encoding, out: &mut Vec<u8>| encoding.append_variant(out, event);
    append_checked(out, event, write, read, is_same_event)
}

#[expect(
    clippy::eq_op,
    reason = "an event that holds a NaN does not equal itself"
)]
pub(crate) fn is_same_event<E: Debug + PartialEq>(a: &E, b: &E) -> bool {
    a == b || (a != a && debug_eq(a, b))
}

/// Appends `value` in the first encoding from which it reads back unchanged, and returns what was read.
pub fn append_checked<T: Debug>(
    out: &mut Vec<u8>,
    value: &T,
    write: impl Fn(Encoding, &mut Vec<u8>) -> Result<(), CodecError>,
    read: impl Fn(&[u8]) -> Result<T, CodecError>,
    is_same: impl Fn(&T, &T) -> bool,
) -> Result<T, Unstorable> {
    let start = out.len();
    let mut attempt = |encoding| {
        out.truncate(start);
        write(encoding, out).map_err(|error| error.to_string())?;
        let written = out.get(start..).unwrap_or_default();
        // bincode may pass a domain type's `Deserialize` the bytes of the wrong field, which may make it panic.
        let copy = guarded(|| read(written).map_err(|error| error.to_string()))?;
        if is_same(value, &copy) {
            Ok(copy)
        } else {
            Err("the decoded value differs from the original".to_owned())
        }
    };
    attempt(Encoding::Bincode).or_else(|bincode| {
        attempt(Encoding::MessagePack).map_err(|message_pack| Unstorable {
            type_name: type_name::<T>(),
            bincode,
            message_pack,
        })
    })
}

/// Compares two values by their `Debug` output, for values that `PartialEq` cannot compare. Unlike a comparison of
/// their encodings, this sees fields that serde skips. Item order is ignored, because equal hash maps may iterate in
/// different orders.
pub fn debug_eq<T: Debug>(a: &T, b: &T) -> bool {
    DebugDigest::of(a) == DebugDigest::of(b)
}

/// An order-independent digest of `Debug` output: the sum of the hashes of the items between commas and brackets.
#[derive(Default)]
struct DebugDigest {
    item: Vec<u8>,
    sum: u64,
}

impl DebugDigest {
    fn of(value: &impl Debug) -> Result<u64, fmt::Error> {
        let mut digest = Self::default();
        write!(digest, "{value:?},")?;
        Ok(digest.sum)
    }
}

impl fmt::Write for DebugDigest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            if matches!(byte, b',' | b'{' | b'}' | b'[' | b']') {
                let hash = xxhash_rust::xxh3::xxh3_64(self.item.trim_ascii());
                self.sum = self.sum.wrapping_add(hash);
                self.item.clear();
            } else {
                self.item.push(byte);
            }
        }
        Ok(())
    }
}
