//! Tests `Cut` on small backups, including malformed ones.

use std::collections::HashMap;

use jiff::Timestamp;
use phalanx_actors::format::codec::{self, ValueType};
use phalanx_actors::format::effects::Section;
use phalanx_actors::format::lasting::Cause;
use phalanx_actors::format::phase::{self, Phase};
use phalanx_actors::format::record::{
    Draft, FLAG_EFFECTS, FLAG_GENERATED_KEY, Record, RecordHead, RecordView,
};
use phalanx_actors::format::{erasure, group};
use phalanx_actors::hidden::PHASE_TYPE;
use phalanx_actors::layout::{Boundaries, Layout};
use phalanx_actors::names::{Position, StreamName};
use phalanx_base::settings::{BackupSettings, Settings};
use phalanx_journal::{Journal, LogPayload};

use super::{Cut, Reason};
use crate::catalog::Target;
use crate::manifest::Manifest;
use crate::new_directory::{DirectoryError, NewDirectory};
use crate::objects::{self, Head, Point, ShardFolder};
use crate::restore::{RestoreOptions, restore};
use crate::rewrite;
use crate::store::Store;

/// The records of a shard, each with one event.
#[derive(Default)]
struct Log {
    records: Vec<Record>,
    sequences: HashMap<StreamName, u64>,
    event_bytes: usize,
}

fn account(id: &str) -> StreamName {
    StreamName::new("account", id).unwrap()
}

impl Log {
    fn push(&mut self, draft: Draft) {
        let bytes = draft.finish(self.records.len() as u64 + 1);
        self.records.push(Record::from_stored(bytes).unwrap());
    }

    fn command(&mut self, id: &str, time_us: i64) {
        self.event(&account(id), time_us);
    }

    fn event(&mut self, stream: &StreamName, time_us: i64) {
        let sequence = self.sequences.entry(stream.clone()).or_default();
        *sequence += 1;
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: *sequence,
            event_count: 1,
            time_us,
            command: "Deposit",
            key: "k",
            fingerprint: [0; 16],
            flags: FLAG_GENERATED_KEY,
            traceparent: "",
        };
        let draft = Draft::new(&head, 1, &["x".repeat(self.event_bytes)]);
        self.push(draft.unwrap());
    }

    fn transaction(&mut self, ids: [&str; 2], time_us: i64) {
        self.push(group::test_header(&account(ids[0]), 2, time_us));
        for id in ids {
            self.command(id, time_us);
        }
    }

    fn erase(&mut self, id: &str) {
        let tombstone = erasure::tombstone(&account(id), 1, 1, Vec::new()).unwrap();
        let bytes = tombstone.finish(1);
        let view = RecordView::open(&bytes).unwrap();
        // Only a tombstone with a key can be undone.
        let head = RecordHead {
            key: "k",
            flags: FLAG_GENERATED_KEY,
            ..view.head
        };
        self.push(Draft::new(&head, view.event_schema_version, &[()]).unwrap());
    }

    /// Makes the last record an outcome of an effect of the record at `number`.
    fn caused_by(&mut self, number: u64) {
        let cause = Cause {
            event_id: String::new(),
            correlation_id: String::new(),
            depth: 1,
            timer_due_us: None,
            position: Position { shard: 0, number },
        };
        let section = Section {
            cause: Some(cause),
            ..Section::default()
        };
        let record = self.records.pop().unwrap();
        let (version, payload) = codec::open(ValueType::Record, &record.bytes).unwrap();
        let (mut head, events) = codec::take_borrowed::<RecordHead<'_>>(&payload[8..]).unwrap();
        head.flags |= FLAG_EFFECTS;
        let bytes = codec::draft(ValueType::Record, version, 0, |out| {
            out.extend_from_slice(&payload[..8]);
            codec::append(out, &head)?;
            out.extend_from_slice(events);
            codec::append_sized_behind(out, &[], &section)
        });
        let mut bytes = bytes.unwrap();
        codec::finish(&mut bytes);
        self.records
            .push(Record::from_stored(bytes.into()).unwrap());
    }

    /// A command at position 1, and a group from 2 to 4.
    fn short() -> Self {
        let mut log = Self::default();
        log.command("p!a", 1);
        log.transaction(["p!a", "p!b"], 2);
        log
    }
}

struct Backup {
    _directory: tempfile::TempDir,
    folder: ShardFolder,
}

impl Backup {
    async fn of(segments: &[&[Record]]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = BackupSettings::default();
        settings.url = format!("file://{}", directory.path().display());
        let folder = ShardFolder {
            store: Store::open(&settings).unwrap(),
            timeline: 0,
            shard: 0,
        };
        let backup = Self {
            _directory: directory,
            folder,
        };
        Box::pin(backup.write_shard(segments)).await;
        backup
    }

    /// Writes the shard of `folder`, as the last one of the backup.
    async fn write_shard(&self, segments: &[&[Record]]) {
        let (mut head, mut previous) = (Head::default(), 0);
        for records in segments {
            head.segment = records[0].first_position;
            head.position = records[records.len() - 1].last_position();
            let (bytes, checksum) = self.folder.seal(previous, records);
            self.put(&self.folder.segment_name(head.segment), bytes)
                .await;
            previous = checksum;
        }
        self.put(&self.folder.head_name(), objects::seal(&head))
            .await;
        let manifest = objects::seal(&Manifest::new("c", &Layout::new(self.folder.shard + 1), 0));
        self.put(&Manifest::name(0), manifest).await;
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) {
        self.folder.store.replace(name, bytes).await.unwrap();
    }

    /// The restored positions, and why others are left out.
    async fn cut(&self, target: Target) -> (Vec<u64>, Vec<Reason>) {
        let cut = Box::pin(Cut::open(&self.folder.store, &target, None));
        let mut cut = cut.await.unwrap();
        cut.allow_loss();
        let mut kept = Vec::new();
        while let Some((_, records)) = cut.next(&mut |_| {}).await.unwrap() {
            kept.extend(records.iter().map(|record| record.first_position));
        }
        (kept, cut.left_out().iter().map(|it| it.reason).collect())
    }
}

fn settings(directory: &tempfile::TempDir) -> Settings {
    let mut settings = Settings::default();
    settings.node.data_dir = directory.path().join("data");
    (settings.cluster.bootstrap, settings.cluster.shards) = (true, 1);
    settings
}

fn newest_state(shards: u32) -> RestoreOptions {
    RestoreOptions {
        target: Target::Newest,
        timeline: None,
        shards: Some(shards),
        boundaries: Boundaries::new(),
        allow_loss: false,
        undo_erasures: false,
        drill: false,
    }
}

#[tokio::test]
async fn a_shard_that_ends_inside_a_group_is_cut_before_it_and_reported() {
    let log = Log::short();
    for end in [2, 3] {
        let (front, back) = log.records.split_at(end);
        let lost = |last| {
            let (shard, first) = (0, 2);
            (vec![1], vec![Reason::NotInBackup { shard, first, last }])
        };
        let backup = Backup::of(&[front]).await;
        assert_eq!(backup.cut(Target::Newest).await, lost(end as u64 + 1));

        let backup = Backup::of(&[front, back]).await;
        assert_eq!(backup.cut(Target::Newest).await, (vec![1, 2, 3, 4], vec![]));
        let second = backup.folder.segment_name(end as u64 + 1);
        backup.put(&second, b"damaged".to_vec()).await;
        assert_eq!(backup.cut(Target::Newest).await, lost(4));
    }
}

#[tokio::test]
async fn a_point_inside_a_group_has_all_of_it() {
    let mut log = Log::short();
    log.command("p!a", 3);
    let backup = Backup::of(&[&log.records]).await;
    for (end, expected) in [(1, 1), (2, 4), (3, 4), (4, 4)] {
        let point = Point {
            name: format!("p{end}"),
            timeline: 0,
            time: Timestamp::UNIX_EPOCH,
            positions: vec![end],
        };
        backup
            .put(&Point::name(0, &point.name), objects::seal(&point))
            .await;
        let (kept, reasons) = backup.cut(Target::Point(point.name)).await;
        assert_eq!(kept, (1..=expected).collect::<Vec<u64>>());
        assert!(reasons.is_empty(), "{reasons:?}");
    }
}

#[tokio::test]
async fn one_member_that_is_left_out_takes_its_group_and_their_later_records_along() {
    let mut log = Log::default();
    log.command("p!late", 900);
    log.transaction(["p!a", "p!late"], 10);
    log.transaction(["p!b", "p!c"], 11);
    log.transaction(["p!c", "p!a"], 12);
    log.command("p!c", 13);
    log.command("p!b", 14);
    let backup = Backup::of(&[&log.records]).await;
    let target = Target::Time(Timestamp::from_microsecond(100).unwrap());
    let expected = (vec![5, 6, 7, 12], vec![Reason::CauseAfterTarget]);
    assert_eq!(backup.cut(target).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_entry_of_a_restored_log_ends_inside_a_group() {
    let mut log = Log::default();
    // Entries fill up at every offset within a group, and the last groups exceed an entry.
    for round in 1..=30_u8 {
        log.event_bytes = 3_000 * usize::from(round);
        log.transaction(["p!a", "p!b"], i64::from(round));
        log.command("other", i64::from(round));
    }
    let backup = Backup::of(&[&log.records]).await;
    for shards in [1, 3] {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(&directory);
        let options = newest_state(shards);
        let store = &backup.folder.store;
        let restored = Box::pin(restore(store, &settings, &options, &mut |_| {})).await;
        assert_eq!(restored.unwrap().split_transactions, 0);

        let (journal, _) = Journal::open_read_only(&settings.node.data_dir).unwrap();
        let shard = account("p!a").shard(shards);
        let end = journal.log_bounds(shard).unwrap().unwrap().last_index + 1;
        let entries = journal.read_log(shard, 0..end, 64 << 20).unwrap();
        assert!(entries.len() > 10);
        let mut members = 0;
        for entry in &entries {
            if let LogPayload::Records(records) = &entry.payload {
                assert_eq!(group::whole(records), records.len(), "{}", entry.index);
                members += records.iter().map(group::members).sum::<u32>();
            }
        }
        assert_eq!(members, 60);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_log_has_no_seal() {
    let mut log = Log::short();
    let (seal, promotion) = (1, None);
    let sealed = phase::change_record(0, 1, 1, 3, &Phase::Sealed { seal, promotion });
    log.records.push(rewrite::moved(&sealed.unwrap(), 5));
    let backup = Backup::of(&[&log.records]).await;
    for shards in [1, 2] {
        let directory = tempfile::tempdir().unwrap();
        let settings = settings(&directory);
        let options = newest_state(shards);
        let store = &backup.folder.store;
        let restored = Box::pin(restore(store, &settings, &options, &mut |_| {})).await;
        assert_eq!(restored.unwrap().events, 3);

        let (journal, _) = Journal::open_read_only(&settings.node.data_dir).unwrap();
        for shard in 0..shards {
            let end = journal.log_bounds(shard).unwrap().unwrap().last_index + 1;
            for entry in &journal.read_log(shard, 0..end, 64 << 20).unwrap() {
                if let LogPayload::Records(records) = &entry.payload {
                    assert!(!records.iter().any(phase::is_change));
                }
            }
        }
    }
}

/// Makes a data directory of one shard.
async fn write(settings: &Settings, records: &[Record]) -> Result<(), DirectoryError> {
    let mut directory = NewDirectory::create(settings, &Layout::new(1))?;
    for record in records {
        directory.push(0, record.clone()).await?;
    }
    Box::pin(directory.finish(0.into())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_lacks_a_member_is_not_written() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory);
    let mut log = Log::short();
    log.records.pop();
    let refused = write(&settings, &log.records).await.unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("in the middle of a transaction")
    );
    assert!(!settings.node.data_dir.exists());
}

#[tokio::test]
async fn a_standbys_own_records_do_not_delay_the_older_ones_after_them() {
    for (kind, id) in [(PHASE_TYPE, "mark.0"), ("_members", "cluster")] {
        let (mut first, mut second) = (Log::default(), Log::default());
        first.command("a", 1);
        first.event(&StreamName::new(kind, id).unwrap(), 100);
        first.command("a", 2);
        second.command("b", 3);
        let mut backup = Backup::of(&[&first.records]).await;
        backup.folder.shard = 1;
        Box::pin(backup.write_shard(&[&second.records])).await;

        let cut = Box::pin(Cut::open(&backup.folder.store, &Target::Newest, None)).await;
        let (mut cut, mut times) = (cut.unwrap(), Vec::new());
        while let Some((_, records)) = cut.next(&mut |_| {}).await.unwrap() {
            times.push(records[0].time_us);
        }
        assert_eq!(times, [1, 100, 2, 3], "{kind}");
    }
}

/// Undoes the erasure of `ada` in `records`, of which the first pass sees only `seen`. Returns the restored positions,
/// or `None` if the cut is unusable.
async fn undo(records: &[Record], seen: usize) -> Option<Vec<u64>> {
    let (early, late) = (
        Backup::of(&[&records[..seen]]).await,
        Backup::of(&[records]).await,
    );
    let first_pass = Box::pin(Cut::open(&early.folder.store, &Target::Newest, None)).await;
    let cut = Box::pin(Cut::open(&late.folder.store, &Target::Newest, None)).await;
    let (mut cut, mut kept, mut progress) = (cut.unwrap(), Vec::new(), |_| {});
    let undoing = cut.undo_erasures([account("ada")].into(), first_pass.unwrap(), &mut progress);
    Box::pin(undoing).await.unwrap();
    while let Some((_, records)) = cut.next(&mut progress).await.unwrap() {
        kept.push(records[0].first_position);
    }
    cut.remains().map(|_| kept)
}

#[tokio::test]
async fn an_undo_notices_that_a_record_after_its_first_pass_needs_the_cascade() {
    let mut log = Log::default();
    log.erase("ada");
    log.command("team", 2);
    log.caused_by(1);
    log.command("other", 3);
    log.command("team", 4);
    assert_eq!(undo(&log.records[..3], 2).await, Some(vec![3]));
    assert_eq!(undo(&log.records, 2).await, None);
    assert_eq!(undo(&log.records, 4).await, Some(vec![2, 3, 4]));
}

#[tokio::test]
async fn a_final_erasure_in_an_undone_cascade_stays_with_its_own_cascade() {
    let mut log = Log::default();
    log.erase("ada");
    log.erase("purged");
    log.caused_by(1);
    log.command("team", 3);
    log.caused_by(2);
    assert_eq!(undo(&log.records, 3).await, Some(vec![2, 3]));
}
