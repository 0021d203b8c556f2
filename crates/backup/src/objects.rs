//! The names and stored forms of a backup's objects.
//!
//! ```text
//! timeline-T/manifest                  whose backup it is; only its format ever changes
//! timeline-T/shard-S/FIRST.segment     records from position FIRST on; only a purge replaces it
//! timeline-T/shard-S/FIRST-LAST.pack   the records of the segments that it replaces; only a purge rewrites it
//! timeline-T/shard-S/head              the newest segment, so that a lost one is noticed; may lag
//! timeline-T/.probe-NODE               a random value in plain text, which the other members must see
//! timeline-T/.begun                    an operator's word that a vanished backup may begin again
//! timeline-T/points/NAME               a position of every shard; written once
//! timeline-T/erased/shard-S/FIRST-LAST the tombstones between two positions
//! timeline-T/shard-S/purges/POSITION   the streams that a purge record lists
//! timeline-T/shard-S/purged            how far the shard's objects are purged
//! timeline-T/replaced/shard-S/...      the versions that purges have left in a bucket with versioning
//! timeline-T/retained/shard-S/...      the copies that purges have left in an Azure container
//!
//! segment:  | magic | timeline u64 | shard u32 | previous segment's checksum u64 | records | checksum u64 |
//! pack:     like a segment, with the checksum (u64) of the last merged segment before the records
//! purged:   like a segment, with a different magic and its original checksum (u64) before the records
//! wrapped:  | magic | plain length u64 | frame length u64 | one of these as a zstd frame | zeros | checksum u64 |
//! others:   a line of JSON, and a line with its checksum
//! ```
//!
//! The form `purged` is a segment that a purge has rewritten, and `wrapped` is the compressed form of a segment or
//! pack. Numbers are little-endian, checksums are xxh3-64 of everything before them, and records have the same bytes
//! as in the log.

mod compression;
mod listing;
mod stretch;

use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub(super) use self::listing::{Object, parse_position};
pub(super) use self::stretch::{RawSegment, Segment, Span};
use super::error::BackupError;
use super::manifest::Manifest;
use super::store::Store;

/// The format of a timeline that may have packs, partitions, transactions and erasures.
const PACKS_FORMAT: u32 = 2;
/// The format of a timeline that may have compressed objects. A new timeline starts in it.
pub(super) const COMPRESSED_FORMAT: u32 = 3;
/// The backup format for clusters with `cluster.boundaries`.
pub(super) const BOUNDARIES_FORMAT: u32 = 4;
/// The format of a timeline in which a purge may have shortened records and removed those of claims. It is the newest
/// format that this release reads.
pub(super) const SHORTENED_FORMAT: u32 = 5;
pub(super) const TIMELINE_PREFIX: &str = "timeline-";

/// The known end of a shard's backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The first position of the newest segment; 0 without one.
    pub(super) segment: u64,
    /// The newest segment's last position.
    pub(super) position: u64,
    /// The last position of the shard's log when its backup began. A backup that ends earlier is incomplete.
    pub(super) first_copy_end: u64,
}

/// A named state of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Point {
    pub name: String,
    pub(crate) timeline: u64,
    pub time: Timestamp,
    /// The last position of each shard.
    pub(crate) positions: Vec<u64>,
}

impl Point {
    pub(super) fn name(timeline: u64, name: &str) -> String {
        format!("{TIMELINE_PREFIX}{timeline}/points/{name}")
    }

    /// The names of a timeline's restore points, sorted.
    pub(super) async fn list(store: &Store, timeline: u64) -> Result<Vec<String>, BackupError> {
        let mut names = Vec::new();
        let folder = Self::name(timeline, "");
        let visit = |name: &str| names.push(name.to_owned());
        store.list(&folder, None, visit).await?;
        // Ignore hidden files, which file managers may leave in the folder.
        names.retain(|name| !name.starts_with('.'));
        names.sort();
        Ok(names)
    }
}

/// Encodes a small backup object, such as a manifest, as a line of JSON followed by a line with its checksum.
pub(super) fn seal(value: &impl Serialize) -> Vec<u8> {
    // Serializing these types cannot fail.
    let json = serde_json::to_string(value).unwrap_or_default();
    format!("{json}\n{:016x}\n", xxh3_64(json.as_bytes())).into_bytes()
}

/// Reads an object that [`seal`] encoded, and verifies its checksum. Returns `None` if there is no such object.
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

/// The folder of one shard of one timeline.
#[derive(Debug, Clone)]
pub(super) struct ShardFolder {
    pub(super) store: Store,
    pub(super) timeline: u64,
    pub(super) shard: ShardId,
}

impl ShardFolder {
    pub(super) fn name(&self) -> String {
        format!("{TIMELINE_PREFIX}{}/shard-{}", self.timeline, self.shard)
    }

    pub(super) fn head_name(&self) -> String {
        format!("{}/head", self.name())
    }

    pub(super) async fn head(&self) -> Result<Option<Head>, BackupError> {
        read(&self.store, &self.head_name()).await
    }

    /// Reads the `head` object, and fails if it is missing. A leader writes it before any segment, so its absence
    /// means that the backup is damaged.
    pub(super) async fn required_head(&self) -> Result<Head, BackupError> {
        let object = self.store.locate(&self.head_name());
        self.head().await?.ok_or(BackupError::Missing { object })
    }

    /// The error for a position at which no object begins.
    pub(super) async fn missing(&self, first: u64) -> BackupError {
        let mut object = self.store.locate(&self.segment_name(first));
        let manifest = Manifest::read(&self.store, self.timeline).await;
        if manifest.is_ok_and(|manifest| manifest.format >= PACKS_FORMAT) {
            object.push_str(", or the pack that replaced it,");
        }
        BackupError::Missing { object }
    }

    /// Raises the manifest's format, so that earlier releases refuse the timeline with a clear error. Must precede the
    /// first write of an object that needs the format.
    pub(super) async fn raise_format(&self, format: u32) -> Result<(), BackupError> {
        let mut manifest = Manifest::read(&self.store, self.timeline).await?;
        if manifest.format < format {
            manifest.format = format;
            let name = Manifest::name(self.timeline);
            self.store.replace(&name, seal(&manifest)).await?;
        }
        Ok(())
    }
}
