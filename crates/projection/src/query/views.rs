//! `Views`, the handle for querying views and for operating their projections. It holds the read connections.
//!
//! A query never gets rows older than it asked for, and fails if this node cannot read the events of some shard.
//! Invariant: a response never understates the lag that the view had when its rows were read.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use phalanx_actors::names::Position;
use phalanx_actors::projection::{Key, Table, Value};
use phalanx_actors::replay::ports::{Clock, Feed, Streams};
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::views::Dialect;
use phalanx_answers::projections::{Lag, StoreRole, StoreStatus};
use phalanx_base::timeline::{Mode, Timeline};
use tokio::time::Instant;

use super::json::Layout;
use super::live::{LiveSlots, Offsets};
use super::lookup_batcher::{Answer, CachedSql, LookedUp, LookupOptions, PendingLookup};
use super::on_demand::OnDemand;
use super::page::Access;
use super::row_filter::RowFilter;
use super::selection::parse_key;
use super::set_aside::SetAside;
use crate::pipeline::work::WriterHandle;
use crate::state::build::Build;
use crate::state::coverage::Coverage;
use crate::state::demand::LockDemand;
use crate::state::entry::{Entries, Entry, Withheld};
use crate::state::error::{StoreError, ViewError};
use crate::state::lag::Reached;
use crate::state::reader_activity::{CATCH_UP_TIMEOUT, ReaderActivity};
use crate::state::store_status::StoreStatusCell;
use crate::store::database::Readers;
use crate::store::postgres;
use crate::store::sql::TableSql;
use crate::store::sqlite::alarm::CorruptionAlarm;
use crate::store::sqlite::disk_quota::DiskQuota;
use crate::store::sqlite::file::shows_damage;
use crate::store::sqlite::list_slots::ListSlots;

/// How long a query or stream waits while a shard has no reachable replica. After startup or a replica move, this node
/// needs a moment to find one.
pub const REPLICA_MOVE_TIMEOUT: Duration = Duration::from_millis(750);
/// How often to recheck for unreachable shards.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The URL-decoded query parameters of a request, as (name, value) pairs.
pub type Pairs<'a> = [(Cow<'a, str>, Cow<'a, str>)];

/// The views of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Views(pub(crate) Arc<Shared>);

/// The state shared by all `Views` handles.
#[derive(Debug)]
pub(crate) struct Shared {
    /// This node's id.
    pub(crate) node: u64,
    /// The store's name.
    pub(crate) store: String,
    pub(crate) entries: Entries,
    pub(crate) on_demand: OnDemand,
    /// Locked while view builds are planned, started or stopped. The value is the number of deployments so far.
    pub(crate) planning: tokio::sync::Mutex<u64>,
    /// Whether a view answers only once it has caught up.
    pub(crate) tracks_coverage: AtomicBool,
    /// Whether a view's rows are being compared with a replay. Views take turns.
    pub(crate) is_comparing: AtomicBool,
    pub(crate) max_group_rows: u64,
    /// A rebuild that is more than this many events behind loads its rows in bulk.
    pub(crate) far_behind_events: u64,
    /// Identifies this binary, and thus the code of the Rust views that are compiled into it.
    pub(crate) program: u64,
    pub(crate) feed: Arc<dyn Feed>,
    pub(crate) streams: Arc<dyn Streams>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timeline: Timeline,
    pub(crate) writer: WriterHandle,
    pub(crate) reader_activity: ReaderActivity,
    pub(crate) readers: Readers,
    /// Limits concurrent list queries in SQLite.
    pub(crate) list_slots: Option<ListSlots>,
    pub(crate) live_slots: LiveSlots,
    /// Limits the SQLite file's growth.
    pub(crate) disk_quota: Arc<DiskQuota>,
    pub(crate) standing: StoreStatusCell,
    /// Receives reports of SQLite corruption.
    pub(crate) alarm: Option<CorruptionAlarm>,
    /// Used to request the writer lock. `None` unless the nodes share a database.
    pub(crate) lock_demand: Option<Arc<LockDemand>>,
    /// The number of shards whose events are currently unavailable.
    pub(crate) missing: Arc<AtomicUsize>,
    pub(crate) shards: u32,
    pub(crate) layout: phalanx_actors::layout::Layout,
    pub(crate) tasks: Tasks,
    pub(crate) supervisor: ractor::ActorRef<crate::pipeline::supervisor::SupervisorMessage>,
}

/// The log positions that a response must reflect, and how long to wait for them.
#[derive(Debug, Clone, Default)]
pub struct Freshness {
    /// The positions that the rows must include, at most one per shard.
    pub after: Vec<Position>,
    /// How long to wait for the view to reach `after`.
    pub wait: Duration,
}

/// A query's deadlines.
#[derive(Debug)]
pub(super) struct Deadlines {
    /// The deadline for reaching the requested positions.
    until: Instant,
    /// The deadline for the view to apply the events that it deferred while nobody was querying. `None` if the query
    /// need not wait for that.
    catch_up_until: Option<Instant>,
}

/// A page of rows.
#[derive(Debug)]
#[non_exhaustive]
pub struct Page {
    /// A JSON array of objects.
    pub rows: Vec<u8>,
    /// Where the next page begins; `None` at the end.
    pub next_cursor: Option<String>,
    /// How far the view was behind.
    pub lag: Lag,
}

/// A row.
#[derive(Debug)]
#[non_exhaustive]
pub struct FoundRow {
    /// The row as the members of a JSON object, without the enclosing braces.
    pub members: Vec<u8>,
    /// How far the view was behind.
    pub lag: Lag,
}

impl Views {
    /// A page of rows. Dropping the future stops the query.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn list(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        fresh: &Freshness,
    ) -> Result<Page, ViewError> {
        let counted = Box::pin(self.page(view, pairs, fresh, Access::default())).await?;
        Ok(counted.page)
    }

    /// Looks up a row by its key.
    ///
    /// # Errors
    /// See [`ViewError`].
    pub async fn row(
        &self,
        view: &str,
        key: &str,
        fresh: &Freshness,
    ) -> Result<FoundRow, ViewError> {
        let is_stale = || self.coverage(view) == Some(Coverage::Stale);
        let was_stale = is_stale();
        let LookedUp {
            members, lag, held, ..
        } = self.look_up(view, key, fresh, None).await?;
        if members.is_none() && (was_stale || is_stale()) {
            return Err(ViewError::stale(view));
        }
        held.refuse_misleading(lag)?;
        let members = members.ok_or(ViewError::NoRow { lag })?;
        Ok(FoundRow { members, lag })
    }

    /// Like [`Self::row`], but neither a missing row nor a parked event is an error. The caller must still hide a row
    /// that is not `visible`.
    #[doc(hidden)]
    pub async fn look_up(
        &self,
        view: &str,
        key: &str,
        fresh: &Freshness,
        visible: Option<Arc<RowFilter>>,
    ) -> Result<LookedUp, ViewError> {
        if let Some(definition) = self.0.on_demand.get(view) {
            return Box::pin(self.fold_row(&definition, key, fresh)).await;
        }
        let entry = &self.entry(view)?;
        let deadlines = self.deadlines(fresh);
        self.wait_until_available(entry, &deadlines).await;
        self.shown(entry)?;
        let set_aside = self.reach(entry, fresh, &deadlines).await?;
        let options = LookupOptions {
            after: fresh.after.clone(),
            visible,
            hides_later: true,
            wants_offsets: false,
        };
        let found = entry.rows.row(self, entry, key, options).await?;
        set_aside.map_or(Ok(()), |it| it.refuse(found.held, found.lag))?;
        Ok(found)
    }

    /// Answers the key lookups in `pending`, in order. The rows are at least as recent as those of any earlier read.
    /// `known` caches the SQL between calls.
    pub(crate) async fn rows(
        &self,
        entry: &Entry,
        known: &mut CachedSql,
        pending: &[PendingLookup],
    ) -> Result<Vec<Answer>, ViewError> {
        let (mut reader, build, reached) = self.snapshot(entry).await?;
        let table = view_table(&build)?;
        let dialect = self.dialect();
        if known.as_ref().is_none_or(|(id, _)| *id != build.id) {
            let sql = TableSql::new(table, dialect, &build.stored_as(&table.name));
            *known = Some((build.id, sql));
        }
        let parse =
            |pending: &PendingLookup| parse_key(table, &pending.key).map(|key| self.as_stored(key));
        let parsed: Vec<Option<Key>> = pending.iter().map(parse).collect();
        let mut wanted: Vec<Key> = parsed.iter().flatten().cloned().collect();
        wanted.sort_unstable();
        wanted.dedup();
        let mut loaded = Vec::with_capacity(wanted.len());
        let wants_offsets = pending.iter().any(|it| it.options.wants_offsets);
        let needs_transaction = wants_offsets && !self.is_shared();
        if needs_transaction {
            self.run(reader.connection(), "BEGIN").await?;
        }
        let mut held = Vec::new();
        let read = async {
            if reached.has_letters {
                let found =
                    self.held_back_from_rows(reader.connection(), &build, &reached, pending);
                held = Box::pin(found).await?;
            }
            if let Some((_, sql)) = known {
                let found = sql.load(reader.connection(), 0, &wanted, &mut loaded).await;
                found.map_err(|error| self.failed(error))?;
            }
            match wants_offsets {
                true => {
                    self.exact_offsets(reader.connection(), &build, &reached)
                        .await
                }
                false => Ok(Offsets::default()),
            }
        };
        let offsets = read.await;
        // Roll back even after a failure, because the connection is reused.
        if needs_transaction {
            self.run(reader.connection(), "ROLLBACK").await?;
        }
        let offsets = offsets?;
        drop(reader);
        let lag = self.lag(&build, &reached);
        let is_outdated = build.needs_rebuild();
        let loaded = loaded.into_iter();
        let found: HashMap<Key, Vec<Value>> = loaded
            .filter_map(|row| Some((row.key, row.values?)))
            .collect();
        let layout = Layout::of(table);
        let mut held = held.into_iter();
        let answer = |(key, pending): (Option<Key>, &PendingLookup)| {
            let (held, is_named) = held.next().unwrap_or_default();
            self.require(&pending.options.after, &build, &reached)?;
            let values = key.and_then(|key| found.get(&key));
            let visible = pending.options.visible.as_ref();
            visible.map_or(Ok(()), |it| it.require_column(table))?;
            let visible = visible.filter(|_| held.aggregates > 0 || !pending.options.hides_later);
            let values =
                values.filter(|row| visible.is_none_or(|it| it.predicate(table).accepts(row)));
            let members = values.map(|values| {
                let mut members = Vec::with_capacity(256);
                layout.append_members(&mut members, values);
                members
            });
            // A shared row that exists is served with its lag, like a list, or one bad event would refuse all rows.
            let held = held.misleads_if(is_named || members.is_none());
            Ok(LookedUp {
                members,
                lag: lag + held,
                held,
                is_outdated,
                offsets: offsets.clone(),
            })
        };
        Ok(parsed.into_iter().zip(pending).map(answer).collect())
    }

    pub(crate) fn entry(&self, view: &str) -> Result<Arc<Entry>, ViewError> {
        self.0.entries.get(view).ok_or_else(|| match self.0.on_demand.get(view) {
            None => ViewError::Unknown,
            Some(_) => ViewError::Query {
                parameter: "view".to_owned(),
                reason: format!("the view `{view}` is computed on demand, so its rows can only be read by their keys"),
            },
        })
    }

    /// Returns the view build that serves queries, and its current offsets.
    pub(crate) fn shown(&self, entry: &Entry) -> Result<(Arc<Build>, Reached), ViewError> {
        self.servable_build(entry, self.withheld(entry))
    }

    /// Like `shown`, but for change streams. They need not wait for the integrity check at startup, because they only
    /// carry changes that this process wrote.
    pub(crate) fn followed(&self, entry: &Entry) -> Result<(Arc<Build>, Reached), ViewError> {
        let withheld = self.withheld(entry);
        self.servable_build(entry, withheld.filter(|why| *why != Withheld::Checked))
    }

    fn servable_build(
        &self,
        entry: &Entry,
        withheld: Option<Withheld>,
    ) -> Result<(Arc<Build>, Reached), ViewError> {
        if entry.is_removed.load(Ordering::Relaxed) {
            return Err(ViewError::Unknown);
        }
        let shards = self.0.missing.load(Ordering::Relaxed);
        if shards > 0 {
            return Err(ViewError::Incomplete { shards });
        }
        let build = entry.live();
        if build.is_unknown() || self.0.standing.is(StoreRole::Away) {
            return Err(self.away());
        }
        if let Some(why) = withheld {
            return Err(ViewError::Away {
                reason: why.reason().to_owned(),
            });
        }
        self.require_coverage(entry, &build)?;
        let reached = Reached::now(&build);
        Ok((build, reached))
    }

    /// Why the view may not serve queries now; `None` if it may.
    fn withheld(&self, entry: &Entry) -> Option<Withheld> {
        let raised = self
            .0
            .alarm
            .as_ref()
            .is_some_and(CorruptionAlarm::is_raised);
        raised.then_some(Withheld::Rebuilt).or(entry.withheld())
    }

    /// This node's role in the read-model database, and the current database error, if any.
    #[doc(hidden)]
    #[must_use]
    pub fn standing(&self) -> StoreStatus {
        self.0.standing.now()
    }

    /// Whether the store is a database that nodes share.
    #[doc(hidden)]
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.0.lock_demand.is_some()
    }

    fn away(&self) -> ViewError {
        let reason = self.standing().reason;
        ViewError::Away {
            reason: reason
                .unwrap_or_else(|| "this node has not found the view's tables yet".to_owned()),
        }
    }

    /// Converts a database error into the client's error.
    pub(crate) fn store_error(&self, error: sqlx::Error) -> ViewError {
        match error {
            error if self.is_shared() => match error {
                sqlx::Error::PoolTimedOut if !self.0.standing.is(StoreRole::Away) => {
                    ViewError::Busy
                }
                sqlx::Error::PoolTimedOut => self.away(),
                error => {
                    phalanx_base::debug!(%error, "a view query failed");
                    ViewError::Away {
                        reason: error.to_string(),
                    }
                }
            },
            sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed => ViewError::Busy,
            error if shows_damage(&error) => self.damage(&StoreError::Sql(error)),
            // The SQLite file was removed or replaced.
            error
                if self
                    .0
                    .alarm
                    .as_ref()
                    .is_some_and(CorruptionAlarm::check_file_gone) =>
            {
                self.damage(&StoreError::Sql(error))
            }
            error => {
                phalanx_base::error!(%error, "a view query failed");
                ViewError::Store(error.to_string())
            }
        }
    }

    /// Converts a failed row read into the client's error.
    pub(crate) fn failed(&self, error: StoreError) -> ViewError {
        match error {
            StoreError::Sql(error) => self.store_error(error),
            error => self.damage(&error),
        }
    }

    /// Raises the corruption alarm, and returns the error to send to the client.
    fn damage(&self, error: &StoreError) -> ViewError {
        if let Some(alarm) = &self.0.alarm {
            alarm.raise(error);
        }
        ViewError::Away {
            reason: Withheld::Rebuilt.reason().to_owned(),
        }
    }

    /// A key in its stored form.
    pub(crate) fn as_stored(&self, key: Key) -> Key {
        match self.dialect() {
            Dialect::Sqlite => key,
            Dialect::Postgres => postgres::as_stored(key),
        }
    }

    pub(crate) fn dialect(&self) -> Dialect {
        if self.is_shared() {
            Dialect::Postgres
        } else {
            Dialect::Sqlite
        }
    }

    /// The lag to report for rows of `build` that were read at the offsets `reached`.
    pub(crate) fn lag(&self, build: &Build, reached: &Reached) -> Lag {
        let mut lag = reached.lag(build, &*self.0.feed, &*self.0.clock);
        lag.seconds = lag.seconds.max(self.source_lag().as_secs_f64());
        lag
    }

    /// The lag of a response that is computed directly from the log.
    pub(super) fn lag_of_log(&self) -> Lag {
        let behind = self.0.feed.isolated_for().max(self.source_lag());
        Lag {
            events: 0,
            seconds: behind.as_secs_f64(),
        }
    }

    /// A standby cluster's lag behind its source; otherwise zero.
    fn source_lag(&self) -> Duration {
        let timeline = &self.0.timeline;
        match timeline.mode() {
            Mode::Standby => timeline.source_lag(self.0.clock.now().as_microsecond()),
            Mode::Serving | Mode::Sealed => Duration::ZERO,
        }
    }

    pub(super) fn deadlines(&self, fresh: &Freshness) -> Deadlines {
        let now = Instant::now();
        let until = now + fresh.wait;
        let catch_up = self
            .0
            .reader_activity
            .record_read()
            .then_some(now + CATCH_UP_TIMEOUT);
        Deadlines {
            until,
            catch_up_until: catch_up.map(|at| {
                // Views defer events while nobody reads them. Allow time to apply those events, even if the query
                // asked not to wait.
                if fresh.wait.is_zero() {
                    at
                } else {
                    at.min(until)
                }
            }),
        }
    }

    /// Waits, within the query's deadline, while the view is unavailable.
    pub(super) async fn wait_until_available(&self, entry: &Entry, deadlines: &Deadlines) {
        let is_incomplete = || self.0.missing.load(Ordering::Relaxed) > 0;
        if is_incomplete() {
            let complete = async {
                while is_incomplete() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            // A timeout is not an error here: the caller checks afterwards whether the view is available.
            let until = deadlines.until.min(Instant::now() + REPLICA_MOVE_TIMEOUT);
            let _complete = tokio::time::timeout_at(until, complete).await;
        }
        if entry.withheld().is_some() {
            // A timeout is not an error here: the caller checks afterwards whether the view is available.
            let _released = tokio::time::timeout_at(deadlines.until, entry.released()).await;
        }
        self.await_coverage(entry.name, deadlines.until).await;
    }

    /// Waits, without polling, until the view has reached every position in `fresh.after`. Returns the client's write if
    /// a parked event keeps it out of the rows.
    pub(super) async fn reach(
        &self,
        entry: &Entry,
        fresh: &Freshness,
        deadlines: &Deadlines,
    ) -> Result<Option<SetAside>, ViewError> {
        self.0.reader_activity.record_build(entry.live().id);
        if let Some(until) = deadlines.catch_up_until.filter(|_| !*entry.paused.borrow()) {
            self.catch_up(entry, until).await;
        }
        for position in &fresh.after {
            self.check_shard(*position)?;
            if entry.has_reached(*position) {
                continue;
            }
            let _hurry = self.0.writer.hurry();
            let waited = tokio::time::timeout_at(deadlines.until, entry.wait(*position)).await;
            if waited.is_err() && !entry.has_reached(*position) {
                let build = entry.live();
                let lag = self.lag(&build, &Reached::now(&build));
                return Err(ViewError::Behind {
                    position: *position,
                    lag,
                });
            }
        }
        if entry.misses_erasures() {
            Box::pin(self.0.await_erasures(entry)).await?;
        }
        // A single position is assumed to be the client's own write. Several positions are a change stream's cursor, and
        // need no such check.
        let &[position] = fresh.after.as_slice() else {
            return Ok(None);
        };
        let is_set_aside = Box::pin(self.is_set_aside(entry, position, deadlines.until)).await?;
        let view = entry.name;
        Ok(is_set_aside.then_some(SetAside { view, position }))
    }

    pub(super) fn check_shard(&self, after: Position) -> Result<(), ViewError> {
        if after.shard < self.0.shards {
            return Ok(());
        }
        Err(ViewError::Query {
            parameter: "after".to_owned(),
            reason: format!("there is no shard {}", after.shard),
        })
    }

    /// Waits, at most until `until`, for the view to apply the events that it deferred while nobody was querying.
    /// Events that are still unapplied then are reported as lag.
    async fn catch_up(&self, entry: &Entry, until: Instant) {
        let _hurry = self.0.writer.hurry();
        let end = |shard| Position {
            shard,
            number: self.0.feed.committed_position(shard),
        };
        let ends: Vec<Position> = (0..self.0.shards).map(end).collect();
        let all = async {
            for end in ends {
                entry.wait(end).await;
            }
        };
        let _lag = tokio::time::timeout_at(until, all).await;
    }
}

/// The table of the view's rows, with the columns that queries may see.
pub(crate) fn view_table(build: &Build) -> Result<&Table, ViewError> {
    let table = build.view().ok_or(ViewError::Unknown)?;
    // Lookups, cursors and change streams all reveal keys.
    if table.find(&table.key).is_some_and(|key| key.hidden) {
        let view = &build.name;
        return Err(ViewError::Away {
            reason: format!(
                "the view `{view}` is being rebuilt, and no longer shows the key of its old rows"
            ),
        });
    }
    Ok(table)
}
