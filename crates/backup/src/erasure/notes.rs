//! Notes: small objects that index a backup's tombstones and purge records, so that they can be found without reading
//! segments.
//!
//! A note holds only names, positions and times, so it is never purged. Its name determines its content, so any leader
//! may rewrite it.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures_util::{StreamExt as _, stream};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure;
use phalanx_actors::format::erasure::claims::{ClaimFilter, ClaimPurge};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_base::timeline;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::objects::{self, ShardFolder, TIMELINE_PREFIX, parse_position};
use crate::store::Store;

const CONCURRENT_READS: usize = 64;
/// The position that a note gives a tombstone of which it knows only because the shard's claims forget the aggregate.
/// The aggregate's own shard may be shipped later, and a restore must not bring it back without its claims.
const UNKNOWN_POSITION: u64 = u64::MAX;

/// An index of the tombstones in one segment.
#[derive(Debug, Serialize, Deserialize)]
struct Note {
    tombstones: Vec<Tombstone>,
    /// See [`timeline::undone_until_us`].
    undone_until_us: Option<i64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Tombstone {
    stream: StreamName,
    shard: ShardId,
    position: u64,
    time_us: i64,
}

/// The content of a purge record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum PurgeNote {
    Streams(Vec<StreamName>),
    WithClaims {
        streams: Vec<StreamName>,
        claims: ClaimPurge,
    },
}

/// Writes index objects for the tombstones and purge records that are about to be shipped. Returns whether it wrote
/// any.
pub(crate) async fn write_erasure_index(
    folder: &ShardFolder,
    records: &[Record],
) -> Result<bool, BackupError> {
    let holders = |it: &Record| {
        let claims = erasure::purge(it).and_then(|purge| purge.claims);
        claims.unwrap_or_default().holders
    };
    let is_noted = |it: &&Record| {
        erasure::is_tombstone(it)
            || timeline::undone_until_us(it).is_some()
            || !holders(it).is_empty()
    };
    let noted: Vec<&Record> = records.iter().filter(is_noted).collect();
    let mut has_written = !noted.is_empty();
    if let (Some(first), Some(last)) = (noted.first(), noted.last()) {
        let mut note = Note {
            tombstones: Vec::new(),
            undone_until_us: None,
        };
        for record in &noted {
            let own = (record.stream.clone(), record.first_position);
            let own = erasure::is_tombstone(record).then_some(own);
            let others = holders(record).into_iter().map(|it| (it, UNKNOWN_POSITION));
            for (stream, position) in others.chain(own) {
                note.tombstones.push(Tombstone {
                    stream,
                    shard: folder.shard,
                    position,
                    time_us: record.time_us,
                });
            }
            note.undone_until_us = note.undone_until_us.max(timeline::undone_until_us(record));
        }
        let (first, last) = (first.first_position, last.first_position);
        let (notes, shard) = (tombstone_folder(folder.timeline), folder.shard);
        let name = format!("{notes}/shard-{shard}/{first:020}-{last:020}");
        folder.store.replace(&name, objects::seal(&note)).await?;
    }
    for record in records {
        if let Some(purge) = erasure::purge(record) {
            let name = purge_index_name(folder, record.first_position);
            let streams = purge.streams;
            let note = match purge.claims.filter(|it| !it.is_empty()) {
                Some(claims) => PurgeNote::WithClaims { streams, claims },
                None => PurgeNote::Streams(streams),
            };
            folder.store.replace(&name, objects::seal(&note)).await?;
            has_written = true;
        }
    }
    Ok(has_written)
}

fn tombstone_folder(timeline: u64) -> String {
    format!("{TIMELINE_PREFIX}{timeline}/erased")
}

/// The index of purge records lives inside the shard's folder, so that it is removed together with the segments.
fn purge_folder(folder: &ShardFolder) -> String {
    format!("{}/purges", folder.name())
}

pub(super) fn purge_index_name(folder: &ShardFolder, position: u64) -> String {
    format!("{}/{position:020}", purge_folder(folder))
}

/// The tombstones of one timeline.
#[derive(Debug, Default)]
pub(crate) struct TombstoneIndex {
    tombstones: Vec<Tombstone>,
    undone_until_us: Option<i64>,
    pub(crate) damaged: Vec<BackupError>,
}

impl TombstoneIndex {
    pub(crate) async fn read(store: &Store, timeline: u64) -> Result<Self, BackupError> {
        let mut names = store.names(&tombstone_folder(timeline), None).await?;
        names.retain(|name| is_tombstone_index(name));
        let reads = stream::iter(names)
            .map(|name| async move { objects::read::<Note>(store, &name).await });
        let mut reads = reads.buffered(CONCURRENT_READS);
        let mut notes = Self::default();
        while let Some(read) = reads.next().await {
            match read {
                Ok(Some(note)) => {
                    notes.tombstones.extend(note.tombstones);
                    notes.undone_until_us = notes.undone_until_us.max(note.undone_until_us);
                }
                // The index object was deleted after it was listed.
                Ok(None) => {}
                Err(error) if error.is_damage() => notes.damaged.push(error),
                Err(error) => return Err(error),
            }
        }
        let is_known = |it: &Tombstone| it.position != UNKNOWN_POSITION;
        let known = notes.tombstones.iter().filter(|it| is_known(it));
        let known: HashSet<StreamName> = known.map(|it| it.stream.clone()).collect();
        (notes.tombstones).retain(|it| is_known(it) || !known.contains(&it.stream));
        Ok(notes)
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = &StreamName> {
        self.tombstones.iter().map(|tombstone| &tombstone.stream)
    }
}

/// Whether the name has the form of a tombstone index object. Other programs may leave stray files in the folder.
fn is_tombstone_index(name: &str) -> bool {
    let range = name.rsplit('/').next().and_then(|it| it.split_once('-'));
    range.is_some_and(|(first, last)| parse_position(first).and(parse_position(last)).is_some())
}

/// Returns the aggregates whose tombstones lie after `ends` in the timeline's backup. `ends` holds one position per
/// shard.
pub async fn erased_beyond(
    store: &Store,
    timeline: u64,
    ends: &[u64],
) -> Result<BTreeSet<StreamName>, BackupError> {
    let mut notes = TombstoneIndex::read(store, timeline).await?;
    if let Some(damage) = notes.damaged.pop() {
        return Err(damage);
    }
    let is_beyond = |it: &Tombstone| ends.get(it.shard as usize) < Some(&it.position);
    let beyond = notes.tombstones.into_iter().filter(is_beyond);
    Ok(beyond.map(|it| it.stream).filter(is_visible).collect())
}

pub(crate) fn is_visible(stream: &StreamName) -> bool {
    !stream.is_hidden()
}

/// The erasures that apply to every restore of a timeline: its own and other timelines'.
#[derive(Debug)]
pub struct Erasures {
    pub(super) timeline: u64,
    /// Each aggregate's erasure time.
    pub(super) times_us: BTreeMap<StreamName, i64>,
    /// The timeline and position of each erased aggregate's tombstone.
    pub(super) places: HashMap<StreamName, (u64, Position)>,
    /// Erasures made in other timelines up to this time do not apply. They were undone by the restore that created this
    /// timeline or one of its ancestors.
    pub(super) undone_until_us: Option<i64>,
    /// The errors of the tombstone index objects that cannot be read.
    pub(crate) damaged: Vec<BackupError>,
}

impl Erasures {
    /// Reads the tombstone indexes of all timelines. Call this after listing the segments, so that the result covers
    /// every listed segment.
    pub(crate) async fn read(store: &Store, timeline: u64) -> Result<Self, BackupError> {
        let own = TombstoneIndex::read(store, timeline).await?;
        let mut erasures = Self {
            timeline,
            times_us: BTreeMap::new(),
            places: HashMap::new(),
            undone_until_us: own.undone_until_us,
            damaged: Vec::new(),
        };
        erasures.add(own, timeline);
        for other in Manifest::list(store).await? {
            if other != timeline {
                let notes = TombstoneIndex::read(store, other).await?;
                erasures.add(notes, other);
            }
        }
        Ok(erasures)
    }

    fn add(&mut self, notes: TombstoneIndex, timeline: u64) {
        let after_us = self.undone_until_us.filter(|_| timeline != self.timeline);
        for tombstone in notes.tombstones {
            if Some(tombstone.time_us) > after_us && !self.contains(&tombstone.stream) {
                let (shard, number) = (tombstone.shard, tombstone.position);
                let place = (timeline, Position { shard, number });
                self.places.insert(tombstone.stream.clone(), place);
                self.times_us.insert(tombstone.stream, tombstone.time_us);
            }
        }
        self.damaged.extend(notes.damaged);
    }

    pub(crate) fn require_intact(&mut self) -> Result<(), BackupError> {
        let remedy = "replace that object with an intact copy. The object lists erased aggregates. Without it, a \
            restore to an earlier time would bring them back. To continue anyway, delete the object or use `restore \
            --allow-loss`";
        match self.damaged.pop() {
            Some(damage) => Err(damage.with_remedy(remedy.to_owned())),
            None => Ok(()),
        }
    }

    pub fn contains(&self, stream: &StreamName) -> bool {
        self.times_us.contains_key(stream)
    }
}

/// The streams listed by one shard's purge records.
#[derive(Debug, Default)]
pub(super) struct Purges {
    /// The positions of the purge records whose index objects were read, in ascending order.
    positions: Vec<u64>,
    /// The position of each stream's newest purge record, by name hash.
    streams: HashMap<[u8; 16], u64>,
    claims: ClaimFilter,
    /// The name hashes of the aggregates that the shard's claims have forgotten.
    holders: HashSet<[u8; 16]>,
}

impl Purges {
    /// The positions of all indexed purge records, in ascending order.
    pub(super) async fn list(folder: &ShardFolder) -> Result<Vec<u64>, BackupError> {
        let mut positions = Vec::new();
        let visit = |name: &str| positions.extend(parse_position(name));
        let notes = purge_folder(folder);
        folder.store.list(&notes, None, visit).await?;
        positions.sort_unstable();
        Ok(positions)
    }

    /// Reads the index of purge records up to position `through`. Skips damaged index objects, since a purge rebuilds
    /// them from the records.
    pub(super) async fn read(folder: &ShardFolder, through: u64) -> Result<Self, BackupError> {
        let mut positions = Self::list(folder).await?;
        positions.retain(|position| *position <= through);
        let reads = stream::iter(positions).map(|position| async move {
            let name = purge_index_name(folder, position);
            let read = objects::read::<PurgeNote>(&folder.store, &name).await;
            (position, read)
        });
        let mut reads = reads.buffered(CONCURRENT_READS);
        let mut purges = Self::default();
        while let Some((position, read)) = reads.next().await {
            match read {
                Ok(Some(note)) => {
                    let (streams, claims) = match note {
                        PurgeNote::Streams(streams) => (streams, ClaimPurge::default()),
                        PurgeNote::WithClaims { streams, claims } => (streams, claims),
                    };
                    purges.positions.push(position);
                    purges.claims.add(&claims, position);
                    purges.holders.extend(claims.holders.iter().map(key));
                    for stream in &streams {
                        purges.streams.insert(key(stream), position);
                    }
                }
                Ok(None) | Err(BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(purges)
    }

    pub(super) fn has_record_at(&self, position: u64) -> bool {
        self.positions.binary_search(&position).is_ok()
    }

    /// Whether a purge of this shard has removed anything of the stream, or is about to.
    pub(super) fn lists(&self, stream: &StreamName) -> bool {
        self.streams.contains_key(&key(stream)) || self.holders.contains(&key(stream))
    }

    /// Returns `record` without the content that later purge records have removed, or `None` if it is unaffected.
    pub(super) fn redact(&self, record: &Record) -> Result<Option<Record>, CodecError> {
        let is_purged = |stream: &StreamName| {
            let purge = self.streams.get(&key(stream));
            purge.is_some_and(|position| *position > record.first_position)
        };
        erasure::purged(record, &is_purged, &self.claims)
    }
}

fn key(stream: &StreamName) -> [u8; 16] {
    xxh3_128(stream.as_str().as_bytes()).to_le_bytes()
}
