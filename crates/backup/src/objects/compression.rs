//! The compressed form of segments and packs. It wraps the plain object, so the chain of checksums is the same in
//! both forms.
//!
//! Invariant: an object expands to at most [`MAX_RATIO`] times its stored size. The writer pads an object that
//! compresses better than that, and the reader refuses one that claims to. Merges and restores can thus bound their
//! memory use from the sizes in the store's listing.

use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8] = b"PHXZST1\n";
const HEADER_LEN: usize = MAGIC.len() + 8 + 8;
const LEVEL: i32 = 3;
const MAX_RATIO: usize = 8;

/// The stored form of a plain object.
pub(super) fn compress(plain: Vec<u8>) -> Vec<u8> {
    // Compression fails only when out of memory, and the plain form is always valid.
    let Ok(frame) = zstd::bulk::compress(&plain, LEVEL) else {
        return plain;
    };
    let [plain_len, frame_len] = [plain.len(), frame.len()].map(|n| (n as u64).to_le_bytes());
    let mut bytes = [MAGIC, &plain_len, &frame_len, &frame].concat();
    bytes.resize(bytes.len().max(plain.len().div_ceil(MAX_RATIO)), 0);
    bytes.extend(xxh3_64(&bytes).to_le_bytes());
    bytes
}

/// The plain form of a stored object.
pub(super) fn expand(mut bytes: Bytes) -> Result<Bytes, &'static str> {
    if !bytes.starts_with(MAGIC) || bytes.len() < HEADER_LEN + 8 {
        return Ok(bytes);
    }
    if bytes.split_off(bytes.len() - 8).get_u64_le() != xxh3_64(&bytes) {
        return Err("checksum mismatch");
    }
    let limit = bytes.len().saturating_mul(MAX_RATIO);
    bytes.advance(MAGIC.len());
    let lengths = [bytes.get_u64_le(), bytes.get_u64_le()];
    let [plain_len, frame_len] = lengths.map(|n| usize::try_from(n).unwrap_or(usize::MAX));
    let frame = bytes.get(..frame_len).filter(|_| plain_len <= limit);
    let frame = frame.ok_or("the lengths in the object's header do not match its size")?;
    let plain = zstd::bulk::decompress(frame, plain_len);
    plain
        .map(Bytes::from)
        .or(Err("the object cannot be decompressed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_object_expands_beyond_the_ratio() {
        let plain = vec![7; 80_000];
        let stored = compress(plain.clone());
        assert_eq!(stored.len(), 10_008);
        let claiming = |length: u64| {
            let mut bytes = stored[..10_000].to_vec();
            bytes[8..16].copy_from_slice(&length.to_le_bytes());
            bytes.extend(xxh3_64(&bytes).to_le_bytes());
            expand(bytes.into())
        };
        assert_eq!(claiming(80_000).unwrap(), plain);
        assert_eq!(
            claiming(80_001),
            Err("the lengths in the object's header do not match its size")
        );
        assert_eq!(claiming(79_999), Err("the object cannot be decompressed"));
    }
}
