//! The compressed blocks of the log in a node's table files, and flipping a bit in one.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::erasure::search::{decompress, varint};

/// The end of a table's property `rocksdb.column.family.name`, and its value.
const OF_THE_LOG: &[u8] = b"namelog";
/// How a block starts: no shared key prefix, and a key of 16 bytes plus RocksDB's 8.
const FIRST_ROW: [u8; 2] = [0, 24];

/// Consecutive rows of the log.
#[derive(Debug, Clone)]
pub struct Block {
    /// The shard of the block's first row.
    pub shard: u32,
    pub index: u64,
    pub file: PathBuf,
    offset: u64,
    rows: Vec<u8>,
}

impl Block {
    pub fn mentions(&self, words: &str) -> bool {
        contains(&self.rows, words.as_bytes())
    }

    fn at(file: &Path, bytes: &[u8], offset: usize) -> Option<Self> {
        let rows = decompress(&bytes[offset..])?;
        let mut row = rows.strip_prefix(&FIRST_ROW)?;
        let _value_len = varint(&mut row)?;
        let (shard, row) = row.split_first_chunk()?;
        Some(Self {
            shard: u32::from_be_bytes(*shard),
            index: u64::from_be_bytes(*row.first_chunk()?),
            file: file.to_owned(),
            offset: offset as u64,
            rows,
        })
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|at| at == part)
}

/// The table files of the log and its blob files, with their content.
pub fn log_files(data_dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |path: PathBuf| {
        let kind = path
            .extension()
            .filter(|it| *it == "sst" || *it == "blob")?;
        // A running node deletes files.
        let bytes = fs::read(&path).ok()?;
        (kind == "blob" || contains(&bytes, OF_THE_LOG)).then_some((path, bytes))
    };
    let entries = fs::read_dir(data_dir.join("db")).expect("a database is there");
    entries.flatten().filter_map(|it| read(it.path())).collect()
}

/// All compressed log blocks in a data directory. A file's short last block may be uncompressed, and is then
/// left out.
pub fn log_blocks(data_dir: &Path) -> Vec<Block> {
    let mut blocks = Vec::new();
    for (file, bytes) in log_files(data_dir) {
        blocks.extend((0..bytes.len()).filter_map(|at| Block::at(&file, &bytes, at)));
    }
    blocks
}

/// Flips a bit of a block as it lies on disk; the node may run.
pub fn damage(block: &Block) {
    let file = File::options().read(true).write(true).open(&block.file);
    let (file, at, mut byte) = (file.expect("the file opens"), block.offset + 40, [0]);
    file.read_exact_at(&mut byte, at).expect("a byte is read");
    file.write_all_at(&[byte[0] ^ 4], at)
        .expect("a byte is written");
}
