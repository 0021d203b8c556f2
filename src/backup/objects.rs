//! The names and stored forms of a backup's objects.
//!
//! ```text
//! timeline-T/manifest                 whose backup it is; written once
//! timeline-T/shard-S/FIRST.segment    records from position FIRST on; written once
//! timeline-T/shard-S/head             the newest segment, so that a lost one is noticed; may lag
//! timeline-T/points/NAME              a position of every shard; written once
//!
//! segment:  | magic | timeline u64 | shard u32 | previous segment's checksum u64 | records | checksum u64 |
//! others:   a line of JSON, and a line with its checksum
//! ```
//!
//! Numbers are little-endian, checksums are xxh3-64 of everything before them, and records are the
//! sealed bytes of the log.

use bytes::{Buf as _, Bytes};
use jiff::Timestamp;
use phalanx_actors::format::codec::HEADER_LEN;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::error::BackupError;
use super::store::Store;

/// The newest format that this release reads, and the one that it writes.
pub(super) const FORMAT: u32 = 1;
const MAGIC: &[u8] = b"PHXSEG1\n";
const SEGMENT_HEADER_LEN: usize = MAGIC.len() + 8 + 4 + 8;
const SEGMENT_SUFFIX: &str = ".segment";
const TIMELINE_PREFIX: &str = "timeline-";

/// Whose backup a timeline's folder holds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) cluster: String,
    pub(super) shards: u32,
    pub(super) timeline: u64,
    /// When the timeline branched off; `None` for timeline 0.
    pub(super) started: Option<Timestamp>,
}

impl Manifest {
    pub(super) fn name(timeline: u64) -> String {
        format!("{TIMELINE_PREFIX}{timeline}/manifest")
    }

    pub(super) async fn read(store: &Store, timeline: u64) -> Result<Self, BackupError> {
        let name = Self::name(timeline);
        let object = store.locate(&name);
        match read::<Self>(store, &name).await? {
            None => Err(BackupError::Missing { object }),
            Some(Self { format: found, .. }) if found > FORMAT => {
                Err(BackupError::Newer { object, found })
            }
            // Its folder was renamed.
            Some(found) if found.timeline != timeline => Err(BackupError::Damaged {
                object,
                reason: format!("it belongs to timeline {}", found.timeline),
            }),
            Some(manifest) => Ok(manifest),
        }
    }

    /// The timelines that have a folder.
    pub(super) async fn list(store: &Store) -> Result<Vec<u64>, BackupError> {
        let number = |name: &String| name.strip_prefix(TIMELINE_PREFIX)?.parse::<u64>().ok();
        let mut timelines: Vec<u64> = store.folders().await?.iter().filter_map(number).collect();
        timelines.sort_unstable();
        Ok(timelines)
    }
}

/// How far a shard's backup is known to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The first position of the newest segment; 0 without one.
    pub(super) segment: u64,
    /// Its last position.
    pub(super) position: u64,
    /// Where the log ended when the backup began. A shorter backup is not a state of the cluster.
    pub(super) first_copy_end: u64,
}

/// A named state of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Point {
    pub(crate) name: String,
    pub(crate) timeline: u64,
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub(crate) time: Timestamp,
    /// The last position of each shard.
    pub(crate) positions: Vec<u64>,
}

impl Point {
    pub(super) fn name(timeline: u64, name: &str) -> String {
        format!("{TIMELINE_PREFIX}{timeline}/points/{name}")
    }

    /// The names of a timeline's points, sorted.
    pub(super) async fn list(store: &Store, timeline: u64) -> Result<Vec<String>, BackupError> {
        let mut names = Vec::new();
        let folder = Self::name(timeline, "");
        let visit = |name: &str| names.push(name.to_owned());
        store.list(&folder, None, visit).await?;
        // Such as those that file managers leave behind.
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        Ok(names)
    }
}

/// The stored form of a manifest, head or point.
pub(super) fn seal(value: &impl Serialize) -> Vec<u8> {
    // These types have no form that JSON cannot hold.
    let json = serde_json::to_string(value).unwrap_or_default();
    format!("{json}\n{:016x}\n", xxh3_64(json.as_bytes())).into_bytes()
}

/// Reads what [`seal`] made; `None` if there is no such object.
pub(super) async fn read<T: DeserializeOwned>(
    store: &Store,
    name: &str,
) -> Result<Option<T>, BackupError> {
    let Some(bytes) = store.get(name).await? else {
        return Ok(None);
    };
    let damaged = |reason: String| BackupError::Damaged {
        object: store.locate(name),
        reason,
    };
    let text = String::from_utf8_lossy(&bytes);
    let (json, checksum) = text.split_once('\n').unwrap_or_default();
    if checksum != format!("{:016x}\n", xxh3_64(json.as_bytes())) {
        return Err(damaged("checksum mismatch".to_owned()));
    }
    serde_json::from_str(json)
        .map(Some)
        .map_err(|error| damaged(error.to_string()))
}

/// Consecutive records of one shard; never none.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) records: Vec<Record>,
    pub(super) checksum: u64,
    /// The checksum of the segment before it; 0 for the first.
    pub(super) previous: u64,
}

/// The folder of one shard of one timeline.
#[derive(Debug, Clone)]
pub(super) struct ShardFolder {
    pub(super) store: Store,
    pub(super) timeline: u64,
    pub(super) shard: ShardId,
}

impl ShardFolder {
    fn name(&self) -> String {
        format!("{TIMELINE_PREFIX}{}/shard-{}", self.timeline, self.shard)
    }

    pub(super) fn head_name(&self) -> String {
        format!("{}/head", self.name())
    }

    /// Zero-padded, so that names sort by position.
    pub(super) fn segment_name(&self, first: u64) -> String {
        format!("{}/{first:020}{SEGMENT_SUFFIX}", self.name())
    }

    pub(super) async fn head(&self) -> Result<Option<Head>, BackupError> {
        read(&self.store, &self.head_name()).await
    }

    /// The first positions of the segments from `from` on, ascending.
    pub(super) async fn segments(&self, from: u64) -> Result<Vec<u64>, BackupError> {
        let mut firsts = Vec::new();
        let after = (from > 1).then(|| self.segment_name(from - 1));
        let visit = |name: &str| {
            let digits = name.strip_suffix(SEGMENT_SUFFIX);
            firsts.extend(digits.and_then(|digits| digits.parse::<u64>().ok()));
        };
        self.store
            .list(&self.name(), after.as_deref(), visit)
            .await?;
        firsts.sort_unstable();
        Ok(firsts)
    }

    /// The stored form of a segment, and its checksum.
    pub(super) fn seal(&self, previous: u64, records: &[Record]) -> (Vec<u8>, u64) {
        let length: usize = records.iter().map(|record| record.bytes.len()).sum();
        let mut bytes = Vec::with_capacity(SEGMENT_HEADER_LEN + length + 8);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&self.timeline.to_le_bytes());
        bytes.extend_from_slice(&self.shard.to_le_bytes());
        bytes.extend_from_slice(&previous.to_le_bytes());
        for record in records {
            bytes.extend_from_slice(&record.bytes);
        }
        let checksum = xxh3_64(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        (bytes, checksum)
    }

    /// Reads and checks the segment that begins at a position.
    pub(super) async fn segment(&self, first: u64) -> Result<Segment, BackupError> {
        let name = self.segment_name(first);
        let object = self.store.locate(&name);
        let Some(bytes) = self.store.get(&name).await? else {
            return Err(BackupError::Missing { object });
        };
        let opened = self.open(first, bytes);
        opened.map_err(|reason| BackupError::Damaged {
            object,
            reason: reason.to_owned(),
        })
    }

    fn open(&self, first: u64, mut bytes: Bytes) -> Result<Segment, &'static str> {
        if bytes.len() <= SEGMENT_HEADER_LEN + 8 || !bytes.starts_with(MAGIC) {
            return Err("it is not a segment");
        }
        let checksum = bytes.split_off(bytes.len() - 8).get_u64_le();
        if checksum != xxh3_64(&bytes) {
            return Err("checksum mismatch");
        }
        bytes.advance(MAGIC.len());
        if (bytes.get_u64_le(), bytes.get_u32_le()) != (self.timeline, self.shard) {
            return Err("it belongs to another timeline or shard");
        }
        let previous = bytes.get_u64_le();
        let (mut records, mut next) = (Vec::new(), first);
        while !bytes.is_empty() {
            let record = take_record(&mut bytes).ok_or("a record cannot be read")?;
            if record.first_position != next {
                return Err("its positions do not match its name");
            }
            next = record.last_position() + 1;
            records.push(record);
        }
        Ok(Segment {
            records,
            checksum,
            previous,
        })
    }
}

fn take_record(bytes: &mut Bytes) -> Option<Record> {
    // The payload's length stands in the record's envelope.
    let payload = u32::from_le_bytes(*bytes.get(5..)?.first_chunk()?);
    let length = HEADER_LEN + usize::try_from(payload).ok()?;
    if length > bytes.len() {
        return None;
    }
    Record::from_stored(bytes.split_to(length)).ok()
}
