//! Rounds over a backup in a directory, applied to logs in memory.

use std::collections::{BTreeSet, HashMap};

use phalanx_actors::format::effects::{self, EffectId, Update};
use phalanx_actors::format::modules::{self, Content};
use phalanx_actors::format::phase::{self, Mark, Origin, Phase};
use phalanx_actors::format::record::{Draft, FLAG_GENERATED_KEY, Record, RecordHead};
use phalanx_actors::format::{codec, erasure, group};
use phalanx_actors::hidden::{BOOKKEEPING_TYPE, MODULES_TYPE};
use phalanx_actors::layout::Layout;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_base::settings::BackupSettings;
use phalanx_base::timeline;

use super::batch::Batch;
use super::error::CopyError;
use super::lost;
use super::mark::{self, PositionMap, Seal, State};
use super::plan::Plan;
use super::rounds::Rounds;
use super::service::Records;
use crate::erasure::write_erasure_index;
use crate::manifest::Manifest;
use crate::objects::{self, Head, RawSegment, Span};
use crate::rewrite;
use crate::store::Store;

#[derive(Clone, Default)]
struct SourceShard {
    unshipped: Vec<Record>,
    position: u64,
    head: Head,
    checksum: u64,
}

/// A source with its backup, and a standby.
struct Pair {
    _directory: tempfile::TempDir,
    plan: Plan,
    source: Vec<SourceShard>,
    sequences: HashMap<StreamName, u64>,
    states: Vec<State>,
    logs: Vec<Vec<Record>>,
}

fn bookkeeping() -> StreamName {
    StreamName::new(BOOKKEEPING_TYPE, "term").unwrap()
}

impl Pair {
    async fn new(source_shards: u32, shards: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = BackupSettings::default();
        settings.url = format!("file://{}", directory.path().display());
        let pair = Self {
            _directory: directory,
            plan: Plan {
                store: Store::open(&settings).unwrap(),
                origin: Origin {
                    source: 0,
                    source_shards,
                    instance: 1,
                },
                layout: Layout::new(shards),
                timeline: 1000,
                split_transactions: false,
                batch_bytes: 1 << 20,
            },
            source: vec![SourceShard::default(); source_shards as usize],
            sequences: HashMap::new(),
            states: vec![State::empty(source_shards); shards as usize],
            logs: vec![Vec::new(); shards as usize],
        };
        let manifest = Manifest::new("c", &Layout::new(source_shards), 0);
        pair.put(&Manifest::name(0), objects::seal(&manifest)).await;
        pair
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) {
        Box::pin(self.plan.store.replace(name, bytes))
            .await
            .unwrap();
    }

    /// An account in this shard of the standby.
    fn account(&self, shard: ShardId) -> StreamName {
        StreamName::in_shard("account", "a", shard, self.plan.layout.shards()).unwrap()
    }

    fn push_record(&mut self, parent: ShardId, record: &Record) {
        let source = &mut self.source[parent as usize];
        let record = rewrite::moved(record, source.position + 1);
        source.position = record.last_position();
        source.unshipped.push(record);
    }

    fn push(&mut self, parent: ShardId, draft: Draft) {
        self.push_record(parent, &Record::from_stored(draft.finish(1)).unwrap());
    }

    fn command(&mut self, stream: StreamName, event_count: u32) {
        let sequence = self.sequences.entry(stream.clone()).or_default();
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: *sequence + 1,
            event_count,
            time_us: 1,
            command: "Deposit",
            key: "k",
            fingerprint: [0; 16],
            flags: FLAG_GENERATED_KEY,
            traceparent: "",
        };
        *sequence += u64::from(event_count);
        let events = vec![0_u8; event_count as usize];
        let parent = stream.shard(self.plan.origin.source_shards);
        self.push(parent, Draft::new(&head, 1, &events).unwrap());
    }

    fn deposit(&mut self, shard: ShardId) {
        self.command(self.account(shard), 1);
    }

    /// Adds a record to source shard 0 that depends on a position of shard 1.
    fn depend_on(&mut self, number: u64) {
        let (updates, causes) = (
            vec![Update::Pause(false)],
            vec![Position { shard: 1, number }],
        );
        let draft = effects::update_record(&bookkeeping(), 1, 1, updates, causes);
        self.push(0, draft.unwrap());
    }

    /// Writes a source shard's new records as one segment, and then its head.
    async fn ship(&mut self, parent: ShardId) {
        let folder = self.plan.folder(parent);
        let mut source = std::mem::take(&mut self.source[parent as usize]);
        let records = std::mem::take(&mut source.unshipped);
        if let Some(first) = records.first() {
            let (bytes, checksum) = folder.seal_plain(source.checksum, &records);
            source.checksum = checksum;
            source.head.segment = first.first_position;
            source.head.position = source.position;
            self.put(&folder.segment_name(first.first_position), bytes)
                .await;
        }
        self.put(&folder.head_name(), objects::seal(&source.head))
            .await;
        self.source[parent as usize] = source;
    }

    async fn resume(&self) -> Rounds {
        Box::pin(Rounds::following(&self.plan, &self.states))
            .await
            .unwrap()
    }

    /// Passes the batches through their wire and stored forms.
    fn apply(&mut self, batches: Vec<Batch>) {
        for batch in batches {
            let sent = codec::to_bytes(&Records::join(&batch.contents.records)).unwrap();
            let records = codec::from_bytes::<Records>(&sent)
                .unwrap()
                .split()
                .unwrap();
            assert_eq!(group::whole(&records), records.len());
            let content = mark::encode(&batch.state, &batch.contents.moves).unwrap();
            let (state, moves) = mark::decode(&content).unwrap();
            assert_eq!(moves.len(), records.len());
            self.states[batch.shard as usize] = state;
            self.logs[batch.shard as usize].extend(records);
        }
    }

    /// Applies all that is ready, and returns the copied positions.
    async fn follow(&mut self, rounds: &mut Rounds) -> Vec<u64> {
        while let Some(batches) = rounds.poll().await.unwrap() {
            self.apply(batches);
        }
        mark::positions(&self.states)
    }

    async fn resume_and_follow(&mut self) -> Vec<u64> {
        let mut rounds = self.resume().await;
        self.follow(&mut rounds).await
    }

    /// The sequence numbers of one type's records in a shard of the standby.
    fn sequences_of(&self, shard: usize, kind: &str) -> Vec<u64> {
        let records = self.logs[shard].iter();
        let records = records.filter(|it| it.stream.aggregate_type() == kind);
        records.map(|it| it.first_sequence).collect()
    }
}

#[tokio::test]
async fn a_record_waits_for_its_cause() {
    let mut pair = Pair::new(2, 4).await;
    pair.deposit(0);
    pair.depend_on(1);
    pair.deposit(2);
    pair.ship(0).await;
    let mut rounds = pair.resume().await;
    assert_eq!(pair.follow(&mut rounds).await, [1, 0]);

    pair.deposit(3);
    pair.ship(1).await;
    assert_eq!(pair.follow(&mut rounds).await, [3, 1]);
}

#[tokio::test]
async fn the_first_copy_needs_every_head_and_a_whole_group() {
    let mut pair = Pair::new(2, 2).await;
    pair.plan.batch_bytes = 1;
    pair.source[0].head.first_copy_end = 3;
    pair.push(0, group::test_header(&pair.account(0), 2, 1));
    pair.deposit(0);
    pair.ship(0).await;
    let mut rounds = pair.resume().await;
    assert_eq!(pair.follow(&mut rounds).await, [0, 0]);

    pair.deposit(0);
    pair.ship(0).await;
    assert_eq!(pair.follow(&mut rounds).await, [3, 0]);
    assert!(!pair.states[0].has_caught_up);

    pair.ship(1).await;
    pair.follow(&mut rounds).await;
    assert!(pair.states.iter().all(|it| it.has_caught_up));
}

#[tokio::test]
async fn a_round_that_reached_only_one_shard_is_completed_without_duplicates() {
    for applied in 0..9 {
        let mut pair = Pair::new(1, 2).await;
        for _ in 0..3 {
            pair.deposit(0);
            pair.deposit(1);
            let updates = vec![Update::Pause(true)];
            let pause = effects::update_record(&bookkeeping(), 1, 1, updates, vec![]);
            pair.push(0, pause.unwrap());
        }
        pair.ship(0).await;
        pair.plan.batch_bytes = 1;
        let mut rounds = pair.resume().await;
        for _ in 0..applied {
            pair.apply(rounds.poll().await.unwrap().unwrap());
        }
        pair.apply(rounds.poll().await.unwrap().unwrap().split_off(1));
        assert!(mark::is_torn(&pair.states));

        pair.plan.batch_bytes = 1 << 20;
        assert_eq!(pair.resume_and_follow().await, [9]);
        assert!(!mark::is_torn(&pair.states));
        for shard in 0..2 {
            assert_eq!(pair.sequences_of(shard, "account"), [1, 2, 3]);
            assert_eq!(pair.sequences_of(shard, BOOKKEEPING_TYPE), [1, 2, 3]);
        }
    }
}

#[tokio::test]
async fn a_pack_may_replace_read_and_unread_segments() {
    let mut pair = Pair::new(1, 1).await;
    let mut rounds = pair.resume().await;
    let mut bytes: Vec<u8> = Vec::new();
    for position in 1..=2 {
        pair.deposit(0);
        bytes.extend_from_slice(&pair.source[0].unshipped[0].bytes);
        pair.ship(0).await;
        if position == 1 {
            assert_eq!(pair.follow(&mut rounds).await, [1]);
        }
    }
    let raw_segment = RawSegment {
        span: Span {
            first: 1,
            last: 2,
            previous: 0,
            checksum: pair.source[0].checksum,
        },
        records: bytes.into(),
    };
    pair.deposit(0);
    pair.ship(0).await;
    let folder = pair.plan.folder(0);
    Box::pin(folder.write_pack(&raw_segment)).await.unwrap();
    for first in 1..=2 {
        assert!(
            folder
                .store
                .delete(&folder.segment_name(first))
                .await
                .unwrap()
        );
    }
    let before = pair.states.clone();
    assert_eq!(pair.follow(&mut rounds).await, [3]);
    assert_eq!(pair.sequences_of(0, "account"), [1, 2, 3]);

    (pair.states, pair.logs) = (before, vec![Vec::new()]);
    assert_eq!(pair.resume_and_follow().await, [3]);
    assert_eq!(pair.sequences_of(0, "account"), [2, 3]);
}

#[tokio::test]
async fn a_shards_own_records_are_divided_among_its_children() {
    let mut pair = Pair::new(1, 2).await;
    let accounts = [pair.account(0), pair.account(1)];
    let settle = Update::Settle(EffectId {
        source: pair.account(1),
        sequence: 1,
        number: 0,
    });
    let updates = vec![Update::Pause(true), settle];
    let draft = effects::update_record(&bookkeeping(), 1, 1, updates.clone(), vec![]);
    pair.push(0, draft.unwrap());
    let draft = erasure::purge_record(&bookkeeping(), 2, 1, &accounts.to_vec().into(), vec![]);
    pair.push(0, draft.unwrap());
    for id in ["marker.0", "marker.1"] {
        let stream = StreamName::new(MODULES_TYPE, id).unwrap();
        let draft = modules::first_record(&stream, Content::new(1, "x".to_owned()), 1);
        pair.push(0, draft.unwrap());
    }
    pair.command(StreamName::new("_members", "cluster").unwrap(), 1);
    let (seal, promotion) = (4, None);
    let sealed = phase::change_record(0, 1, 1, 1, &Phase::Sealed { seal, promotion });
    pair.push_record(0, &sealed.unwrap());
    pair.ship(0).await;
    assert_eq!(pair.resume_and_follow().await, [6]);

    for (shard, log) in (0_u32..).zip(&pair.logs) {
        let index = shard as usize;
        assert_eq!(log.len(), 3);
        assert_eq!(
            effects::section(&log[0]).unwrap().updates,
            updates[..=index]
        );
        assert_eq!(
            erasure::purge(&log[1]).unwrap().streams,
            [pair.account(shard)]
        );
        assert_eq!(log[2].stream, modules::marker_stream(shard, 2).unwrap());
        let (number, position) = (4, 6);
        assert_eq!(pair.states[index].seal, Some(Seal { number, position }));
    }
}

#[tokio::test]
async fn all_before_a_record_of_an_unknown_type_is_copied() {
    let mut pair = Pair::new(1, 2).await;
    pair.deposit(0);
    pair.command(StreamName::new("_future", "x").unwrap(), 1);
    pair.deposit(0);
    pair.ship(0).await;
    let mut rounds = pair.resume().await;
    pair.apply(rounds.poll().await.unwrap().unwrap());
    assert_eq!(mark::positions(&pair.states), [1]);
    let error = rounds.poll().await.unwrap_err();
    assert!(matches!(error, CopyError::UnknownType { .. }), "{error}");
}

#[tokio::test]
async fn a_mark_locates_positions_inside_and_between_its_records() {
    let mut pair = Pair::new(1, 2).await;
    for (shard, events) in [(1, 1), (0, 2), (1, 1), (0, 1)] {
        pair.command(pair.account(shard), events);
    }
    pair.ship(0).await;
    let mut rounds = pair.resume().await;
    let batch = rounds.poll().await.unwrap().unwrap().remove(0);
    let stored = Mark {
        number: 1,
        position: 104,
        content: mark::encode(&batch.state, &batch.contents.moves).unwrap(),
    };
    let map = PositionMap::of(&stored, 0).unwrap();
    let found = [1, 2, 3, 4, 5, u64::MAX].map(|old| map.locate(old));
    assert_eq!(found.map(|it| it.position), [100, 101, 102, 102, 103, 103]);
    assert_eq!(
        found.map(|it| it.is_exact),
        [false, true, true, false, true, false]
    );
}

#[tokio::test]
async fn only_a_gap_that_undoes_erasures_is_kept_and_takes_one_position() {
    let mut pair = Pair::new(1, 2).await;
    let time = jiff::Timestamp::UNIX_EPOCH;
    pair.push_record(0, &timeline::gap_records(0, 101, time).unwrap()[0]);
    pair.push_record(
        0,
        &timeline::undo_gap_records(100, 201, time, 7).unwrap()[0],
    );
    pair.ship(0).await;
    let mut rounds = pair.resume().await;
    let batches = rounds.poll().await.unwrap().unwrap();
    assert_eq!(batches[0].contents.moves, [(101, 1)]);
    pair.apply(batches);
    for log in &pair.logs {
        assert_eq!((log.len(), log[0].event_count), (1, 1));
        assert_eq!(timeline::undone_until_us(&log[0]), Some(7));
    }
}

#[test]
fn a_mark_keeps_its_bytes() {
    let state = State {
        cut: vec![2, 3],
        time_us: 2,
        seal: Some(Seal {
            number: 5,
            position: 6,
        }),
        generation: 7,
        revision: 8,
        bookkeeping: 9,
        has_caught_up: true,
        ..State::default()
    };
    let expected: [u8; 20] = [1, 2, 2, 3, 4, 1, 5, 6, 0, 0, 0, 7, 8, 9, 1, 0, 0, 1, 10, 11];
    assert_eq!(mark::encode(&state, &[(10, 11)]).unwrap(), expected);
    assert!(matches!(mark::decode(&[2]), Err(CopyError::NewerMark)));
}

#[tokio::test]
async fn the_rest_of_a_lost_source_is_cut_alike_although_its_backup_grows() {
    let mut pair = Pair::new(2, 2).await;
    pair.deposit(0);
    pair.depend_on(1);
    pair.deposit(0);
    pair.ship(0).await;
    pair.ship(1).await;
    assert_eq!(pair.resume_and_follow().await, [1, 0]);
    let rest = lost::find_rest(&pair.plan, &pair.states).await;
    let rest = rest.unwrap().unwrap();
    for _ in 0..2 {
        let rounds = Box::pin(Rounds::of_rest(&pair.plan, &pair.states, &rest)).await;
        let mut rounds = rounds.unwrap();
        while let Some(batches) = rounds.next().await.unwrap() {
            pair.apply(batches);
        }
        assert_eq!(pair.sequences_of(0, "account"), [1, 2]);
        assert_eq!((pair.logs[0].len(), pair.logs[1].len()), (2, 0));
        assert!(rounds.left_out()[0].starts_with("shard 1 from position 1 on"));
        pair.deposit(1);
        pair.ship(1).await;
    }
}

#[tokio::test]
async fn an_erasure_whose_segment_is_lost_is_kept() {
    let mut pair = Pair::new(1, 2).await;
    let account = pair.account(1);
    pair.deposit(1);
    pair.ship(0).await;
    pair.resume_and_follow().await;
    pair.deposit(1);
    pair.ship(0).await;
    pair.deposit(1);
    pair.push(0, erasure::tombstone(&account, 4, 1, Vec::new()).unwrap());
    let folder = pair.plan.folder(0);
    Box::pin(write_erasure_index(&folder, &pair.source[0].unshipped))
        .await
        .unwrap();

    let rest = lost::find_rest(&pair.plan, &pair.states).await;
    let (rest, copied) = (rest.unwrap().unwrap(), BTreeSet::new());
    let loss = lost::keep_erased(&pair.plan, &rest, &copied, 2)
        .await
        .unwrap();
    assert_eq!(loss.records.len(), 1);
    assert!(erasure::is_tombstone(&loss.records[0]));
    assert_eq!(loss.records[0].first_sequence, 3);
    assert!(loss.left_out[0].ends_with(&account.to_string()));
}
