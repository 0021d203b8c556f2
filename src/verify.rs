//! Checks that this binary can read every event in a journal, and that replaying the events gives the recorded states.
//!
//! Scans a data directory read-only on all cores and totals the results. `phalanx_actors::replay::verify` checks
//! each stream, `pending` checks its unsent commands, and `groups` checks that transactions are complete.

mod groups;
mod pending;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use phalanx_actors::format::catalog::Conflict;
use phalanx_actors::format::record::hash_key;
use phalanx_actors::hidden::Verify;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::determinism::NOT_DETERMINISTIC;
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::replay::verify::{Divergence, EventCount, StreamCheck};
use phalanx_actors::runtime::shapes::ShapeError;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_base::timeline;
use phalanx_journal::{Identity, Journal, OpenError};
use serde::Serialize;

use crate::node::shapes::{self, ShapeFailure};

/// Streams that a worker takes at once.
const BATCH: usize = 64;
/// The maximum number of findings to report. The rest are only counted.
const MAX_FINDINGS: usize = 100;

/// The options of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct VerifyOptions {
    /// Check only a uniform sample of this many aggregates.
    pub sample: Option<usize>,
    /// Threads; 0 means one for each core.
    pub threads: usize,
}

/// Why the journal could not be checked.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The directory cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// An aggregate that diverges or fails with this binary.
#[derive(Debug, Clone, Serialize)]
pub struct Finding {
    /// The aggregate's type.
    pub aggregate_type: String,
    /// The aggregate's id, or `*` if the type's event shapes conflict and nothing was replayed.
    pub aggregate_id: String,
    /// Where the replay differs from the recorded states.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub divergence: Option<Divergence>,
    /// Why the replay fails, or which pending commands no longer parse.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The counts of the stored events of one type and version.
#[derive(Debug, Clone, Serialize)]
pub struct TypeCount {
    /// The aggregate's type.
    pub aggregate_type: String,
    /// The event's type as stored.
    pub event_type: String,
    /// The stored event version.
    pub version: u16,
    /// The version that this binary writes.
    pub current_version: u16,
    /// The counts by outcome.
    #[serde(flatten)]
    pub count: EventCount,
}

/// The result of a run.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// Whether this binary may be deployed on this journal.
    pub ok: bool,
    /// The journal's cluster name.
    pub cluster_name: String,
    /// The journal's node id.
    pub node_id: u64,
    /// Aggregates in the journal.
    pub aggregates: u64,
    /// Aggregates that were checked.
    pub checked: u64,
    /// Events that were replayed.
    pub events: u64,
    /// Recorded states that were compared.
    pub states_compared: u64,
    /// Recorded states skipped because their schema version differs.
    pub states_not_comparable: u64,
    /// For each type, the recorded states skipped because equal states have different hashes, as with a `HashMap`.
    pub states_unordered: BTreeMap<String, u64>,
    /// Aggregates without any recorded state that could be compared.
    pub without_recorded_state: u64,
    /// Aggregates that diverge, from their recorded states or from one replay to the next.
    pub diverging: u64,
    /// Aggregates that cannot be replayed, or have a pending command that no longer parses.
    pub failing: u64,
    /// Aggregate counts for each type unknown to this binary.
    pub unknown_types: BTreeMap<String, u64>,
    /// Aggregate counts for each type that this binary has retired.
    pub retired_types: BTreeMap<String, u64>,
    /// Every event type and version that occurs.
    pub event_types: Vec<TypeCount>,
    /// The aggregates that diverge or fail, sorted by type and id. Only the first hundred are listed.
    pub findings: Vec<Finding>,
    /// How long it took.
    pub seconds: f64,
    /// The replay rate.
    pub events_per_second: f64,
}

/// The progress of a run.
#[derive(Debug, Default)]
pub struct Progress {
    /// Events that were replayed.
    pub events: AtomicU64,
    /// The total number of events to replay. It is 0 until known, and an estimate when sampling.
    pub of: AtomicU64,
    /// The run has ended.
    pub ended: AtomicBool,
}

/// Replays a data directory. This blocks, but another thread can watch `progress`.
///
/// # Errors
/// [`VerifyError`] when the journal cannot be read. Findings go in the report instead.
pub fn verify(
    data_dir: &Path,
    types: &TypeRegistry,
    options: VerifyOptions,
    progress: &Progress,
) -> Result<Report, VerifyError> {
    let started = Instant::now();
    let (journal, identity) = Journal::open_read_only(data_dir)?;
    for shard in 0..identity.shards {
        journal.shard_health(shard)?;
    }
    let catalog = shapes::in_directory(data_dir, &journal, identity.shards);
    let _installed = match catalog.and_then(|it| shapes::install(types.shapes(), &it)) {
        Ok(installed) => installed,
        Err(ShapeFailure::Refused(ShapeError::Conflicts(conflicts))) => {
            return Ok(Total::of_conflicts(&conflicts).report(
                types,
                &identity,
                0,
                started.elapsed(),
            ));
        }
        Err(failure) => return Err(JournalError::Io(Arc::new(failure)).into()),
    };
    let events = (0..identity.shards)
        .map(|shard| timeline::events_between(&journal, shard, 0, journal.indexed(shard)))
        .sum();
    let source = match options.sample {
        None => {
            progress.of.store(events, Ordering::Relaxed);
            Source::all(&journal, identity.shards)
        }
        Some(sample) => {
            let (chosen, aggregates) = choose(&journal, identity.shards, sample)?;
            let part = chosen.len() as u64 * events / aggregates.max(1);
            progress.of.store(part, Ordering::Relaxed);
            Source::chosen(&journal, chosen, aggregates)
        }
    };
    let threads = match options.threads {
        0 => std::thread::available_parallelism().map_or(1, usize::from),
        threads => threads,
    };
    let total = Mutex::new(Total::default());
    let source = Mutex::new(source);
    // When sampling, skip the transaction check, which reads the whole log.
    let unchecked = Mutex::new(0..options.sample.map_or(identity.shards, |_| 0));
    std::thread::scope(|scope| {
        let work = || {
            let mut shards = std::iter::from_fn(|| unchecked.lock().next());
            shards.try_for_each(|shard| groups::check(&journal, shard))?;
            work(&journal, types, &source, &total, progress)
        };
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| {
            // The worker itself catches panics in the aggregates' code. Propagate any other panic.
            worker
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })?;
    let aggregates = source.into_inner().seen;
    Ok(total
        .into_inner()
        .report(types, &identity, aggregates, started.elapsed()))
}

fn treatment(stream: &StreamName) -> Verify {
    stream.hidden_type().map_or(Verify::Replay, |it| it.verify)
}

/// Takes streams and checks them until there are no more.
fn work(
    journal: &Journal,
    types: &TypeRegistry,
    source: &Mutex<Source<'_>>,
    total: &Mutex<Total>,
    progress: &Progress,
) -> Result<(), JournalError> {
    loop {
        let batch = source.lock().next()?;
        if batch.is_empty() {
            return Ok(());
        }
        for (shard, stream) in batch {
            if treatment(&stream) == Verify::Count {
                continue;
            }
            match types.verify(journal, shard, &stream) {
                Some(check) => {
                    let mut check = check?;
                    if check.failure.is_none() {
                        check.failure = pending::check(journal, types, shard, &stream)?;
                    }
                    progress.events.fetch_add(check.events, Ordering::Relaxed);
                    total.lock().add(&stream, check);
                }
                None => total.lock().add_unknown(&stream),
            }
        }
    }
}

/// Hands out the streams to check in batches: either all of the journal's streams, or a chosen sample.
struct Source<'a> {
    journal: &'a Journal,
    /// The shard being listed.
    shard: ShardId,
    shards: u32,
    after: Option<StreamName>,
    chosen: Option<Vec<(ShardId, StreamName)>>,
    /// The number of aggregates listed so far. When sampling, it is the journal's total from the start.
    seen: u64,
}

impl<'a> Source<'a> {
    fn all(journal: &'a Journal, shards: u32) -> Self {
        Self {
            journal,
            shard: 0,
            shards,
            after: None,
            chosen: None,
            seen: 0,
        }
    }

    fn chosen(journal: &'a Journal, chosen: Vec<(ShardId, StreamName)>, seen: u64) -> Self {
        Self {
            chosen: Some(chosen),
            seen,
            ..Self::all(journal, 0)
        }
    }

    /// Returns the next batch of streams, which is empty when none are left.
    fn next(&mut self) -> Result<Vec<(ShardId, StreamName)>, JournalError> {
        if let Some(chosen) = &mut self.chosen {
            let rest = chosen.len().saturating_sub(BATCH);
            return Ok(chosen.split_off(rest));
        }
        while self.shard < self.shards {
            let mut found = self
                .journal
                .streams(self.shard, self.after.as_ref(), BATCH)?;
            let shard = self.shard;
            self.after = found.last().cloned();
            if found.len() < BATCH {
                self.shard += 1;
                self.after = None;
            }
            found.retain(|stream| treatment(stream) != Verify::Skip);
            if !found.is_empty() {
                self.seen += found.len() as u64;
                return Ok(found.into_iter().map(|stream| (shard, stream)).collect());
            }
        }
        Ok(Vec::new())
    }
}

/// Returns a uniform sample of the streams, and the number of all streams in the journal. The sample is deterministic,
/// so findings can be reproduced.
fn choose(
    journal: &Journal,
    shards: u32,
    sample: usize,
) -> Result<(Vec<(ShardId, StreamName)>, u64), JournalError> {
    let mut all = Source::all(journal, shards);
    let mut chosen: Vec<(u128, ShardId, StreamName)> = Vec::new();
    loop {
        let batch = all.next()?;
        if batch.is_empty() {
            break;
        }
        for (shard, stream) in batch {
            // Keeping the smallest hashes gives an unbiased sample.
            let hash = hash_key(stream.as_str());
            chosen.push((hash, shard, stream));
        }
        if chosen.len() > sample.saturating_mul(2).saturating_add(BATCH) {
            chosen.sort_unstable_by_key(|(hash, ..)| *hash);
            chosen.truncate(sample);
        }
    }
    chosen.sort_unstable_by_key(|(hash, ..)| *hash);
    chosen.truncate(sample);
    let chosen = chosen.into_iter().map(|(_, shard, stream)| (shard, stream));
    Ok((chosen.collect(), all.seen))
}

/// Running totals.
#[derive(Debug, Default)]
struct Total {
    sum: StreamCheck,
    checked: u64,
    without_state: u64,
    diverging: u64,
    failing: u64,
    unordered: BTreeMap<String, u64>,
    unknown: BTreeMap<String, u64>,
    types: BTreeMap<(String, String, u16), EventCount>,
    findings: BTreeMap<(String, String), Finding>,
}

impl Total {
    fn of_conflicts(conflicts: &[Conflict]) -> Self {
        let mut total = Self::default();
        for (number, conflict) in conflicts.iter().enumerate() {
            let finding = Finding {
                aggregate_type: conflict.aggregate_type().to_owned(),
                aggregate_id: "*".to_owned(),
                divergence: None,
                failure: Some(conflict.to_string()),
            };
            let key = (finding.aggregate_type.clone(), format!("{number:09}"));
            total.findings.insert(key, finding);
            total.failing += 1;
        }
        total
    }

    fn add(&mut self, stream: &StreamName, mut check: StreamCheck) {
        let kind = stream.aggregate_type();
        self.checked += 1;
        self.sum.events += check.events;
        self.sum.compared += check.compared;
        self.sum.not_comparable += check.not_comparable;
        self.without_state += u64::from(check.compared == 0);
        for ((event, version), count) in &check.types {
            let key = (kind.to_owned(), event.clone(), *version);
            self.types.entry(key).or_default().add(count);
        }
        if check.unordered > 0 {
            *self.unordered.entry(kind.to_owned()).or_default() += check.unordered;
        }
        self.diverging +=
            u64::from(check.divergence.is_some() || check.nondeterministic_at.is_some());
        self.failing += u64::from(check.failure.is_some());
        if let Some(sequence) = check.nondeterministic_at {
            let reason = format!("{NOT_DETERMINISTIC} (first after event {sequence})");
            check.failure.get_or_insert(reason);
        }
        if check.divergence.is_none() && check.failure.is_none() {
            return;
        }
        let finding = Finding {
            aggregate_type: kind.to_owned(),
            aggregate_id: stream.id().to_owned(),
            divergence: check.divergence,
            failure: check.failure,
        };
        let key = (kind.to_owned(), stream.id().to_owned());
        self.findings.insert(key, finding);
        // Keep the findings that sort first by type and id, so that the report does not depend on thread timing.
        while self.findings.len() > MAX_FINDINGS {
            self.findings.pop_last();
        }
    }

    fn add_unknown(&mut self, stream: &StreamName) {
        self.checked += 1;
        let kind = stream.aggregate_type().to_owned();
        *self.unknown.entry(kind).or_default() += 1;
    }

    fn report(
        self,
        types: &TypeRegistry,
        identity: &Identity,
        aggregates: u64,
        took: Duration,
    ) -> Report {
        let seconds = took.as_secs_f64();
        #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
        let events = self.sum.events as f64;
        let mut event_types = Vec::new();
        for ((aggregate_type, event_type, version), count) in self.types {
            event_types.push(TypeCount {
                current_version: types.event_version(&aggregate_type, &event_type),
                aggregate_type,
                event_type,
                version,
                count,
            });
        }
        let (retired_types, unknown_types): (_, BTreeMap<_, _>) =
            (self.unknown.into_iter()).partition(|(name, _)| types.shapes().is_retired(name));
        Report {
            ok: self.diverging == 0 && self.failing == 0 && unknown_types.is_empty(),
            cluster_name: identity.cluster_name.clone(),
            node_id: identity.node_id,
            aggregates,
            checked: self.checked,
            events: self.sum.events,
            states_compared: self.sum.compared,
            states_not_comparable: self.sum.not_comparable,
            states_unordered: self.unordered,
            without_recorded_state: self.without_state,
            diverging: self.diverging,
            failing: self.failing,
            unknown_types,
            retired_types,
            event_types,
            findings: self.findings.into_values().collect(),
            seconds,
            events_per_second: events / seconds.max(1e-9),
        }
    }
}

#[cfg(test)]
mod tests;
