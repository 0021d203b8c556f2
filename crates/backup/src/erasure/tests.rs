//! Tests purge and restore of a one-shard backup, in states caused by crashes and races.

use std::fs;
use std::path::PathBuf;

use harness::erasure::places;
use jiff::Timestamp;
use phalanx_actors::format::effects::{
    self, Action, Delivery, EffectId, JsonCommand, StoredEffect, Update,
};
use phalanx_actors::format::erasure::claims::{ClaimPurge, mark};
use phalanx_actors::format::erasure::{self, Purge};
use phalanx_actors::format::record::{Draft, FLAG_GENERATED_KEY, Record, RecordHead};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::StreamName;
use phalanx_base::settings::BackupSettings;
use phalanx_base::timeline;

use super::notes::purge_index_name;
use super::{
    ErasedAggregates, Erasures, Marker, Purger, erased_beyond, find_unpurged, write_erasure_index,
};
use crate::manifest::Manifest;
use crate::objects::{self, Head, Object, RawSegment, ShardFolder};
use crate::reader::{ReadAhead, ShardReader};
use crate::store::Store;

fn name(kind: &str, id: &str) -> StreamName {
    StreamName::new(kind, id).unwrap()
}

fn person(id: &str) -> StreamName {
    name("person", id)
}

fn sealed(draft: Draft, position: u64) -> Record {
    Record::from_stored(draft.finish(position)).unwrap()
}

/// A backup with one record in each segment. A record's time is its position.
struct Shard {
    directory: tempfile::TempDir,
    folder: ShardFolder,
    records: Vec<Record>,
    checksum: u64,
}

impl Shard {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = BackupSettings::default();
        settings.url = format!("file://{}", directory.path().display());
        let store = Store::open(&settings).unwrap();
        let manifest = objects::seal(&Manifest::new("c", &Layout::new(1), 0));
        store.replace(&Manifest::name(0), manifest).await.unwrap();
        let folder = ShardFolder {
            store,
            timeline: 0,
            shard: 0,
        };
        let (name, head) = (folder.head_name(), objects::seal(&Head::default()));
        folder.store.replace(&name, head).await.unwrap();
        Self {
            directory,
            folder,
            records: Vec::new(),
            checksum: 0,
        }
    }

    /// Ada and Bob have positions 1 to 4. Ada is erased at 5, and purged at 6.
    async fn with_purge_record() -> Self {
        let mut shard = Self::new().await;
        for id in ["ada", "bob", "ada", "bob"] {
            shard.command(id).await;
        }
        shard.erase("ada").await;
        shard.list("ada").await;
        shard
    }

    fn next(&self) -> u64 {
        self.records.len() as u64 + 1
    }

    fn time_us(&self) -> i64 {
        self.next().cast_signed()
    }

    fn sequence(&self, stream: &StreamName) -> u64 {
        let earlier = self.records.iter().filter(|it| it.stream == *stream);
        earlier.count() as u64 + 1
    }

    async fn ship(&mut self, draft: Draft) {
        let records = [sealed(draft, self.next())];
        write_erasure_index(&self.folder, &records).await.unwrap();
        let (bytes, checksum) = self.folder.seal(self.checksum, &records);
        fs::write(self.segment(self.next()), bytes).unwrap();
        self.checksum = checksum;
        self.records.extend(records);
    }

    async fn command(&mut self, id: &str) {
        self.secret(&person(id), id).await;
    }

    /// Ships a record of `stream` that holds the secret of the person `id`.
    async fn secret(&mut self, stream: &StreamName, id: &str) {
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: self.sequence(stream),
            event_count: 1,
            time_us: self.time_us(),
            command: "Tell",
            key: "k",
            fingerprint: [0; 16],
            flags: FLAG_GENERATED_KEY,
            traceparent: "",
        };
        let draft = Draft::new(&head, 1, &[format!("secret of {id}")]);
        self.ship(draft.unwrap()).await;
    }

    async fn erase(&mut self, id: &str) {
        let stream = person(id);
        let draft = erasure::tombstone(&stream, self.sequence(&stream), self.time_us(), Vec::new());
        self.ship(draft.unwrap()).await;
    }

    async fn list(&mut self, id: &str) {
        self.purge_record(&vec![person(id)].into()).await;
    }

    async fn purge_record(&mut self, purge: &Purge) {
        let own = name("_effects", "1");
        let (sequence, time_us) = (self.sequence(&own), self.time_us());
        let draft = erasure::purge_record(&own, sequence, time_us, purge, Vec::new());
        self.ship(draft.unwrap()).await;
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn segment(&self, first: u64) -> PathBuf {
        self.path(&self.folder.segment_name(first))
    }

    /// Packs segments 1 and 2 without deleting them.
    async fn pack(&self) {
        let segment = |first| {
            let (last, size) = (None, 0);
            self.folder.raw_segment(Object { first, last, size })
        };
        let (first, second) = (segment(1).await.unwrap(), segment(2).await.unwrap());
        let mut span = first.span;
        (span.last, span.checksum) = (2, second.span.checksum);
        let records = [first.records, second.records].concat().into();
        let raw_segment = RawSegment { span, records };
        self.folder.write_pack(&raw_segment).await.unwrap();
    }

    async fn purger(&self) -> Purger {
        let opened = Purger::open(self.folder.clone(), self.next() - 1, u64::MAX).await;
        opened.unwrap().unwrap()
    }

    /// Returns the last purged position.
    async fn purge(&self) -> u64 {
        let mut purger = self.purger().await;
        while purger.needs_scan() {
            Box::pin(purger.scan()).await.unwrap();
        }
        purger.confirm().await.unwrap();
        Marker::read(&self.folder).await.unwrap().through
    }

    /// The number of files in the shard's folder that hold a person's events.
    fn files_of(&self, id: &str) -> usize {
        let text = format!("secret of {id}");
        let entries = fs::read_dir(self.path(&self.folder.name())).unwrap();
        let found = entries.map(|entry| places(&entry.unwrap().path(), &text));
        found.filter(|places| !places.is_empty()).count()
    }

    /// Reads like a restore, checking the chain.
    async fn read(&self) -> Vec<Record> {
        let reader = ShardReader::open(self.folder.clone(), ReadAhead::shared_by(1));
        let mut reader = reader.await.unwrap();
        let mut records = Vec::new();
        while reader.peek(0).await.unwrap().is_some() {
            records.extend(reader.take());
        }
        records
    }

    async fn erasures(&self, timeline: u64) -> Erasures {
        Erasures::read(&self.folder.store, timeline).await.unwrap()
    }
}

#[tokio::test]
async fn a_purge_reaches_packs_merged_segments_and_partial_writes_and_keeps_the_chain() {
    let mut shard = Shard::with_purge_record().await;
    shard.pack().await;
    let partial = format!("{}#1", shard.segment(3).display());
    fs::copy(shard.segment(3), partial).unwrap();
    let untouched = fs::read(shard.segment(4)).unwrap();
    assert_eq!((shard.files_of("ada"), shard.files_of("bob")), (4, 3));

    assert_eq!(shard.purge().await, 6);
    assert_eq!((shard.files_of("ada"), shard.files_of("bob")), (0, 3));
    assert_eq!(fs::read(shard.segment(4)).unwrap(), untouched);
    shard.command("bob").await;
    let expected = shard.records.iter().map(|it| {
        let stub = erasure::redact(it, &|stream| *stream == person("ada"));
        stub.unwrap().unwrap_or_else(|| it.clone())
    });
    assert_eq!(shard.read().await, expected.collect::<Vec<_>>());
    assert!(!shard.purger().await.needs_scan());
}

#[tokio::test]
async fn a_purge_of_claims_removes_only_the_marked_records_and_makes_the_erasure_final() {
    let mut shard = Shard::new().await;
    let (own, shared) = (
        name("_claim", "0123456789ab"),
        name("_claim", "ba9876543210"),
    );
    for (claim, id) in [(&own, "ada"), (&shared, "ada"), (&shared, "bob")] {
        shard.secret(claim, id).await;
    }
    shard.erase("ada").await;
    let claims = Some(ClaimPurge {
        holders: vec![person("ada")],
        records: shard.records[..2].iter().map(mark).collect(),
        losses: Vec::new(),
    });
    let streams = Vec::new();
    shard.purge_record(&Purge { streams, claims }).await;
    let holds = |claim: &StreamName| !places(shard.directory.path(), claim.id()).is_empty();
    assert!(holds(&own));

    assert_eq!(shard.purge().await, 5);
    assert!(!holds(&own) && holds(&shared));
    assert_eq!((shard.files_of("ada"), shard.files_of("bob")), (0, 1));
    assert_eq!(shard.read().await[2..], shard.records[2..]);
    let manifest = Manifest::read(&shard.folder.store, 0).await.unwrap();
    assert_eq!(manifest.format, 5);
    let mut erased = ErasedAggregates::new(shard.erasures(0).await);
    let undone = erased.undo(&shard.folder.store, &manifest).await.unwrap();
    assert!(Vec::from_iter(undone).is_empty());
}

#[tokio::test]
async fn nothing_is_purged_before_the_purge_record_is_stored() {
    let shard = Shard::with_purge_record().await;
    let opened = Purger::open(shard.folder.clone(), 5, u64::MAX).await;
    assert!(opened.unwrap().is_none());
}

#[tokio::test]
async fn a_late_write_is_found_by_verification_and_by_the_next_purge() {
    let mut shard = Shard::with_purge_record().await;
    let original = fs::read(shard.segment(3)).unwrap();
    shard.purge().await;
    assert_eq!(find_unpurged(&shard.folder).await.unwrap(), None);

    fs::write(shard.segment(3), original).unwrap();
    let found = find_unpurged(&shard.folder).await.unwrap().unwrap();
    assert!(found.contains("03.segment holds data"), "{found}");
    shard.erase("bob").await;
    shard.list("bob").await;
    assert_eq!(shard.purge().await, 8);
    assert_eq!((shard.files_of("ada"), shard.files_of("bob")), (0, 0));
    assert_eq!(shard.read().await.len(), 8);
}

#[tokio::test]
async fn a_damaged_object_holds_the_purge_up_until_it_is_put_back() {
    let shard = Shard::with_purge_record().await;
    let whole = fs::read(shard.segment(3)).unwrap();
    fs::write(shard.segment(3), &whole[..whole.len() - 1]).unwrap();
    let mut purger = shard.purger().await;
    let refused = Box::pin(purger.scan()).await.unwrap_err().to_string();
    assert!(refused.contains("03.segment is damaged"), "{refused}");
    purger.confirm().await.unwrap();
    assert_eq!(Marker::read(&shard.folder).await.unwrap().through, 0);

    fs::write(shard.segment(3), whole).unwrap();
    assert_eq!((shard.purge().await, shard.files_of("ada")), (6, 0));
}

#[tokio::test]
async fn a_purge_record_whose_note_is_lost_is_not_passed_over() {
    let mut shard = Shard::with_purge_record().await;
    fs::remove_file(shard.path(&purge_index_name(&shard.folder, 6))).unwrap();
    shard.erase("bob").await;
    shard.list("bob").await;
    let mut purger = shard.purger().await;
    let refused = Box::pin(purger.scan()).await.unwrap_err().to_string();
    assert!(refused.contains("06 is missing"), "{refused}");
    assert_eq!((shard.purge().await, shard.files_of("ada")), (8, 0));
}

#[tokio::test]
async fn a_purge_is_forgotten_when_its_records_are_shipped_again() {
    let shard = Shard::with_purge_record().await;
    shard.purge().await;
    Marker::reset_beyond(&shard.folder, 6).await.unwrap();
    assert!(!shard.purger().await.needs_scan());
    Marker::reset_beyond(&shard.folder, 2).await.unwrap();
    assert!(shard.purger().await.needs_scan());
    assert_eq!(Marker::read(&shard.folder).await.unwrap().through, 0);
}

#[tokio::test]
async fn another_timelines_erasures_apply_unless_they_were_undone() {
    let mut shard = Shard::with_purge_record().await;
    shard.erase("bob").await;
    let start = timeline::choose_start(7);
    let erased = |erasures: Erasures| ["ada", "bob"].map(|id| erasures.contains(&person(id)));
    assert_eq!(erased(shard.erasures(start).await), [true, true]);

    let gaps = timeline::undo_gap_records(7, start, Timestamp::now(), 5).unwrap();
    let restored = ShardFolder {
        timeline: start,
        ..shard.folder.clone()
    };
    assert!(write_erasure_index(&restored, &gaps).await.unwrap());
    assert_eq!(erased(shard.erasures(start).await), [false, true]);
    assert_eq!(erased(shard.erasures(0).await), [true, true]);

    let beyond = erased_beyond(&shard.folder.store, 0, &[5]).await.unwrap();
    assert_eq!(Vec::from_iter(beyond), [person("bob")]);
}

#[tokio::test]
async fn only_erasures_that_no_purge_record_lists_are_undone() {
    let mut shard = Shard::with_purge_record().await;
    shard.erase("bob").await;
    let mut erased = ErasedAggregates::new(shard.erasures(0).await);
    let manifest = Manifest::new("c", &Layout::new(1), 0);
    let undone = erased.undo(&shard.folder.store, &manifest).await.unwrap();
    assert_eq!(Vec::from_iter(undone), [person("bob")]);
    assert_eq!(erased.undone_until_us(), Some(7));

    // A purge overtakes the restore.
    let stub = erasure::stub(&shard.records[1]).unwrap();
    erased.observe(&stub).unwrap();
    let appended: Vec<Record> = erased.records(9).map(Result::unwrap).collect();
    assert!(appended.iter().all(erasure::is_tombstone));
    let places = appended
        .iter()
        .map(|it| (it.stream.id(), it.first_sequence));
    assert_eq!(Vec::from_iter(places), [("ada", 1), ("bob", 2)]);
    assert_eq!((erased.report().erased, erased.report().undone), (2, 0));
}

#[tokio::test]
async fn an_aggregate_that_claims_have_forgotten_stays_erased_without_its_tombstone() {
    let mut shard = Shard::new().await;
    shard.command("ada").await;
    shard.erase("bob").await;
    let purge = erasure::Purge {
        streams: Vec::new(),
        claims: Some(erasure::claims::ClaimPurge {
            holders: vec![person("ada"), person("bob")],
            records: vec![(1, 1)],
            losses: Vec::new(),
        }),
    };
    let draft = erasure::purge_record(&name("_effects", "1"), 1, 3, &purge, Vec::new());
    shard.ship(draft.unwrap()).await;
    let erasures = shard.erasures(0).await;
    let times_us = ["ada", "bob"].map(|id| erasures.times_us[&person(id)]);
    assert_eq!(times_us, [3, 2]);
    let (mut erased, manifest) = (
        ErasedAggregates::new(erasures),
        Manifest::new("c", &Layout::new(1), 0),
    );
    let undone = erased.undo(&shard.folder.store, &manifest).await.unwrap();
    assert!(undone.is_empty(), "{undone:?}");
}

#[tokio::test]
async fn effects_that_are_pending_without_their_bodies_are_counted() {
    let shard = Shard::new().await;
    let command = JsonCommand {
        name: "Tell".to_owned(),
        body: "{}".to_owned(),
    };
    let effect = StoredEffect {
        event: 0,
        action: Action::Deliver(Box::new(Delivery::new(person("bob"), command))),
    };
    let draft = erasure::tombstone(&person("ada"), 1, 1, vec![effect; 2]).unwrap();
    let mut erased = ErasedAggregates::new(shard.erasures(0).await);
    let stub = erasure::stub(&sealed(draft, 1)).unwrap();
    erased.observe(&stub).unwrap();
    assert_eq!(erased.report().lost_effects, 2);

    let settled = vec![Update::Settle(
        "person:ada:1:0".parse::<EffectId>().unwrap(),
    )];
    let own = name("_effects", "1");
    let draft = effects::update_record(&own, 1, 2, settled, Vec::new());
    erased.observe(&sealed(draft.unwrap(), 2)).unwrap();
    assert_eq!(erased.report().lost_effects, 1);
    assert_eq!(erased.records(3).count(), 0);
}

#[tokio::test]
async fn the_next_leader_resumes_after_the_cursor_of_an_unfinished_scan() {
    let shard = Shard::with_purge_record().await;
    let marker = serde_json::json!({"through": 0, "scanned": 0, "goal": 6, "cursor": 2});
    let path = shard.path(&shard.folder.name()).join("purged");
    fs::write(path, objects::seal(&marker)).unwrap();
    let passed = fs::read(shard.segment(1)).unwrap();
    assert_eq!((shard.purge().await, shard.files_of("ada")), (6, 1));
    assert_eq!(fs::read(shard.segment(1)).unwrap(), passed);
}
