//! Test doubles for the journal, the replicator and the clock.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};

use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::format::record::{FLAG_GENERATED_KEY, FLAG_LASTING_KEY, Record};
use phalanx_actors::format::{effects, erasure, phase};
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::builds::Builds;
use phalanx_actors::replay::ports::{
    Batch, BoxFuture, Clock, Journal, JournalError, Proposed, ProposedCallback, Replicator,
};
use tokio::sync::watch;

/// The retention of idempotency keys.
pub const KEY_LIFETIME_US: i64 = 1_000_000;

#[derive(Debug, Clone, Default)]
struct Rows {
    log: Vec<Record>,
    indexed: usize,
    snapshots: HashMap<StreamName, Vec<u8>>,
    past_snapshots: BTreeMap<(StreamName, u64), Vec<u8>>,
}

/// One shard's committed records, with an index that the test may hold back.
#[derive(Debug)]
pub struct MemoryJournal {
    rows: Mutex<Rows>,
    position: watch::Sender<u64>,
    pub hold_index: AtomicBool,
    pub full: AtomicBool,
    pub behind: AtomicBool,
    pub short: AtomicBool,
    damaged: AtomicBool,
    pub reads: AtomicUsize,
    pub lists_keys: AtomicBool,
    pub key_lookups: AtomicUsize,
    pub key_pages: AtomicUsize,
    pub records_read: AtomicUsize,
    pub past_snapshot_reads: AtomicUsize,
    pub snapshots_saved: AtomicUsize,
    meanwhile: Meanwhile,
    builds: Builds,
}

/// A callback that runs while a command is being decided.
#[derive(Default)]
struct Meanwhile(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl std::fmt::Debug for Meanwhile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Meanwhile")
    }
}

impl Default for MemoryJournal {
    fn default() -> Self {
        Self {
            rows: Mutex::default(),
            position: watch::Sender::new(0),
            hold_index: AtomicBool::new(false),
            full: AtomicBool::new(false),
            behind: AtomicBool::new(false),
            short: AtomicBool::new(false),
            damaged: AtomicBool::new(false),
            reads: AtomicUsize::new(0),
            lists_keys: AtomicBool::new(true),
            key_lookups: AtomicUsize::new(0),
            key_pages: AtomicUsize::new(0),
            records_read: AtomicUsize::new(0),
            past_snapshot_reads: AtomicUsize::new(0),
            snapshots_saved: AtomicUsize::new(0),
            meanwhile: Meanwhile::default(),
            builds: Builds::ONE,
        }
    }
}

fn last_position(record: &Record) -> u64 {
    record.first_position + u64::from(record.event_count) - 1
}

fn is_erased(log: &[Record], stream: &StreamName) -> bool {
    let last = log.iter().rfind(|r| r.stream == *stream);
    last.is_some_and(erasure::is_tombstone)
}

/// Shows a record as the real journal does: as a stub once its stream is erased.
fn hide(log: &[Record], record: &Record) -> Record {
    match is_erased(log, &record.stream) {
        true => erasure::stub(record).unwrap(),
        false => record.clone(),
    }
}

impl MemoryJournal {
    /// Commits records. Positions must follow each other, as they must in the real journal.
    pub fn commit(&self, records: &[Record]) {
        let mut rows = self.rows.lock();
        for record in records {
            let expected = rows.log.last().map_or(1, |last| last_position(last) + 1);
            assert_eq!(record.first_position, expected, "a gap in positions");
            rows.log.push(record.clone());
        }
        drop(rows);
        if !self.hold_index.load(Ordering::Acquire) {
            self.index_all();
        }
    }

    /// A copy of this journal, as opened by the binary with the id `build`.
    pub fn opened_by(&self, build: u64) -> Arc<Self> {
        let journal = Self {
            rows: Mutex::new(self.rows.lock().clone()),
            builds: Builds::after(&self.builds.history(), build),
            ..Self::default()
        };
        journal.index_all();
        Arc::new(journal)
    }

    /// Makes everything committed visible.
    pub fn index_all(&self) {
        let mut rows = self.rows.lock();
        rows.indexed = rows.log.len();
        let position = rows.log.last().map_or(0, last_position);
        drop(rows);
        self.position.send_replace(position);
    }

    pub fn last_position(&self) -> u64 {
        self.rows.lock().log.last().map_or(0, last_position)
    }

    /// Every committed record.
    pub fn log(&self) -> Vec<Record> {
        self.rows.lock().log.clone()
    }

    /// Redacts the log for every erased stream.
    pub fn purge(&self) {
        let log = self.log();
        for record in &mut self.rows.lock().log {
            if let Some(redacted) = erasure::redact(record, &|it| is_erased(&log, it)).unwrap() {
                *record = redacted;
            }
        }
    }

    /// Takes a record away, as damage would.
    pub fn remove(&self, at: usize) {
        let mut rows = self.rows.lock();
        rows.log.remove(at);
        rows.indexed -= 1;
    }

    /// Runs `happens` once, after the next decision and before its events are queued.
    pub fn meanwhile(&self, happens: impl FnOnce() + Send + 'static) {
        *self.meanwhile.0.lock() = Some(Box::new(happens));
    }

    /// Fails all further reads and waits, like a corrupt journal.
    pub fn damage(&self) {
        self.damaged.store(true, Ordering::Release);
        self.position.send_modify(|_| {});
    }

    /// Undoes `damage`.
    pub fn mend(&self) {
        self.damaged.store(false, Ordering::Release);
    }

    fn is_whole(&self, shard: ShardId) -> Result<(), JournalError> {
        if !self.damaged.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(JournalError::Corrupt {
            shard,
            what: "log row 3.0".to_owned(),
            reason: "its checksum is wrong".to_owned(),
        })
    }

    pub fn put_snapshot(&self, stream: &StreamName, snapshot: Vec<u8>) {
        self.rows.lock().snapshots.insert(stream.clone(), snapshot);
    }

    pub fn snapshot(&self, stream: &StreamName) -> Option<Vec<u8>> {
        self.rows.lock().snapshots.get(stream).cloned()
    }

    /// The past snapshots of all streams, each with its sequence number.
    pub fn past_snapshots(&self) -> Vec<(u64, Vec<u8>)> {
        let past = self.rows.lock().past_snapshots.clone();
        past.into_iter()
            .map(|((_, at), bytes)| (at, bytes))
            .collect()
    }

    fn visible<T>(&self, read: impl FnOnce(&[Record]) -> T) -> T {
        let rows = self.rows.lock();
        read(&rows.log[..rows.indexed])
    }
}

impl Journal for MemoryJournal {
    fn read_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<Option<Vec<u8>>, JournalError> {
        self.is_whole(shard)?;
        Ok(self.snapshot(stream))
    }

    fn read_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.is_whole(shard)?;
        Ok(self.visible(|log| {
            log.iter()
                .filter(|r| r.stream == *stream)
                .filter(|r| r.first_sequence + u64::from(r.event_count) > from_sequence)
                .take(limit)
                .inspect(|_| _ = self.records_read.fetch_add(1, Ordering::Relaxed))
                .map(|r| hide(log, r))
                .collect()
        }))
    }

    fn find_key(
        &self,
        shard: ShardId,
        stream: &StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> Result<Option<Record>, JournalError> {
        self.is_whole(shard)?;
        self.key_lookups.fetch_add(1, Ordering::Relaxed);
        let alive = now.as_microsecond() - KEY_LIFETIME_US;
        let is_known = |r: &Record| r.time_us > alive || r.flags & FLAG_LASTING_KEY != 0;
        let is_home = |r: &Record| effects::home_stream(r).unwrap() == *stream;
        Ok(self.visible(|log| {
            log.iter()
                .rev()
                .filter(|r| r.flags & FLAG_GENERATED_KEY == 0)
                .find(|r| r.key_hash == key_hash && is_known(r) && is_home(r))
                .map(|r| hide(log, r))
        }))
    }

    fn fetch_key_hashes<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        least: u128,
        limit: usize,
    ) -> BoxFuture<'a, Option<Vec<u128>>> {
        self.key_pages.fetch_add(1, Ordering::Relaxed);
        let hashes: BTreeSet<u128> = self.visible(|log| {
            log.iter()
                .filter(|r| r.flags & FLAG_GENERATED_KEY == 0)
                .filter(|r| effects::home_stream(r).unwrap() == *stream)
                .map(|r| r.key_hash)
                .collect()
        });
        let lists = self.lists_keys.load(Ordering::Acquire) && self.is_whole(shard).is_ok();
        let page = lists.then(|| hashes.range(least..).take(limit).copied().collect());
        Box::pin(std::future::ready(page))
    }

    fn current_timer(
        &self,
        _: ShardId,
        stream: &StreamName,
        name: &str,
    ) -> Result<Option<(u64, u32)>, JournalError> {
        Ok(self.visible(|log| {
            let records = log.iter().filter(|r| r.stream == *stream);
            let changes = records.flat_map(|r| effects::changes(r).unwrap());
            changes.fold(None, |current, change| match change {
                effects::Change::Add(it)
                    if it.delivery.timer.as_ref().is_some_and(|t| t.name == name) =>
                {
                    Some((it.id.sequence, it.id.number))
                }
                effects::Change::Cancel(_, cancelled) if cancelled == name => None,
                _ => current,
            })
        }))
    }

    fn last_phase_change(&self, _: ShardId) -> Option<Record> {
        let rows = self.rows.lock();
        rows.log.iter().rfind(|r| phase::is_change(r)).cloned()
    }

    fn builds(&self) -> &Builds {
        &self.builds
    }

    fn save_snapshot(&self, _shard: ShardId, stream: &StreamName, snapshot: Vec<u8>) {
        self.snapshots_saved.fetch_add(1, Ordering::Relaxed);
        self.put_snapshot(stream, snapshot);
    }

    fn read_past_snapshot(
        &self,
        _shard: ShardId,
        stream: &StreamName,
        until: u64,
    ) -> Result<Option<(u64, Vec<u8>)>, JournalError> {
        self.past_snapshot_reads.fetch_add(1, Ordering::Relaxed);
        let rows = self.rows.lock();
        let range = (stream.clone(), 0)..=(stream.clone(), until);
        let last = rows.past_snapshots.range(range).next_back();
        Ok(last.map(|((_, at), bytes)| (*at, bytes.clone())))
    }

    fn save_past_snapshot(&self, _shard: ShardId, stream: &StreamName, at: u64, bytes: Vec<u8>) {
        let past = &mut self.rows.lock().past_snapshots;
        past.insert((stream.clone(), at), bytes);
    }

    fn remove_past_snapshot(&self, _shard: ShardId, stream: &StreamName, at: u64) {
        let past = &mut self.rows.lock().past_snapshots;
        past.remove(&(stream.clone(), at));
    }

    fn indexed_position(&self, _shard: ShardId) -> u64 {
        *self.position.borrow()
    }

    fn is_full(&self) -> bool {
        let meanwhile = self.meanwhile.0.lock().take();
        if let Some(happens) = meanwhile {
            happens();
        }
        self.full.load(Ordering::Acquire)
    }

    fn is_behind(&self, _shard: ShardId) -> bool {
        self.behind.load(Ordering::Acquire)
    }

    fn is_short(&self, _shard: ShardId) -> bool {
        self.short.load(Ordering::Acquire)
    }

    fn wait_indexed(
        &self,
        shard: ShardId,
        position: u64,
    ) -> BoxFuture<'_, Result<(), JournalError>> {
        Box::pin(async move {
            let mut indexed = self.position.subscribe();
            let there = |indexed: &u64| *indexed >= position || self.is_whole(shard).is_err();
            let _ended = indexed.wait_for(there).await;
            self.is_whole(shard)
        })
    }
}

#[derive(Default)]
struct Script {
    term: u64,
    manual: bool,
    pending: VecDeque<(Batch, ProposedCallback)>,
    gate_closed: bool,
}

/// Commits immediately or, after `hold`, only when the test says so.
pub struct ScriptedReplicator {
    journal: Arc<MemoryJournal>,
    script: Mutex<Script>,
    pub gate_checks: AtomicUsize,
    pub has_lease: std::sync::atomic::AtomicBool,
}

impl std::fmt::Debug for ScriptedReplicator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ScriptedReplicator")
    }
}

impl ScriptedReplicator {
    pub fn new(journal: Arc<MemoryJournal>) -> Self {
        Self {
            journal,
            script: Mutex::default(),
            gate_checks: AtomicUsize::new(0),
            has_lease: false.into(),
        }
    }

    pub fn set_term(&self, term: u64) {
        self.script.lock().term = term;
    }

    pub fn term(&self) -> u64 {
        self.script.lock().term
    }

    /// From now on nothing commits by itself.
    pub fn hold(&self) {
        self.script.lock().manual = true;
    }

    /// Commits all pending proposals, and resumes automatic commits.
    pub fn let_go(&self) {
        self.script.lock().manual = false;
        while self.commit_next() {}
    }

    pub fn close_gate(&self, closed: bool) {
        self.script.lock().gate_closed = closed;
    }

    /// Sizes of the batches that wait.
    pub fn pending(&self) -> Vec<usize> {
        let script = self.script.lock();
        script
            .pending
            .iter()
            .map(|(b, _)| b.records.len())
            .collect()
    }

    pub fn commit_next(&self) -> bool {
        let Some((batch, done)) = self.script.lock().pending.pop_front() else {
            return false;
        };
        self.journal.commit(&batch.records);
        done(Proposed::Committed);
        true
    }

    /// Reports the newest proposal as committed out of order, which a real log never does.
    pub fn commit_last(&self) {
        let (_batch, done) = self.script.lock().pending.pop_back().unwrap();
        done(Proposed::Committed);
    }

    /// Ends the oldest proposal without a commit; gives its batch.
    pub fn fail_next(&self, outcome: Proposed) -> Batch {
        let (batch, done) = self.script.lock().pending.pop_front().unwrap();
        done(outcome);
        batch
    }

    /// Drops the pending proposals without an outcome, and returns their batches.
    pub fn abandon(&self) -> Vec<Batch> {
        let pending = std::mem::take(&mut self.script.lock().pending);
        pending.into_iter().map(|(batch, _)| batch).collect()
    }
}

impl Replicator for ScriptedReplicator {
    fn propose(&self, term: u64, batch: Batch, done: ProposedCallback) -> BoxFuture<'_, ()> {
        assert!(!batch.records.is_empty());
        let mut script = self.script.lock();
        if term != script.term {
            drop(script);
            done(Proposed::NotProposed);
        } else if script.manual {
            script.pending.push_back((batch, done));
        } else {
            drop(script);
            self.journal.commit(&batch.records);
            done(Proposed::Committed);
        }
        Box::pin(std::future::ready(()))
    }

    fn confirm_leadership(&self, term: u64) -> BoxFuture<'_, bool> {
        self.gate_checks.fetch_add(1, Ordering::Relaxed);
        let script = self.script.lock();
        let leads = script.term == term && !script.gate_closed;
        Box::pin(std::future::ready(leads))
    }

    fn holds_lease(&self, term: u64) -> bool {
        self.has_lease.load(Ordering::Relaxed) && self.term() == term
    }
}

/// Time that stands still unless the test moves it.
#[derive(Debug, Default)]
pub struct ManualClock {
    wall_us: AtomicI64,
    monotonic_ns: AtomicU64,
}

impl ManualClock {
    pub fn set_wall_us(&self, us: i64) {
        self.wall_us.store(us, Ordering::Release);
    }

    pub fn advance_monotonic(&self) {
        self.monotonic_ns.fetch_add(1_000, Ordering::AcqRel);
    }

    pub fn set_monotonic_ns(&self, ns: u64) {
        self.monotonic_ns.store(ns, Ordering::Release);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_microsecond(self.wall_us.load(Ordering::Acquire)).unwrap()
    }

    fn monotonic_ns(&self) -> u64 {
        self.monotonic_ns.load(Ordering::Acquire)
    }
}
