//! Searches files for a text: in their raw bytes, in compressed backup objects, and in the compressed blocks of RocksDB's tables.
//!
//! It does not open the database, which would show only the newest version of each row and no obsolete file. It tries
//! to decompress a block at every offset of a table instead. Nothing else that a node writes is compressed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use crate::backup::segments::decompressed;

/// The byte that follows a block which is compressed with LZ4.
const LZ4: u8 = 4;
const MIN_MATCH_BYTES: usize = 4;

/// The files at or below `path` that hold the text. A compressed block that holds it adds `FILE (decompressed)`.
pub fn places(path: &Path, text: &str) -> Vec<String> {
    if path.is_dir() {
        let entries = unless_deleted(path, fs::read_dir(path)).into_iter();
        let entries = entries.flatten().filter_map(|it| unless_deleted(path, it));
        return entries.flat_map(|it| places(&it.path(), text)).collect();
    }
    let bytes = unless_deleted(path, fs::read(path)).unwrap_or_default();
    let holds = |bytes: &[u8]| bytes.windows(text.len()).any(|at| at == text.as_bytes());
    let mut found = Vec::new();
    if holds(&bytes) {
        found.push(path.display().to_string());
    }
    let is_table = path.extension().is_some_and(|extension| extension == "sst");
    let mut blocks = (0..bytes.len()).filter_map(|at| decompress(&bytes[at..]));
    let is_in_object = decompressed(&bytes).is_some_and(|plain| holds(&plain));
    if is_in_object || (is_table && blocks.any(|block| holds(&block))) {
        found.push(format!("{} (decompressed)", path.display()));
    }
    found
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
