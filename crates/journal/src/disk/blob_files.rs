//! Lists the log's blob files and how much garbage each has. Also reads the keys from a blob file, because RocksDB
//! does not expose them.
//!
//! A blob file is a header, records and a footer. A record has these fields, with integers in little-endian: key length
//! (u64), value length (u64), expiry (u64), masked CRC32C of those three (u32), masked CRC32C of key and value (u32),
//! key, value.

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::Path;

use super::wal::masked;
use crate::format::rows::LogKey;

const FILE_HEADER_BYTES: i64 = 30;
const RECORD_HEADER_BYTES: usize = 32;

/// A blob file, as RocksDB accounts for it.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlobFile {
    pub(super) number: u64,
    records: u64,
    pub(super) bytes: u64,
    /// The size of records that compaction has dropped.
    pub(super) garbage_bytes: u64,
}

/// One value of a blob file, live or not.
#[derive(Debug, Clone, Copy)]
pub(super) struct BlobRecord {
    pub(super) key: LogKey,
    /// The masked CRC of key and value.
    checksum: u32,
}

impl BlobRecord {
    /// Whether this record stores `value`, judging by its checksum.
    pub(super) fn holds(&self, value: &[u8]) -> bool {
        masked(crc32c::crc32c_append(crc32c::crc32c(&self.key), value)) == self.checksum
    }
}

impl BlobFile {
    /// Parses the blob files from the text of the RocksDB property `rocksdb.sstables`.
    pub(super) fn listed_in(property: &str) -> Vec<Self> {
        property.lines().filter_map(Self::parse).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let field = |name: &str| -> Option<u64> {
            let (_, rest) = line.split_once(name)?;
            rest.split_whitespace().next()?.parse().ok()
        };
        Some(Self {
            number: field("blob_file_number:")?,
            records: field("total_blob_count:")?,
            bytes: field("total_blob_bytes:")?,
            garbage_bytes: field("garbage_blob_bytes:")?,
        })
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.garbage_bytes)
    }

    /// Reads the key and checksum of every record in the file, live or not. Only the records' headers are verified,
    /// so a key may be damaged.
    pub(super) fn records(&self, database: &Path) -> io::Result<Vec<BlobRecord>> {
        let path = database.join(format!("{:06}.blob", self.number));
        let mut file = BufReader::with_capacity(256 << 10, File::open(path)?);
        file.seek_relative(FILE_HEADER_BYTES)?;
        let mut records = Vec::new();
        for _ in 0..self.records {
            let (mut header, mut key) = ([0; RECORD_HEADER_BYTES], LogKey::default());
            file.read_exact(&mut header)?;
            let damaged = || {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a blob record's header is damaged",
                )
            };
            let value_bytes = value_bytes(&header).ok_or_else(damaged)?;
            file.read_exact(&mut key)?;
            file.seek_relative(value_bytes.cast_signed())?;
            let [.., a, b, c, d] = header;
            let checksum = u32::from_le_bytes([a, b, c, d]);
            records.push(BlobRecord { key, checksum });
        }
        Ok(records)
    }
}

/// The value's length, if the header is intact and describes a log row.
fn value_bytes(header: &[u8; RECORD_HEADER_BYTES]) -> Option<u64> {
    let (lengths, checksums) = header.split_first_chunk::<24>()?;
    let (key_bytes, rest) = lengths.split_first_chunk::<8>()?;
    let checksum = u32::from_le_bytes(*checksums.first_chunk::<4>()?);
    let is_log_key = u64::from_le_bytes(*key_bytes) == size_of::<LogKey>() as u64;
    let value_bytes = u64::from_le_bytes(*rest.first_chunk::<8>()?);
    (is_log_key && masked(crc32c::crc32c(lengths)) == checksum).then_some(value_bytes)
}
