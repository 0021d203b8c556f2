//! Tests `Upkeep`, `Shipper` and `ShardReader` on old backups, and in states caused by races or lost objects.

use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use phalanx_actors::format::record::{Draft, Record, RecordHead};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_base::settings::BackupSettings;

use super::Upkeep;
use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::objects::{self, Object, RawSegment, ShardFolder, Span};
use crate::reader::{ReadAhead, ShardReader};
use crate::shipper::Shipper;
use crate::store::Store;

struct Shard {
    directory: tempfile::TempDir,
    folder: ShardFolder,
    last: u64,
    checksum: u64,
    compresses: bool,
}

impl Shard {
    /// Creates a backup of format 1 with this many single-record segments.
    fn new(segments: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = BackupSettings::default();
        settings.url = format!("file://{}", directory.path().display());
        let folder = ShardFolder {
            store: Store::open(&settings).unwrap(),
            timeline: 0,
            shard: 0,
        };
        fs::create_dir_all(directory.path().join(folder.name())).unwrap();
        let manifest = serde_json::json!({"format": 1, "cluster": "c", "shards": 1, "timeline": 0});
        let path = directory.path().join(Manifest::name(0));
        fs::write(path, objects::seal(&manifest)).unwrap();
        let mut shard = Self {
            directory,
            folder,
            last: 0,
            checksum: 0,
            compresses: false,
        };
        (0..segments).for_each(|_| shard.append(1));
        shard
    }

    fn append(&mut self, records: u64) {
        self.checksum = self.write(self.last + 1..=self.last + records, self.checksum);
        self.last += records;
    }

    fn write(&self, positions: RangeInclusive<u64>, previous: u64) -> u64 {
        let path = self.path(*positions.start(), None);
        let records: Vec<Record> = positions.map(record).collect();
        let (bytes, checksum) = match self.compresses {
            true => self.folder.seal(previous, &records),
            false => self.folder.seal_plain(previous, &records),
        };
        fs::write(path, bytes).unwrap();
        checksum
    }

    fn path(&self, first: u64, last: Option<u64>) -> PathBuf {
        let size = 0;
        let name = self.folder.object_name(Object { first, last, size });
        self.directory.path().join(name)
    }

    fn files(&self) -> usize {
        let folder = self.directory.path().join(self.folder.name());
        fs::read_dir(folder).unwrap().count()
    }

    async fn packs(&self) -> Vec<(u64, u64)> {
        let objects = self.folder.list(0).await.unwrap().objects;
        let ranges = objects.iter().map(|it| Some((it.first, it.last?)));
        ranges.flatten().collect()
    }

    async fn checked(&self) -> Upkeep {
        let mut upkeep = Upkeep::new(self.folder.clone());
        upkeep.check(self.last).await.unwrap();
        upkeep
    }

    async fn compacted(&self) -> Upkeep {
        let mut upkeep = self.checked().await;
        while upkeep.compact().await.unwrap() {}
        upkeep
    }

    /// Packs single-record segments without deleting them.
    async fn pack(&self, first: u64, last: u64) {
        let segment = |first| {
            let (last, size) = (None, 0);
            self.folder.raw_segment(Object { first, last, size })
        };
        let span = Span {
            first,
            last,
            previous: segment(first).await.unwrap().span.previous,
            checksum: segment(last).await.unwrap().span.checksum,
        };
        let records = (first..=last).flat_map(|n| record(n).bytes).collect();
        let raw_segment = RawSegment { span, records };
        self.folder.write_pack(&raw_segment).await.unwrap();
    }

    async fn reader(&self) -> ShardReader {
        let reader = ShardReader::open(self.folder.clone(), ReadAhead::shared_by(32));
        reader.await.unwrap()
    }

    async fn assert_whole(&self) {
        let last = read_on(&mut self.reader().await, 0).await.unwrap();
        assert_eq!(last, self.last);
        self.checked().await;
    }
}

fn record(position: u64) -> Record {
    let head = RecordHead {
        stream: "account\0a",
        first_sequence: position,
        event_count: 1,
        time_us: 0,
        command: "Deposit",
        key: "k",
        fingerprint: [0; 16],
        flags: 0,
        traceparent: "",
    };
    let draft = Draft::new(&head, 1, &[[7_u8; 32]]).unwrap();
    Record::from_stored(draft.finish(position)).unwrap()
}

/// Checks each record after `position`, and returns the last position.
async fn read_on(reader: &mut ShardReader, mut position: u64) -> Result<u64, BackupError> {
    while reader.peek(0).await?.is_some() {
        position += 1;
        assert_eq!(reader.take(), Some(record(position)));
    }
    Ok(position)
}

#[track_caller]
fn assert_says<T: std::fmt::Debug>(result: Result<T, BackupError>, words: &str) {
    let said = result.unwrap_err().to_string();
    assert!(said.contains(words), "{said}");
}

#[tokio::test]
async fn the_newest_segment_and_large_ones_are_never_merged() {
    let mut shard = Shard::new(256);
    let mut upkeep = shard.compacted().await;
    assert_eq!(shard.files(), 256);
    for records in [1, 1, 4000, 1, 4000, 1] {
        shard.append(records);
    }
    upkeep.check(shard.last).await.unwrap();
    while upkeep.compact().await.unwrap() {}
    assert_eq!(shard.packs().await, [(1, 256), (257, 258)]);
    assert_eq!(shard.files(), 6);
    shard.assert_whole().await;
}

#[tokio::test]
async fn plain_and_compressed_segments_merge_into_compressed_packs_of_bounded_content() {
    let mut shard = Shard::new(3);
    shard.compresses = true;
    (0..60).for_each(|_| shard.append(1000));
    shard.compacted().await;
    let pack = shard.folder.list(0).await.unwrap().objects[0];
    let bytes = shard.folder.read(pack).await.unwrap().bytes();
    assert!(pack.last > Some(3) && pack.size * 4 < bytes, "{pack:?}");
    assert!(bytes < 5 << 20, "{bytes}");
    assert_eq!(
        Manifest::read(&shard.folder.store, 0).await.unwrap().format,
        3
    );
    shard.assert_whole().await;

    let path = shard.path(1, pack.last);
    let whole = fs::read(&path).unwrap();
    for at in [0, 8, 16, 100, whole.len() - 9] {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        fs::write(&path, flipped).unwrap();
        assert_says(shard.folder.raw_segment(pack).await, ".pack is damaged");
    }
}

/// A log of this many records.
#[derive(Debug)]
struct Log(u64);

impl Feed for Log {
    fn committed_position(&self, _: ShardId) -> u64 {
        self.0
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        _: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let records = (cursor.position() + 1..=self.0).map(record).collect();
        *cursor = FeedCursor::after(0, self.0);
        Ok(records)
    }

    fn wait_committed(&self, _: ShardId, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn an_old_manifest_is_raised_before_the_first_compressed_segment() {
    let mut shard = Shard::new(3);
    let (folder, layout) = (shard.folder.clone(), Layout::new(1));
    let resumed = Shipper::resume(
        folder,
        Arc::new(Log(5)),
        "c",
        &layout,
        0,
        Default::default(),
    );
    let mut shipper = Box::pin(resumed).await.unwrap();

    // While the manifest cannot be raised, no segment is written.
    let manifest = shard.directory.path().join(Manifest::name(0));
    let old = fs::read(&manifest).unwrap();
    fs::write(&manifest, "rubbish").unwrap();
    assert_says(shipper.ship(5).await, "manifest is damaged");
    assert!(!shard.path(4, None).exists());

    fs::write(&manifest, old).unwrap();
    shipper.ship(5).await.unwrap();
    assert!(
        fs::read(shard.path(4, None))
            .unwrap()
            .starts_with(b"PHXZST1")
    );
    let raised = Manifest::read(&shard.folder.store, 0).await.unwrap();
    assert_eq!(raised.format, 3);
    shard.last = 5;
    shard.assert_whole().await;
}

#[tokio::test]
async fn a_reader_and_another_leader_go_on_when_their_listing_is_merged_away() {
    let shard = Shard::new(520);
    let (mut reader, mut deposed) = (shard.reader().await, shard.checked().await);
    reader.peek(0).await.unwrap();
    reader.take();
    shard.compacted().await;
    assert!(!deposed.compact().await.unwrap());
    deposed.scrub().await.unwrap();
    let last = read_on(&mut reader, 1).await.unwrap();
    assert_eq!((last, shard.files()), (520, 2 + 8));
}

#[tokio::test]
async fn two_leaders_that_merge_at_once_lose_nothing() {
    let shard = Shard::new(520);
    let (mut one, mut other) = (shard.checked().await, shard.checked().await);
    for _ in 0..3 {
        let (first, second) = tokio::join!(one.compact(), other.compact());
        first.and(second).unwrap();
    }
    shard.compacted().await;
    assert_eq!(shard.packs().await, [(1, 256), (257, 512)]);
    shard.assert_whole().await;
}

#[tokio::test]
async fn late_segments_of_a_deposed_leader_are_ignored_and_deleted() {
    let shard = Shard::new(260);
    shard.compacted().await;
    shard.write(100..=103, 1);
    shard.write(255..=258, 2);
    shard.assert_whole().await;
    shard.compacted().await;
    assert_eq!(shard.files(), 1 + 4);
    shard.assert_whole().await;
}

#[tokio::test]
async fn packs_may_overlap() {
    let shard = Shard::new(12);
    for (first, last) in [(1, 4), (1, 6), (4, 9), (5, 7)] {
        shard.pack(first, last).await;
    }
    shard.compacted().await;
    assert!(!shard.path(9, None).exists());
    shard.assert_whole().await;
}

#[tokio::test]
async fn no_segment_is_deleted_for_a_pack_that_does_not_read_back() {
    let shard = Shard::new(260);
    let (mut upkeep, pack) = (shard.checked().await, shard.path(1, Some(256)));
    shard.pack(1, 256).await;
    let mut sweeper = shard.checked().await;
    fs::write(&pack, &fs::read(&pack).unwrap()[..1000]).unwrap();
    assert_says(upkeep.compact().await, "256.pack is damaged");
    assert_says(sweeper.compact().await, "256.pack is damaged");
    assert_says(upkeep.check(260).await, "256.pack is damaged");
    assert_eq!(shard.files(), 261);

    fs::remove_file(&pack).unwrap();
    upkeep.check(260).await.unwrap();
    assert!(upkeep.compact().await.unwrap());
    shard.assert_whole().await;
}

#[tokio::test]
async fn any_lost_segment_is_a_hole_that_a_reader_can_skip() {
    let mut shard = Shard::new(0);
    (0..4).for_each(|_| shard.append(3));
    let mut watching = shard.checked().await;
    for first in [1, 4, 7, 10] {
        let path = shard.path(first, None);
        let whole = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let words = format!("{first:020}.segment is missing");
        assert_says(watching.check(12).await, &words);
        assert_says(Upkeep::new(shard.folder.clone()).check(12).await, &words);

        let mut reader = shard.reader().await;
        for _ in 1..first {
            reader.peek(12).await.unwrap();
            reader.take().unwrap();
        }
        assert_says(reader.peek(12).await, &words);
        assert_eq!(reader.skip_hole(), first < 10);
        assert_eq!(read_on(&mut reader, first + 2).await.unwrap(), 12);

        fs::write(&path, whole).unwrap();
        watching.check(12).await.unwrap();
    }
}

#[tokio::test]
async fn a_backup_that_ends_with_a_pack_has_lost_its_tail() {
    let shard = Shard::new(257);
    shard.compacted().await;
    fs::remove_file(shard.path(257, None)).unwrap();
    let words = "257.segment, or the pack that replaced it, is missing";
    assert_says(read_on(&mut shard.reader().await, 0).await, words);
}

#[tokio::test]
async fn losses_among_old_segments_that_were_never_read_are_found() {
    let shard = Shard::new(600);
    let mut watching = shard.checked().await;
    fs::remove_file(shard.path(20, None)).unwrap();
    assert_says(watching.check(600).await, "020.segment is missing");
    assert_says(watching.compact().await, "020.segment is missing");
    assert_eq!(shard.files(), 599);

    // A later leader has no earlier listing to compare with.
    let mut later = shard.checked().await;
    for _ in 0..599 {
        if later.scrub().await.is_err() {
            break;
        }
    }
    assert_says(later.check(600).await, "020.segment is missing");
}

#[tokio::test]
async fn damage_is_remembered_until_the_shard_is_copied_again() {
    let mut shard = Shard::new(4);
    let mut upkeep = shard.checked().await;
    let mut bytes = fs::read(shard.path(2, None)).unwrap();
    bytes[50] ^= 1;
    fs::write(shard.path(2, None), bytes).unwrap();
    let mut findings = 0;
    for _ in 0..4 {
        findings += usize::from(upkeep.scrub().await.is_err());
    }
    assert_eq!(findings, 1);
    assert_says(upkeep.check(4).await, "2.segment is damaged");

    // Segments 3 and 4 get the same names and sizes, but other checksums.
    fs::remove_file(shard.path(2, None)).unwrap();
    (shard.last, shard.checksum) = (0, 0);
    for records in [2, 1, 1] {
        shard.append(records);
    }
    upkeep.check(4).await.unwrap();

    shard.write(5..=5, 1);
    assert_says(upkeep.check(5).await, "does not continue");
    assert_says(
        read_on(&mut shard.reader().await, 0).await,
        "does not continue",
    );
}

#[tokio::test]
async fn a_long_listing_is_repeated_only_for_its_tail_until_its_pause_ends() {
    let mut shard = Shard::new(1100);
    let mut upkeep = shard.checked().await;
    fs::remove_file(shard.path(1, None)).unwrap();
    shard.append(1);
    upkeep.check(1101).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(10)).await;
    assert_says(upkeep.check(1101).await, "001.segment is missing");
}

#[tokio::test]
async fn the_next_leader_knows_the_damage_that_a_scrub_found() {
    let shard = Shard::new(600);
    let path = shard.path(2, None);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, vec![0; whole.len()]).unwrap();
    // Too old for a check to read it.
    let mut upkeep = shard.checked().await;
    upkeep.scrubbed = Some(1);
    assert_says(upkeep.scrub().await, "is damaged");

    let mut next = Upkeep::new(shard.folder.clone());
    assert_says(next.check(shard.last).await, "is damaged");
    fs::write(&path, whole).unwrap();
    next.check(shard.last).await.unwrap();
}
