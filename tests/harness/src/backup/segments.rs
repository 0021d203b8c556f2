//! Splits a backup into many small segments, as a long period of light traffic would.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

/// The magic, the timeline and the shard; the previous checksum follows.
const OWNER_LEN: usize = 8 + 8 + 4;
const ENVELOPE_LEN: usize = 13;

/// The files of a shard's folder with this extension, sorted.
pub fn objects(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let mut paths: Vec<PathBuf> = paths
        .filter(|path| path.extension().is_some_and(|it| it == extension))
        .collect();
    paths.sort();
    paths
}

/// Decompresses a segment or pack, even a truncated one. `None` for any other file.
pub fn decompressed(stored: &[u8]) -> Option<Vec<u8>> {
    // Two lengths follow the magic.
    let frame = stored.strip_prefix(b"PHXZST1\n")?.get(16..)?;
    let mut decoder = zstd::Decoder::new(frame).unwrap().single_frame();
    let mut plain = Vec::new();
    // An interrupted write leaves part of a frame.
    drop(decoder.read_to_end(&mut plain));
    Some(plain)
}

/// Splits a shard's segments into uncompressed ones of at most `records_each` records. No node may be using
/// the folder.
pub fn cut_up(folder: &Path, records_each: usize) {
    let (mut checksum, mut first) = (0_u64, 0);
    // A piece lies within its original's range, so its name cannot collide with a later segment's.
    for path in objects(folder, "segment") {
        let old = fs::read(path).unwrap();
        let old = decompressed(&old).unwrap_or(old);
        let (mut rest, mut records) = (&old[OWNER_LEN + 8..old.len() - 8], Vec::new());
        while !rest.is_empty() {
            let payload = u32::from_le_bytes(rest[5..9].try_into().unwrap());
            records.push(rest.split_off(..ENVELOPE_LEN + payload as usize).unwrap());
        }
        for records in records.chunks(records_each) {
            first = u64::from_le_bytes(records[0][ENVELOPE_LEN..][..8].try_into().unwrap());
            let mut new = [
                &old[..OWNER_LEN],
                &checksum.to_le_bytes(),
                &records.concat(),
            ]
            .concat();
            checksum = xxh3_64(&new);
            new.extend(checksum.to_le_bytes());
            fs::write(folder.join(format!("{first:020}.segment")), new).unwrap();
        }
    }
    set_field(&folder.join("head"), "segment", first);
}

/// Makes the first timeline of a store, which no node is using, look as if an earlier release had begun it.
pub fn lower_format(store: &Path) {
    set_field(&store.join("timeline-0/manifest"), "format", 1);
}

fn set_field(object: &Path, name: &str, value: u64) {
    let text = fs::read_to_string(object).unwrap();
    let mut json: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    json[name] = value.into();
    let sealed = format!("{json}\n{:016x}\n", xxh3_64(json.to_string().as_bytes()));
    fs::write(object, sealed).unwrap();
}
