//! Searches files for a text: in their raw bytes, in compressed backup objects, and in the compressed blocks of RocksDB's tables.
//!
//! It does not open the database, which would show only the newest version of each row and no obsolete file. It tries
//! to decompress a block at every offset of a table instead. Nothing else that a node writes is compressed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use memchr::memmem;

use crate::backup::segments::decompressed;

/// The byte that follows a block which is compressed with LZ4.
const LZ4: u8 = 4;
const MIN_MATCH_BYTES: usize = 4;
/// How each stored value begins. Its type, version, length and checksum follow.
const ENVELOPE_MAGIC: &[u8] = &[0xA7, 1];
const ENVELOPE_LEN: usize = 13;
/// How much an excerpt shows on each side of a match.
const CONTEXT_BYTES: usize = 80;

/// The bytes of a file, or all that it holds in compressed form.
pub struct Content {
    /// `FILE`, or `FILE (decompressed)`.
    pub place: String,
    bytes: Vec<u8>,
}

impl Content {
    fn of(file: &Path) -> [Self; 2] {
        let bytes = unless_deleted(file, fs::read(file)).unwrap_or_default();
        let mut plain = decompressed(&bytes).unwrap_or_default();
        if file.extension().is_some_and(|extension| extension == "sst") {
            let blocks = (0..bytes.len()).filter_map(|at| decompress(&bytes[at..]));
            plain.extend(blocks.flatten());
        }
        [("", bytes), (" (decompressed)", plain)].map(|(form, bytes)| Self {
            place: format!("{}{form}", file.display()),
            bytes,
        })
    }

    /// The first occurrence of `needle` with its surroundings, escaped for printing.
    pub fn find(&self, needle: &[u8]) -> Option<String> {
        let at = memmem::find(&self.bytes, needle)?;
        let end = self.bytes.len().min(at + needle.len() + CONTEXT_BYTES);
        let excerpt = &self.bytes[at.saturating_sub(CONTEXT_BYTES)..end];
        Some(excerpt.escape_ascii().to_string())
    }

    /// The first stored value, such as a record or a snapshot, that holds both needles. It is escaped for printing.
    pub fn find_together(&self, first: &[u8], second: &[u8]) -> Option<String> {
        let holds_both = |bytes: &[u8]| {
            memmem::find(bytes, first).is_some() && memmem::find(bytes, second).is_some()
        };
        if !holds_both(&self.bytes) {
            return None;
        }
        let value = memmem::find_iter(&self.bytes, ENVELOPE_MAGIC)
            .filter_map(|at| stored_value(&self.bytes[at..]))
            .find(|value| holds_both(value))?;
        Some(value.escape_ascii().to_string())
    }
}

/// The payload of the stored value that begins here, if one with a valid checksum does.
fn stored_value(bytes: &[u8]) -> Option<&[u8]> {
    let (header, rest) = bytes.split_first_chunk::<ENVELOPE_LEN>()?;
    let [.., l0, l1, l2, l3, c0, c1, c2, c3] = *header;
    let payload = rest.get(..u32::from_le_bytes([l0, l1, l2, l3]) as usize)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..9]), payload);
    (checksum == u32::from_le_bytes([c0, c1, c2, c3])).then_some(payload)
}

/// The contents of the files at or below `path`. Each file is read when the iterator reaches it.
pub fn contents(path: &Path) -> impl Iterator<Item = Content> + use<> {
    files(path).into_iter().flat_map(|file| Content::of(&file))
}

/// The files at or below `path` that hold the text. A compressed block that holds it adds `FILE (decompressed)`.
pub fn places(path: &Path, text: &str) -> Vec<String> {
    let found = contents(path).filter(|it| it.find(text.as_bytes()).is_some());
    found.map(|it| it.place).collect()
}

/// Like [`places`], for two texts within one stored value, such as a record or a snapshot.
pub fn places_with_both(path: &Path, first: &str, second: &str) -> Vec<String> {
    let (first, second) = (first.as_bytes(), second.as_bytes());
    let found = contents(path).filter(|it| it.find_together(first, second).is_some());
    found.map(|it| it.place).collect()
}

fn files(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    let entries = unless_deleted(path, fs::read_dir(path)).into_iter();
    let entries = entries.flatten().filter_map(|it| unless_deleted(path, it));
    entries.flat_map(|it| files(&it.path())).collect()
}

/// A running node deletes files. Any other error must not pass for an empty file.
fn unless_deleted<T>(path: &Path, read: io::Result<T>) -> Option<T> {
    match read {
        Ok(content) => Some(content),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => panic!("failed to read {}: {error}", path.display()),
    }
}

/// The block that begins here, if one does: its size as a varint, an LZ4 block, and [`LZ4`].
pub(crate) fn decompress(mut input: &[u8]) -> Option<Vec<u8>> {
    let size = varint(&mut input)?;
    let mut block = Vec::new();
    loop {
        let token = *input.split_off_first()?;
        let literals = length(token >> 4, &mut input)?;
        block.extend_from_slice(input.split_off(..literals)?);
        if block.len() >= size {
            return (block.len() == size && input.first() == Some(&LZ4)).then_some(block);
        }
        let distance = [*input.split_off_first()?, *input.split_off_first()?];
        let distance = usize::from(u16::from_le_bytes(distance));
        let from = block.len().checked_sub(distance).filter(|_| distance > 0)?;
        // Byte by byte, because a match may overlap its own output.
        for at in from..from + MIN_MATCH_BYTES + length(token & 15, &mut input)? {
            block.push(block[at]);
        }
    }
}

pub(crate) fn varint(input: &mut &[u8]) -> Option<usize> {
    let mut value = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *input.split_off_first()?;
        value |= usize::from(byte & 127) << shift;
        if byte < 128 {
            return Some(value);
        }
    }
    None
}

/// Decodes an LZ4 length: a token's nibble, plus further bytes while each part is at its maximum.
fn length(half: u8, input: &mut &[u8]) -> Option<usize> {
    let (mut length, mut goes_on) = (usize::from(half), half == 15);
    while goes_on {
        let byte = *input.split_off_first()?;
        length += usize::from(byte);
        goes_on = byte == u8::MAX;
    }
    Some(length)
}
