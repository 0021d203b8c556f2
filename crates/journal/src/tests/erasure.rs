//! Tests how erased streams are hidden and indexed.

use std::collections::BTreeMap;

use jiff::Timestamp;
use phalanx_actors::format::codec::{self, ValueType};
use phalanx_actors::format::effects::Action;
use phalanx_actors::format::erasure::{self, Purge, is_stub, is_tombstone};
use phalanx_actors::format::record::{Draft, Record, RecordView, hash_key};
use phalanx_actors::hidden::BOOKKEEPING_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Feed, FeedCursor, Journal as _};

use super::effects::{self, section, send, timer};
use super::golden::hex;
use super::kit::{self, Bench, append, apply, read_all, stream};
use crate::format::disk::{Batch, Durability, Table};
use crate::format::effect_rows;
use crate::format::erasure_rows::{self, Erasure, LastPurge, ProgressRow, PurgeRow, ScanCursor};
use crate::write::erasures::{ErasureState, Erasures};
use crate::{Journal, LogEntry, LogPayload, MemoryDisk};

pub(super) const SHARD: ShardId = 1;
const TIME_US: i64 = 2_000_000;

/// Builds one shard's log, and keeps its entries as they were written.
#[derive(Debug, Clone)]
pub(super) struct Log {
    pub(super) shard: ShardId,
    pub(super) entries: Vec<LogEntry>,
    /// The newest record's position.
    pub(super) position: u64,
    sequences: BTreeMap<StreamName, u64>,
}

impl Log {
    pub(super) fn of(shard: ShardId) -> Self {
        Self {
            shard,
            entries: Vec::new(),
            position: 0,
            sequences: BTreeMap::new(),
        }
    }

    /// The sequence number and position of the next record.
    pub(super) fn next(&mut self, of: &StreamName) -> (u64, u64) {
        let sequence = self.sequences.entry(of.clone()).or_default();
        *sequence += 1;
        self.position += 1;
        (*sequence, self.position)
    }

    pub(super) fn event(&mut self, id: &str, text: &str) -> Record {
        let (sequence, position) = self.next(&stream(id));
        let plain = kit::record(id, sequence, 1, position);
        let head = RecordView::open(&plain.bytes).unwrap().head;
        Record::from_stored(Draft::new(&head, 1, &[text]).unwrap().finish(position)).unwrap()
    }

    /// A record with effects and the key `lasting`.
    pub(super) fn effects(&mut self, id: &str, actions: Vec<Action>) -> Record {
        let (sequence, position) = self.next(&stream(id));
        effects::record(
            &stream(id),
            sequence,
            position,
            "lasting",
            &section(actions),
        )
    }

    pub(super) fn tombstone(&mut self, id: &str, actions: Vec<Action>) -> Record {
        let (sequence, position) = self.next(&stream(id));
        let draft = erasure::tombstone(&stream(id), sequence, TIME_US, section(actions).effects);
        Record::from_stored(draft.unwrap().finish(position)).unwrap()
    }

    pub(super) fn purge(&mut self, ids: &[&str]) -> Record {
        let streams: Vec<_> = ids.iter().map(|id| stream(id)).collect();
        self.purge_record(&streams.into())
    }

    pub(super) fn purge_record(&mut self, purge: &Purge) -> Record {
        let bookkeeping = StreamName::new(BOOKKEEPING_TYPE, "0.0").unwrap();
        let (sequence, position) = self.next(&bookkeeping);
        let draft = erasure::purge_record(&bookkeeping, sequence, TIME_US, purge, Vec::new());
        Record::from_stored(draft.unwrap().finish(position)).unwrap()
    }

    pub(super) fn append(
        &mut self,
        journal: &Journal,
        build: impl FnOnce(&mut Self) -> Vec<Record>,
    ) {
        let records = build(self);
        let entry = kit::entry(self.entries.len() as u64, records);
        self.entries.push(entry.clone());
        append(journal, self.shard, vec![entry]);
    }

    /// Applies what is not applied yet, as Raft does after a commit or a start.
    pub(super) fn apply(&self, journal: &Journal) {
        let applied = journal.applied(self.shard).unwrap();
        let rest = &self.entries[applied.map_or(0, |it| it.index as usize + 1)..];
        if !rest.is_empty() {
            let stored = read_all(journal, self.shard);
            apply(journal, self.shard, &stored[rest[0].index as usize..]);
        }
    }

    pub(super) fn commit(
        &mut self,
        journal: &Journal,
        build: impl FnOnce(&mut Self) -> Vec<Record>,
    ) {
        self.append(journal, build);
        self.apply(journal);
    }

    /// The entries, as a purge of these streams leaves them.
    pub(super) fn without(&self, ids: &[&str]) -> Vec<LogEntry> {
        let is_listed = |it: &StreamName| ids.contains(&it.id());
        self.replacing(|record| erasure::redact(record, &is_listed).unwrap())
    }

    /// The entries, with each record that `replacement` returns in place of the original.
    pub(super) fn replacing(
        &self,
        replacement: impl Fn(&Record) -> Option<Record>,
    ) -> Vec<LogEntry> {
        let entry = |entry: &LogEntry| {
            let records = records_of(std::slice::from_ref(entry)).into_iter();
            let records = records.map(|it| replacement(&it).unwrap_or(it));
            kit::entry(entry.index, records.collect())
        };
        self.entries.iter().map(entry).collect()
    }
}

/// The records, with the stubs that readers get for these streams until they are purged.
pub(super) fn hiding(entries: &[LogEntry], ids: &[&str]) -> Vec<Record> {
    let hide = |record: Record| match ids.contains(&record.stream.id()) {
        true => erasure::stub(&record).unwrap(),
        false => record,
    };
    records_of(entries).into_iter().map(hide).collect()
}

pub(super) fn records_of(entries: &[LogEntry]) -> Vec<Record> {
    let records = |entry: &LogEntry| match &entry.payload {
        LogPayload::Records(records) => records.to_vec(),
        LogPayload::Other(_) => Vec::new(),
    };
    entries.iter().flat_map(records).collect()
}

pub(super) fn whole_feed(feed: &dyn Feed, shard: ShardId) -> Vec<Record> {
    let (mut cursor, mut all) = (FeedCursor::after(shard, 0), Vec::new());
    while cursor.position() < feed.committed_position(shard) {
        all.extend(feed.read_committed(&mut cursor, 1 << 10).unwrap());
    }
    all
}

fn listed(journal: &Journal) -> Vec<String> {
    let streams = journal.list_streams(SHARD, "account", "", None, 9).unwrap();
    streams.iter().map(|(it, _)| it.id().to_owned()).collect()
}

#[test]
fn a_tombstone_hides_its_stream_from_all_but_those_that_copy_the_log() {
    for bench in Bench::all() {
        let (journal, mut log, a) = (bench.open(), Log::of(SHARD), stream("a"));
        log.commit(&journal, |log| {
            vec![
                log.event("a", "secret"),
                log.effects("a", vec![send("b")]),
                log.event("a-2", "open"),
            ]
        });
        journal.save_snapshot(SHARD, &a, b"secret".to_vec());
        journal.save_past_snapshot(SHARD, &a, 1, b"secret".to_vec());
        journal.save_snapshot(SHARD, &stream("a-2"), b"open".to_vec());
        log.commit(&journal, |log| vec![log.event("b", "open")]);
        assert!(journal.read_snapshot(SHARD, &a).unwrap().is_some());
        assert_eq!(listed(&journal), ["a", "a-2", "b"]);
        log.commit(&journal, |log| vec![log.tombstone("a", Vec::new())]);

        let check = |journal: &Journal| {
            assert_eq!(whole_feed(journal, SHARD), hiding(&log.entries, &["a"]));
            let own = journal.read_stream(SHARD, &a, 1, 9).unwrap();
            assert!(own.len() == 3 && own.iter().all(is_stub) && is_tombstone(&own[2]));
            assert_eq!(journal.peek_stream(SHARD, &a, 1, 9).unwrap(), own);
            let keyed = journal.find_key(SHARD, &a, hash_key("lasting"), Timestamp::now());
            assert_eq!(keyed.unwrap().as_ref(), Some(&own[1]));
            assert_eq!(journal.read_snapshot(SHARD, &a).unwrap(), None);
            assert_eq!(journal.read_past_snapshot(SHARD, &a, 9).unwrap(), None);
            assert!(
                journal
                    .read_snapshot(SHARD, &stream("a-2"))
                    .unwrap()
                    .is_some()
            );
            assert_eq!(listed(journal), ["a-2", "b"]);

            assert_eq!(read_all(journal, SHARD), log.entries);
            let unhidden = whole_feed(&*journal.unhidden_feed(), SHARD);
            assert_eq!(unhidden, records_of(&log.entries));
            let awaiting = journal.awaiting_purge(SHARD, None, 9).unwrap();
            assert_eq!((awaiting.len(), awaiting[0].position), (1, 5));
            assert_eq!(journal.awaiting_purge(SHARD, Some(&a), 9).unwrap(), []);
            assert_eq!(journal.purge_progress(SHARD).awaiting, 1);
        };
        check(&journal);
        check(&bench.reopen(journal));
    }
}

#[test]
fn a_stream_is_hidden_before_its_tombstone_is_indexed() {
    let bench = Bench::memory(MemoryDisk::stepped());
    let (journal, mut log) = (bench.open(), Log::of(SHARD));
    let records = vec![log.event("a", "secret"), log.tombstone("a", Vec::new())];
    let entries = vec![kit::entry(0, records)];
    let mut news = journal.watch_erasures(SHARD).unwrap();
    journal.append(SHARD, entries.clone(), Box::new(drop));
    assert!(!journal.is_hidden(SHARD, &stream("a")));
    let (records, mark) = kit::applied(&entries);
    journal.apply(SHARD, records, mark);
    assert_eq!(journal.indexed(SHARD), 0);
    let feed = whole_feed(&journal, SHARD);
    assert!(feed.len() == 2 && feed.iter().all(is_stub));
    assert!(journal.is_erased(SHARD, &stream("a")).unwrap());
    assert_eq!(*news.borrow_and_update(), 2);
}

#[test]
fn a_tombstone_deletes_snapshots_and_none_is_written_again() {
    let disk = MemoryDisk::inline();
    let bench = Bench::memory(disk.clone());
    let (journal, mut log, a) = (bench.open(), Log::of(SHARD), stream("a"));
    let save = |journal: &Journal| {
        journal.save_snapshot(SHARD, &a, b"a state".to_vec());
        journal.save_past_snapshot(SHARD, &a, 1, b"a state".to_vec());
        disk.flush_lazy_writes();
    };
    log.commit(&journal, |log| vec![log.event("a", "secret")]);
    save(&journal);
    assert!(disk.contains(b"a state"));
    log.commit(&journal, |log| vec![log.tombstone("a", Vec::new())]);
    save(&journal);
    assert!(!disk.contains(b"a state"));

    log.commit(&journal, |log| vec![log.purge(&["a"])]);
    super::purge::finish(&journal);
    let journal = bench.reopen(journal);
    assert!(!journal.is_hidden(SHARD, &a));
    save(&journal);
    assert!(!disk.contains(b"a state"));
    assert!(listed(&journal).is_empty());
}

#[test]
fn a_tombstone_cancels_timers_and_a_purge_record_drops_what_is_left() {
    let targets = |journal: &Journal| -> Vec<String> {
        let effects = journal.all_effects(SHARD).unwrap().into_iter();
        let pair =
            |source: &StreamName, target: &StreamName| format!("{}>{}", source.id(), target.id());
        effects
            .map(|it| pair(&it.id.source, &it.delivery.target))
            .collect()
    };
    for bench in Bench::all() {
        let (journal, mut log) = (bench.open(), Log::of(SHARD));
        log.commit(&journal, |log| {
            vec![
                log.effects("a", vec![timer("stored", 9_000_000), send("b")]),
                log.effects("other", vec![timer("stored", 9_000_000)]),
            ]
        });
        log.commit(&journal, |log| {
            vec![
                log.effects("a", vec![timer("in the same batch", 9_000_000)]),
                log.tombstone("a", vec![send("c")]),
            ]
        });
        assert_eq!(targets(&journal), ["a>b", "a>c", "other>a"]);
        log.commit(&journal, |log| vec![log.purge(&["a"])]);
        assert_eq!(targets(&journal), ["other>a"]);
        let counts = journal.effect_counts(SHARD).unwrap();
        assert_eq!((counts.ready, counts.timers), (0, 1));
    }
}

#[test]
fn a_replica_that_catches_up_from_stubs_ends_with_the_same_rows() {
    let benches = [(); 2].map(|()| Bench::memory(MemoryDisk::inline()));
    let (first, late) = (benches[0].open(), benches[1].open());
    let (mut log, a) = (Log::of(SHARD), stream("a"));
    log.commit(&first, |log| vec![log.event("a", "secret")]);
    log.commit(&first, |log| {
        vec![
            log.effects("a", vec![timer("x", 9_000_000), send("b")]),
            log.event("copy", "secret"),
        ]
    });
    log.commit(&first, |log| vec![log.tombstone("a", Vec::new())]);
    log.commit(&first, |log| vec![log.purge(&["a", "copy"])]);
    let stubs = log.without(&["a", "copy"]);

    kit::commit(&late, SHARD, stubs[..1].to_vec());
    assert!(late.is_erased(SHARD, &a).unwrap() && listed(&late).is_empty());
    assert_eq!(late.erasure(SHARD, &a).unwrap().unwrap().tombstone, None);
    kit::commit(&late, SHARD, stubs[1..].to_vec());

    for journal in [&first, &late] {
        let erasure = |id| journal.erasure(SHARD, &stream(id)).unwrap();
        let row = |tombstone| Erasure {
            tombstone,
            time_us: TIME_US,
            purge: Some(5),
        };
        assert_eq!(erasure("a"), Some(row(Some(4))));
        assert_eq!(erasure("copy"), Some(row(None)));
        assert_eq!(erasure("b"), None);
        assert_eq!(journal.awaiting_purge(SHARD, None, 9).unwrap(), []);
        assert_eq!(journal.last_purge(SHARD).unwrap().index, 3);
        let progress = journal.purge_progress(SHARD);
        assert_eq!((progress.awaiting, progress.purging), (0, 2));
    }
    let effect_rows = |journal: &Journal| journal.all_effect_rows(SHARD).unwrap();
    assert_eq!(effect_rows(&first), effect_rows(&late));
}

/// A purge record as releases up to 0.6.0 write it.
fn without_claims(id: &str) -> Purge {
    Purge {
        streams: vec![stream(id)],
        claims: None,
    }
}

#[test]
fn a_stream_that_an_earlier_release_has_purged_awaits_another_purge() {
    for bench in Bench::all() {
        let (journal, mut log, a) = (bench.open(), Log::of(SHARD), stream("a"));
        log.commit(&journal, |log| {
            vec![log.event("a", "secret"), log.tombstone("a", Vec::new())]
        });
        log.commit(&journal, |log| vec![log.purge_record(&without_claims("a"))]);
        let row = |purge| Erasure {
            tombstone: Some(2),
            time_us: TIME_US,
            purge,
        };
        let assert_listed_at = |journal: &Journal, purge: Option<u64>| {
            assert_eq!(journal.erasure(SHARD, &a).unwrap(), Some(row(purge)));
            assert_eq!(journal.is_listed_for_purge(SHARD, &a, 2), purge.is_some());
            let awaiting = journal.awaiting_purge(SHARD, None, 9).unwrap();
            let tombstones: Vec<u64> = awaiting.iter().map(|it| it.position).collect();
            assert_eq!(tombstones, Vec::from_iter(purge.is_none().then_some(2)));
            let counted = journal.purge_progress(SHARD).awaiting;
            assert_eq!(counted, u64::from(purge.is_none()));
        };
        assert_listed_at(&journal, None);
        super::purge::finish(&journal);
        assert!(journal.has_purged(SHARD, 3) && !bench.holds("secret"));
        assert_listed_at(&journal, None);

        // The rows that the earlier release has derived from the same log.
        let (mut batch, listed) = (Batch::default(), effect_rows::seal(&row(Some(3))).unwrap());
        let key = erasure_rows::erasure_key(SHARD, &a);
        batch.put(Table::Index, &key, [&listed[..]]);
        batch.delete(Table::Index, &erasure_rows::awaiting_key(SHARD, &a));
        let disk = &journal.0.shared.disk;
        disk.write(&batch, Durability::Lazy).unwrap();
        disk.flush().unwrap();
        let journal = bench.reopen(journal);
        assert_listed_at(&journal, None);

        log.commit(&journal, |log| vec![log.purge(&["a"])]);
        assert_listed_at(&journal, Some(4));
        assert_listed_at(&bench.reopen(journal), Some(4));
    }
}

#[test]
fn an_offline_reader_hides_a_stream_whose_tombstone_was_never_indexed() {
    let bench = Bench::rocks();
    let (journal, mut log, a) = (bench.open(), Log::of(SHARD), stream("a"));
    log.commit(&journal, |log| vec![log.event("a", "secret")]);
    journal.save_snapshot(SHARD, &a, b"secret".to_vec());
    log.append(&journal, |log| vec![log.tombstone("a", Vec::new())]);
    drop(journal);
    let (offline, _) = Journal::open_read_only(&bench.path()).unwrap();
    let own = offline.read_stream(SHARD, &a, 1, 9).unwrap();
    assert!(own.len() == 2 && own.iter().all(is_stub));
    assert_eq!(offline.read_snapshot(SHARD, &a).unwrap(), None);
}

#[test]
fn a_read_that_a_purge_overtakes_is_repeated() {
    let original = Log::of(SHARD).event("a", "secret");
    let stub = erasure::stub(&original).unwrap();
    let (erasures, mut state) = (Erasures::default(), ErasureState::default());
    state.add_purge(&vec![original.stream.clone()].into(), 7);
    erasures.replace(state);
    let mut rows = vec![stub.clone(), original];
    let read = erasures.hiding(|| {
        let row = rows.pop().unwrap();
        erasures.set_progress(ProgressRow {
            purged: 7,
            redacted: 7,
            ..ProgressRow::default()
        });
        Ok(vec![row])
    });
    assert_eq!(read.unwrap(), [stub]);
}

#[test]
fn stored_bytes() {
    let a = stream("a");
    assert_eq!(
        hex(&erasure_rows::erasure_key(1, &a)),
        "000000016163636f756e7400610005"
    );
    assert_eq!(
        hex(&erasure_rows::awaiting_key(1, &a)),
        "00000001056163636f756e740061"
    );
    assert_eq!(
        hex(&erasure_rows::purge_key(1, 258)),
        "00000001060000000000000102"
    );
    assert_eq!(hex(&erasure_rows::progress_key(5)), "6572617300000005");
    let erasure = Erasure {
        tombstone: Some(4),
        time_us: 1,
        purge: None,
    };
    assert_eq!(hex(&codec::to_bytes(&erasure).unwrap()), "01040200");
    let record = LastPurge {
        position: 9,
        index: 3,
        time_us: 1,
    };
    for (purge, bytes) in [
        (without_claims("a"), "09030201096163636f756e740061"),
        (vec![a].into(), "09030201096163636f756e740061000000"),
    ] {
        let row = PurgeRow { record, purge };
        let sealed = row.seal().unwrap();
        assert_eq!(
            hex(codec::open(ValueType::Entry, &sealed).unwrap().1),
            bytes
        );
        assert_eq!(PurgeRow::open(&sealed).unwrap(), row);
    }
    let progress = ProgressRow {
        purged: 5,
        redacted: 6,
        scan: Some(ScanCursor {
            until: record,
            next: 2,
        }),
        has_leftovers: true,
    };
    assert_eq!(
        hex(&codec::to_bytes(&progress).unwrap()),
        "0506010903020201"
    );
}
