//! Finds the corrupt file of a database when RocksDB's error does not name it, and distinguishes a
//! write torn by power loss from corruption. It only reads and never repairs.
//!
//! Parses the framing shared by RocksDB's write-ahead logs and manifests: 32 KiB blocks containing
//! records of `masked crc32c u32, length u16, type u8, payload`.

use std::fs;
use std::path::{Path, PathBuf};

/// Frames do not cross the end of a block.
const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// The size of a file system page, which is written as a unit.
const PAGE_BYTES: usize = 4 << 10;
/// The frame type in a zeroed header. A header counts as zeroed only if its length is 0 too. Otherwise, a flipped bit
/// in the type could be mistaken for the end of the log.
const ZERO_TYPE: u8 = 0;

/// Extracts the name of a database file from a RocksDB error message.
pub(crate) fn named_file(message: &str) -> Option<String> {
    let separators = |c: char| !(c.is_ascii_alphanumeric() || c == '.' || c == '-');
    let known = |name: &&str| {
        let numbered = |name: &str, end: &str| {
            let digits = name.strip_suffix(end);
            digits.is_some_and(|d| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit()))
        };
        [".log", ".sst", ".blob"]
            .iter()
            .any(|end| numbered(name, end))
            || name.starts_with("MANIFEST-")
            || *name == "CURRENT"
    };
    let named = message
        .split(separators)
        .map(|word| word.trim_end_matches('.'));
    named.into_iter().find(known).map(str::to_owned)
}

/// The manifest, if it has a corrupt frame. Check before opening: RocksDB loops forever on some damaged manifests.
pub(crate) fn damaged_manifest(dir: &Path) -> Option<PathBuf> {
    let manifest = manifest(dir)?;
    let damaged = fs::read(&manifest).is_ok_and(|bytes| first_bad_frame(&bytes).is_some());
    damaged.then_some(manifest)
}

/// The manifest that CURRENT names, if there is one.
fn manifest(dir: &Path) -> Option<PathBuf> {
    let name = fs::read_to_string(dir.join("CURRENT")).ok()?;
    let path = dir.join(name.strip_suffix('\n')?);
    path.is_file().then_some(path)
}

/// The first damaged file among `CURRENT`, the manifest and the write-ahead logs.
pub(crate) fn first_damaged(dir: &Path) -> Option<PathBuf> {
    let Some(manifest) = manifest(dir) else {
        return Some(dir.join("CURRENT"));
    };
    let mut files = vec![manifest];
    let mut logs: Vec<PathBuf> = fs::read_dir(dir)
        .ok()?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .collect();
    logs.sort();
    files.append(&mut logs);
    files
        .into_iter()
        .find(|path| fs::read(path).is_ok_and(|bytes| first_bad_frame(&bytes).is_some()))
}

/// The result of parsing at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Frame {
    /// A valid frame or block padding, with the next frame's offset.
    Good(usize),
    /// A corrupt frame, with its end offset.
    Bad(usize),
    /// A zeroed header.
    Blank,
    /// The end of the file, perhaps within a frame.
    EndOfFile,
}

fn frame_at(bytes: &[u8], at: usize) -> Frame {
    let left = BLOCK_BYTES - at % BLOCK_BYTES;
    let frame = bytes.get(at..).unwrap_or_default();
    if left < HEADER_BYTES && frame.len() >= left {
        return Frame::Good(at + left);
    }
    let Some((header, rest)) = frame.split_first_chunk::<HEADER_BYTES>() else {
        return Frame::EndOfFile;
    };
    let [c0, c1, c2, c3, l0, l1, kind] = *header;
    let length = usize::from(u16::from_le_bytes([l0, l1]));
    if kind == ZERO_TYPE && length == 0 {
        return Frame::Blank;
    }
    if length > left - HEADER_BYTES {
        return Frame::Bad(at + left);
    }
    let Some(payload) = rest.get(..length) else {
        return Frame::EndOfFile;
    };
    let next = at + HEADER_BYTES + length;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&[kind]), payload);
    if masked(crc) == u32::from_le_bytes([c0, c1, c2, c3]) {
        Frame::Good(next)
    } else {
        Frame::Bad(next)
    }
}

/// Offset of the first corrupt frame. A frame truncated by the end of the file is not damage: it was never
/// acknowledged.
pub(crate) fn first_bad_frame(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match frame_at(bytes, at) {
            Frame::Good(next) => at = next,
            Frame::Blank => at += BLOCK_BYTES - at % BLOCK_BYTES,
            Frame::Bad(_) => return Some(at),
            Frame::EndOfFile => return None,
        }
    }
}

/// The newest write-ahead log and its valid length, if it ends in a torn write: the file has grown, but some
/// pages after the last sync are still zero. RocksDB reports that as corruption. A sync persists all earlier
/// pages, so nothing after a zeroed page was acknowledged. Older logs are not considered, because truncating
/// one would leave a gap before the next log.
pub(crate) fn torn_end(dir: &Path) -> Option<(PathBuf, u64)> {
    let logs = fs::read_dir(dir).ok()?.filter_map(|entry| {
        let path = entry.ok()?.path();
        let number: u64 = path
            .file_name()?
            .to_str()?
            .strip_suffix(".log")?
            .parse()
            .ok()?;
        Some((number, path))
    });
    let not_empty = |path: &Path| fs::metadata(path).is_ok_and(|found| found.len() > 0);
    let (_, newest) = logs.filter(|(_, path)| not_empty(path)).max()?;
    let end = first_torn_frame(&fs::read(&newest).ok()?)?;
    Some((newest, u64::try_from(end).ok()?))
}

/// Offset of the first invalid frame, if a zeroed page is the cause.
fn first_torn_frame(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    let end = loop {
        match frame_at(bytes, at) {
            Frame::Good(next) => at = next,
            Frame::Bad(end) => break end,
            Frame::Blank => break at + HEADER_BYTES,
            Frame::EndOfFile => return None,
        }
    };
    // Look for a zeroed page: first from the frame's start to the end of that page, then each further page
    // that the frame touches.
    let page = |at: usize| (at / PAGE_BYTES + 1) * PAGE_BYTES;
    let mut from = at;
    while from < bytes.len() && from < end {
        let part = bytes.get(from..page(from).min(bytes.len()))?;
        if part.iter().all(|byte| *byte == 0) {
            return Some(at);
        }
        from = page(from);
    }
    None
}

/// RocksDB's CRC masking, which keeps checksums reliable over data containing checksums.
pub(super) fn masked(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: &[u8]) -> Vec<u8> {
        let crc = masked(crc32c::crc32c_append(crc32c::crc32c(&[1]), payload));
        let length = u16::try_from(payload.len()).unwrap();
        let mut out = crc.to_le_bytes().to_vec();
        out.extend_from_slice(&length.to_le_bytes());
        out.push(1);
        out.extend_from_slice(payload);
        out
    }

    #[test]
    fn a_flipped_bit_is_located_and_a_cut_is_not_damage() {
        let mut log = [frame(b"one"), frame(b"two"), frame(b"three")].concat();
        assert_eq!(first_bad_frame(&log), None);
        for cut in 0..log.len() {
            assert_eq!(first_bad_frame(&log[..cut]), None, "cut at {cut}");
        }
        log[18] ^= 4;
        assert_eq!(first_bad_frame(&log), Some(10));
        assert_eq!(first_torn_frame(&log), None);
    }

    #[test]
    fn a_page_that_is_missing_tears_the_frame_that_it_is_of() {
        let log: Vec<u8> = (0..200_u8).flat_map(|n| frame(&[n | 1; 93])).collect();
        for page in (0..log.len()).step_by(PAGE_BYTES) {
            let mut torn = log.clone();
            let end = (page + PAGE_BYTES).min(torn.len());
            torn[page..end].fill(0);
            let at = first_torn_frame(&torn).unwrap();
            assert!(at <= page && page < at + 100, "{page}: {at}");
            // A torn page does not hide earlier damage.
            torn[page / 2] ^= 1;
            assert!(page == 0 || first_torn_frame(&torn).is_none(), "{page}");
        }
        // Only the first bytes of the next header are there.
        for own in 1..HEADER_BYTES {
            let first = frame(&vec![7; PAGE_BYTES - HEADER_BYTES - own]);
            let mut torn = [first, frame(&[9; 90])].concat();
            torn[PAGE_BYTES..].fill(0);
            assert_eq!(first_torn_frame(&torn), Some(PAGE_BYTES - own), "{own}");
        }
        let end = log.len();
        let longer = [log, vec![0; 700]].concat();
        assert_eq!(first_torn_frame(&longer), Some(end));
    }

    #[test]
    fn files_are_found_in_messages() {
        let sst = "Corruption: block checksum mismatch in /d/db/000031.sst offset 5";
        assert_eq!(named_file(sst).as_deref(), Some("000031.sst"));
        assert_eq!(
            named_file("no such: MANIFEST-000004.").as_deref(),
            Some("MANIFEST-000004")
        );
        assert_eq!(named_file("Corruption: checksum mismatch"), None);
    }
}
