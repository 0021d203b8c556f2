//! Compares all rows of a view with a replay, after a new binary has passed the view's sample.
//!
//! Scoped rows are compared aggregate by aggregate, and a difference starts a rebuild. Shared rows are compared as a
//! whole. They can depend on the order of concurrent events, so a difference is only noted, for the doctor.
//!
//! Invariant: a replay ends at the offsets of the snapshot that the rows were read from.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::projection::Value;
use phalanx_actors::replay::ports::{FeedCursor, JournalError};
use phalanx_actors::request::Failure;
use phalanx_actors::views::{Preview, ProjectionDefinition, RowDigests};
use phalanx_answers::projections::StoreRole;
use phalanx_base::telemetry::without_panic_log;
use phalanx_base::util::blocking;
use tokio::time::Instant;

use super::{CONFIRMATIONS, Records};
use crate::pipeline::retry::StreamPage;
use crate::query::views::{Shared, Views};
use crate::state::build::Build;
use crate::state::coverage::Coverage;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::state::metrics;
use crate::state::notes::{Comparison, Note};
use crate::store::postgres::as_stored;
use crate::store::sql::TableSql;

/// After each `WORK_TIME`, a comparison rests `REST_FACTOR` times as long as it has worked, up to `MAX_REST`.
const WORK_TIME: Duration = Duration::from_millis(20);
const REST_FACTOR: u32 = 9;
const MAX_REST: Duration = Duration::from_secs(2);

/// How long to wait after a failure, or for events from another node.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The memory that a replay's rows may take.
const MAX_ROW_BYTES: usize = 128 << 20;

const READ_BYTES: usize = 64 << 10;
const CHUNK_RECORDS: usize = 256;

#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error("the rows no longer need a comparison")]
    Obsolete,
    #[error("the rows do not fit the memory of a comparison")]
    TooLarge,
    #[error("failed to read the events: {reason}")]
    Unreadable { reason: String },
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Rows(#[from] ViewError),
    #[error("the view's code cannot be run now: {0}")]
    Unavailable(#[from] Failure),
}

impl Shared {
    /// Starts comparing a view that needs it, unless a comparison is running.
    pub(crate) fn begin_comparison(self: &Arc<Self>) {
        let mut entries = self.entries.all().into_iter();
        let Some(entry) = entries.find(|it| self.needs_comparison(it)) else {
            return;
        };
        if self.is_comparing.swap(true, Ordering::AcqRel) {
            return;
        }
        let views = Views(Arc::clone(self));
        self.tasks.spawn("view-comparison", async move {
            Box::pin(Comparer::new(&views, &entry).run()).await;
            views.0.is_comparing.store(false, Ordering::Release);
        });
    }

    fn needs_comparison(&self, entry: &Entry) -> bool {
        let (live, definition) = (entry.live(), entry.definition());
        // The sample and the retries of dead letters come first. Either may start a rebuild.
        let is_due = live.notes.lock().as_ref().is_some_and(|it| {
            it.comparison == Some(Comparison::Pending)
                && it.code == definition.code()
                && (it.sample.as_ref()).is_some_and(|it| it.program == self.program)
        });
        is_due
            && self.standing.is(StoreRole::Writing)
            && !self.writer.is_closed()
            && !live.needs_rebuild()
            && !entry.is_paused()
            && !entry.is_withdrawn.load(Ordering::Relaxed)
            && entry.rebuild.lock().is_none()
            && entry.coverage() == Coverage::Whole
    }
}

/// One comparison of a view's live build.
struct Comparer<'a> {
    views: &'a Views,
    entry: &'a Entry,
    build: Arc<Build>,
    definition: Arc<ProjectionDefinition>,
    types: Vec<&'static str>,
    /// The index and the statements of each table that is compared.
    tables: Vec<(usize, TableSql)>,
    /// For scoped rows: the aggregates that began up to these positions have been compared.
    compared: Vec<u64>,
    rested: Instant,
}

impl<'a> Comparer<'a> {
    fn new(views: &'a Views, entry: &'a Entry) -> Self {
        let (build, definition) = (entry.live(), entry.definition());
        let statements = |at: usize| {
            let table = &definition.tables[at];
            let stored_as = build.stored_as(&table.name);
            (at, TableSql::new(table, views.dialect(), &stored_as))
        };
        Self {
            views,
            entry,
            types: definition.aggregate_types().collect(),
            tables: RowDigests::tables(&definition).map(statements).collect(),
            compared: vec![0; build.shards.len()],
            rested: Instant::now(),
            build,
            definition,
        }
    }

    async fn run(mut self) {
        let projection = self.entry.name;
        let differs = loop {
            match Box::pin(self.differs()).await {
                Ok(differs) => break differs,
                Err(CompareError::Obsolete) => return,
                Err(CompareError::TooLarge) => {
                    phalanx_base::warn!(
                        projection,
                        "the view has too many shared rows to compare with a replay; rebuild it if this binary has changed its handlers"
                    );
                    break false;
                }
                Err(error) => {
                    phalanx_base::debug!(projection, %error, "failed to compare a view with a replay; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        };
        let note = match (differs, self.definition.is_scoped()) {
            (false, _) => Note::Comparison(None),
            (true, true) => Note::NeedsRebuild,
            (true, false) => Note::Comparison(Some(Comparison::Differs)),
        };
        // After a failure the comparison stays pending, and is repeated.
        let stored = self.views.0.store_notes(&self.build, vec![note]).await;
        if stored.is_ok() && differs {
            metrics::differences(projection).increment(1);
            phalanx_base::warn!(
                projection,
                version = self.build.version,
                "a replay with this binary produces different rows for a view whose version is unchanged"
            );
        }
    }

    async fn differs(&mut self) -> Result<bool, CompareError> {
        self.rest().await?;
        // An operator has chosen rows that differ from a replay.
        let is_exempt = (self.build.notes.lock().as_ref())
            .is_some_and(|it| it.has_retries || it.first_code < self.definition.kept_rows());
        match (is_exempt, self.definition.is_scoped()) {
            (true, _) => Ok(false),
            (false, true) => Box::pin(self.scoped_rows_differ()).await,
            (false, false) => Box::pin(self.shared_rows_differ()).await,
        }
    }

    /// Finds the aggregates in the log, because new code may give a row to one that has none.
    async fn scoped_rows_differ(&mut self) -> Result<bool, CompareError> {
        let ends = self.build.positions();
        for shard in 0..self.views.0.shards {
            let mut cursor = FeedCursor::after(shard, self.compared[shard as usize]);
            while cursor.position() < ends.get(shard) {
                for record in self.read(&mut cursor).await? {
                    if record.first_sequence == 1 && !erasure::is_erased(&record) {
                        match Box::pin(self.aggregate_differs(shard, &record.stream)).await {
                            Ok(true) => return Ok(true),
                            Ok(false) | Err(CompareError::TooLarge) => {}
                            Err(error) => return Err(error),
                        }
                    }
                }
                self.compared[shard as usize] = cursor.position();
            }
        }
        Ok(false)
    }

    /// As with the sample, a digest counts only if further replays reproduce it.
    async fn aggregate_differs(
        &mut self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<bool, CompareError> {
        let (stored, offsets) = self.stored(Some(stream.id())).await?;
        let until = offsets.get(shard as usize).copied().unwrap_or(0);
        let Some(first) = self.replay_aggregate(shard, stream, until).await? else {
            return Ok(false);
        };
        let mut differing = Vec::from_iter(0..first.len());
        differing.retain(|at| first[*at] != stored[*at]);
        for _ in 0..CONFIRMATIONS {
            if differing.is_empty() {
                break;
            }
            let again = self.replay_aggregate(shard, stream, until).await?;
            differing.retain(|at| again.is_some_and(|it| it[*at] == first[*at]));
        }
        Ok(!differing.is_empty())
    }

    /// `None` if the aggregate's rows cannot be compared, because it is erased or may have a dead letter.
    async fn replay_aggregate(
        &mut self,
        shard: ShardId,
        stream: &StreamName,
        until: u64,
    ) -> Result<Option<[u64; 3]>, CompareError> {
        let (mut preview, mut sequence) = (self.preview(), 1);
        loop {
            let page = StreamPage::read(&*self.views.0.streams, (shard, stream), sequence, until);
            let page = (page.await).map_err(|reason| CompareError::Unreadable { reason })?;
            if page.records.iter().any(erasure::is_erased) {
                return Ok(None);
            }
            let records = page.records.into_iter().map(|it| (shard, it)).collect();
            (preview, sequence) = (self.apply(preview, records).await?, page.next_sequence);
            if page.is_last {
                break;
            }
        }
        let digests = self.digests(&preview);
        let has_letters = self.build.letters.load(Ordering::Relaxed) > 0;
        Ok((!has_letters || preview.into_failure().is_none()).then_some(digests))
    }

    /// Replays all shards, merged by time as a rebuild merges them.
    async fn shared_rows_differ(&mut self) -> Result<bool, CompareError> {
        let (stored, ends) = self.stored(None).await?;
        let mut inputs = Vec::new();
        for (shard, end) in (0..).zip(ends) {
            if !self.views.0.feed.hides_through(shard, end) {
                let reason = format!("the replica of shard {shard} is behind the rows");
                return Err(CompareError::Unreadable { reason });
            }
            inputs.push((FeedCursor::after(shard, 0), end, VecDeque::<Record>::new()));
        }
        let (mut preview, mut chunk) = (self.preview(), Records::new());
        let (horizon, mut unpurged) = (self.build.horizon(), HashSet::new());
        loop {
            for (cursor, end, queue) in &mut inputs {
                while queue.is_empty() && cursor.position() < *end {
                    let records = self.read(cursor).await?.into_iter();
                    queue.extend(records.filter(|it| it.first_position <= *end));
                }
            }
            let filled = inputs.iter_mut().filter(|(_, _, it)| !it.is_empty());
            let oldest = filled.min_by_key(|(_, _, queue)| queue.front().map(|it| it.time_us));
            let next = oldest.and_then(|(at, _, queue)| Some((at.shard(), queue.pop_front()?)));
            let Some((shard, record)) = next else {
                break;
            };
            if erasure::is_tombstone(&record) && record.first_position <= horizon.get(shard) {
                unpurged.remove(&record.stream);
            } else if erasure::is_erased(&record) {
                unpurged.insert(record.stream.clone());
            }
            chunk.push((shard, record));
            if chunk.len() == CHUNK_RECORDS {
                preview = self.apply(preview, std::mem::take(&mut chunk)).await?;
            }
        }
        let preview = self.apply(preview, chunk).await?;
        // The rows may hold what an erased aggregate has left. Its purge rebuilds them anyway.
        Ok(unpurged.is_empty() && self.digests(&preview) != stored)
    }

    /// Returns the digests of the stored rows of one aggregate or of all, and their offsets.
    async fn stored(&self, owner: Option<&str>) -> Result<([u64; 3], Vec<u64>), CompareError> {
        let views = self.views;
        let (mut reader, build, reached) = views.snapshot(self.entry).await?;
        if !Arc::ptr_eq(&build, &self.build) {
            return Err(CompareError::Obsolete);
        }
        // A PostgreSQL reader is already in a transaction.
        if !views.is_shared() {
            views.run(reader.connection(), "BEGIN").await?;
        }
        let (mut digests, definition) = (RowDigests::default(), &*self.definition);
        let read = async {
            for (table, sql) in &self.tables {
                let mut take = |row: Vec<Value>| {
                    digests.add(definition, *table, &row);
                    digests.bytes <= MAX_ROW_BYTES
                };
                let read = sql.each(reader.connection(), owner, &mut take).await;
                read.map_err(|error| views.failed(error))?;
            }
            (views.exact_offsets(reader.connection(), &build, &reached)).await
        };
        let offsets = Box::pin(read).await;
        // Roll back even after a failure, because the connection is reused.
        if !views.is_shared() {
            views.run(reader.connection(), "ROLLBACK").await?;
        }
        if digests.bytes > MAX_ROW_BYTES {
            return Err(CompareError::TooLarge);
        }
        Ok((digests.sums(definition), offsets?.0))
    }

    /// Returns the next records of the view's types, which may be none.
    async fn read(&mut self, cursor: &mut FeedCursor) -> Result<Vec<Record>, CompareError> {
        self.rest().await?;
        let feed = &self.views.0.feed;
        let mut records = feed.fetch_types(cursor, &self.types, READ_BYTES).await?;
        if records.is_empty() {
            let arrival = feed.wait_committed(cursor.shard(), cursor.position());
            let _is_late = tokio::time::timeout(RETRY_INTERVAL, arrival).await.is_err();
        }
        records.retain(|it| self.types.contains(&it.stream.aggregate_type()));
        Ok(records)
    }

    fn preview(&self) -> Box<Preview> {
        Box::new(Preview::new(Arc::clone(&self.definition)))
    }

    async fn apply(
        &mut self,
        mut preview: Box<Preview>,
        records: Records,
    ) -> Result<Box<Preview>, CompareError> {
        self.rest().await?;
        let apply = move || preview.apply(&records).map(|()| preview);
        let preview = blocking::run(move || without_panic_log(apply)).await?;
        if preview.bytes() > MAX_ROW_BYTES {
            return Err(CompareError::TooLarge);
        }
        Ok(preview)
    }

    fn digests(&self, preview: &Preview) -> [u64; 3] {
        let stored_form = |value: Value| match self.views.is_shared() {
            true => as_stored(value),
            false => value,
        };
        preview.row_digests(&stored_form).sums(&self.definition)
    }

    /// Throttles the comparison, and ends it if it is no longer needed.
    async fn rest(&mut self) -> Result<(), CompareError> {
        let worked = self.rested.elapsed();
        if worked >= WORK_TIME {
            tokio::time::sleep((worked * REST_FACTOR).min(MAX_REST)).await;
            self.rested = Instant::now();
        }
        let is_unchanged = Arc::ptr_eq(&self.entry.live(), &self.build)
            && self.entry.definition().code() == self.definition.code();
        match is_unchanged && self.views.0.needs_comparison(self.entry) {
            true => Ok(()),
            false => Err(CompareError::Obsolete),
        }
    }
}
