//! Gives a query its database connection, the view's current tables, and the log positions that their rows reflect.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::Position;
use phalanx_actors::projection::{ColumnType, Value};
use phalanx_answers::projections::Lag;
use tokio::sync::SemaphorePermit;

use super::live::{LiveCursor, Offsets};
use super::set_aside::SetAside;
use super::views::{Deadlines, Freshness, Views};
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::{StoreError, ViewError};
use crate::state::lag::Reached;
use crate::store::database::{Connection, Interruptible, Reader};
use crate::store::fields::Fields;

/// How long a query waits for this node to verify a shard's rows against its log, the first time it sees any.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection for long-running statements, and the view tables that they may read.
#[derive(Debug)]
pub(super) struct Session<'a> {
    pub(super) reader: Interruptible,
    pub(super) builds: Builds,
    pub(super) set_aside: Option<SetAside>,
    _slot: Option<SemaphorePermit<'a>>,
}

/// The builds (sets of tables) of the views that a query reads, each with log positions that its rows are known
/// to include.
#[derive(Debug)]
pub(super) struct Builds(Vec<(Arc<Build>, Reached)>);

impl Builds {
    pub(super) fn get(&self, view: &str) -> Result<&Build, ViewError> {
        let found = self.iter().find(|build| build.name == view);
        found.ok_or_else(|| ViewError::Away {
            reason: format!(
                "the definition of a link to the view `{view}` changed during the query"
            ),
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Build> {
        self.0.iter().map(|(build, _)| &**build)
    }

    /// The builds that had dead letters at their positions.
    pub(super) fn with_letters(&self) -> impl Iterator<Item = (&Build, &Reached)> {
        let parked = self.0.iter().filter(|(_, reached)| reached.has_letters);
        parked.map(|(build, reached)| (&**build, reached))
    }

    /// The cursor with the exact log positions that the rows of these builds include. `connection` must be in a
    /// transaction.
    pub(super) async fn cursor(
        &self,
        views: &Views,
        mut connection: Connection<'_>,
    ) -> Result<LiveCursor, ViewError> {
        let mut all = Vec::with_capacity(self.0.len());
        for (build, reached) in &self.0 {
            let offsets = views
                .exact_offsets(connection.reborrow(), build, reached)
                .await?;
            all.push(offsets);
        }
        Ok(LiveCursor::spanning(all))
    }

    /// The value of `lag.outdated` in the response: whether any of these builds needs a rebuild.
    pub(super) fn is_outdated(&self) -> bool {
        self.iter().any(Build::needs_rebuild)
    }

    /// The lag of the view that is furthest behind.
    pub(super) fn lag(&self, views: &Views) -> Lag {
        let lags = self.0.iter().map(|(build, at)| views.lag(build, at));
        lags.fold(Lag::default(), |most, lag| Lag {
            events: most.events.max(lag.events),
            seconds: most.seconds.max(lag.seconds),
        })
    }
}

impl Views {
    /// Waits until all views in `entries` satisfy `fresh`, then opens a session. The session counts against the first
    /// view's limit on concurrent list queries.
    pub(super) async fn session<'a>(
        &'a self,
        entries: &'a [Arc<Entry>],
        fresh: &Freshness,
        deadlines: &Deadlines,
    ) -> Result<Session<'a>, ViewError> {
        let (first, others) = entries.split_first().ok_or(ViewError::Unknown)?;
        let mut set_aside = None;
        for entry in entries {
            self.wait_until_available(entry, deadlines).await;
            self.shown(entry)?;
            set_aside = set_aside.or(self.reach(entry, fresh, deadlines).await?);
        }
        let slot = match &self.0.list_slots {
            Some(slots) => Some(slots.take(first).await?),
            None => None,
        };
        let mut before = Vec::with_capacity(others.len());
        for entry in others {
            before.push((Arc::clone(entry), self.shown(entry)?));
        }
        let (mut reader, build, reached) = self.snapshot(first).await?;
        let mut builds = vec![(build, reached)];
        for (entry, (live, seen)) in before {
            if self.is_shared() {
                let reached = Box::pin(self.offsets(&mut reader, &live, &seen)).await?;
                self.confirm(&entry, &reached, &seen).await?;
                builds.push((live, reached));
            } else {
                builds.push(self.shown(&entry)?);
            }
        }
        for (build, reached) in &builds {
            self.require(&fresh.after, build, reached)?;
        }
        let reader = reader.interruptible().await;
        Ok(Session {
            reader: reader.map_err(|error| self.store_error(error))?,
            builds: Builds(builds),
            set_aside,
            _slot: slot,
        })
    }

    /// Reads the offsets of `build` in the PostgreSQL snapshot that `reader` opened for another view. Fails if they are
    /// behind `seen`, the offsets that this node knew before the snapshot began.
    async fn offsets(
        &self,
        reader: &mut Reader,
        build: &Build,
        seen: &Reached,
    ) -> Result<Reached, ViewError> {
        let text = "SELECT position, (SELECT shard FROM phalanx_dead_letters WHERE build = ? LIMIT 1) AS parked \
             FROM phalanx_offsets WHERE build = ? ORDER BY shard";
        let (id, mut connection) = (Value::from(build.id), reader.connection());
        let rows = connection.rows(text, [&id, &id], &[ColumnType::Integer; 2]);
        let rows = rows.await.map_err(|error| self.store_error(error))?;
        let has_letters = rows.iter().any(|row| !row.contains(&Value::Null));
        let reached = Reached::at(self.numbers(rows)?, has_letters);
        if reached.covers(seen) {
            return Ok(reached);
        }
        let view = &build.name;
        Err(ViewError::Away {
            reason: format!(
                "the database server has older rows of `{view}` than this node has already seen, possibly because of a failover"
            ),
        })
    }

    /// Returns the view's exact offsets as of the connection's open transaction. The offsets in `reached` must not be
    /// ahead of what that transaction sees.
    pub(crate) async fn exact_offsets(
        &self,
        connection: Connection<'_>,
        build: &Build,
        reached: &Reached,
    ) -> Result<Offsets, ViewError> {
        let mut offsets = Offsets(reached.clone().into_offsets());
        // Per shard, take the higher of `reached` and the offset stored in SQLite. The stored one is higher if the view
        // has advanced since `reached` was read. It can be lower, because it may not yet cover events that the view
        // ignores.
        if !self.is_shared() {
            let stored = Box::pin(self.stored_offsets(connection, build)).await?;
            offsets.advance_to(&Offsets(stored));
        }
        Ok(offsets)
    }

    async fn stored_offsets(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
    ) -> Result<Vec<u64>, ViewError> {
        let text = "SELECT position FROM phalanx_offsets WHERE build = ? ORDER BY shard";
        let id = [Value::from(build.id)];
        let rows = connection.rows(text, &id, &[ColumnType::Integer]).await;
        self.numbers(rows.map_err(|error| self.store_error(error))?)
    }

    /// The number in each row's first column.
    fn numbers(&self, rows: Vec<Vec<Value>>) -> Result<Vec<u64>, ViewError> {
        let numbers = rows.into_iter().map(|row| Fields::of(row).number());
        let numbers: Result<Vec<u64>, sqlx::Error> = numbers.collect();
        numbers.map_err(|error| self.store_error(error))
    }

    /// Returns a connection, the live build, and a lower bound on the offsets that the connection sees.
    pub(crate) async fn snapshot(
        &self,
        entry: &Entry,
    ) -> Result<(Reader, Arc<Build>, Reached), ViewError> {
        let (live, _) = self.shown(entry)?;
        let acquired = self.0.readers.acquire(&live).await;
        let reader = acquired.map_err(|error| match error {
            StoreError::Sql(error) => self.store_error(error),
            error => ViewError::Away {
                reason: error.to_string(),
            },
        })?;
        // Look up the view's build again, since a rebuild may have replaced it meanwhile. With SQLite, the reader sees
        // rows that are at least as recent as `seen`.
        let (build, seen) = self.shown(entry)?;
        let Some(reached) = reader.reached().cloned() else {
            return Ok((reader, build, seen));
        };
        self.confirm(entry, &reached, &seen).await?;
        Ok((reader, live, reached))
    }

    /// For each shard that has events in `reached` but none in `seen`, waits until this node has verified the view's
    /// rows against its log.
    async fn confirm(
        &self,
        entry: &Entry,
        reached: &Reached,
        seen: &Reached,
    ) -> Result<(), ViewError> {
        for shard in 0..self.0.shards {
            let first = Position { shard, number: 1 };
            if reached.has(first) && !seen.has(first) {
                Box::pin(self.await_confirmation(entry, first)).await?;
            }
        }
        Ok(())
    }

    /// Waits until this node's own offsets for the view include `first`. That happens only after it has verified the
    /// rows against its log. The check is needed because another cluster may have filled the database since this node
    /// last saw it empty.
    async fn await_confirmation(&self, entry: &Entry, first: Position) -> Result<(), ViewError> {
        let _hurry = self.0.writer.hurry();
        let waited = tokio::time::timeout(CONFIRM_TIMEOUT, entry.wait(first)).await;
        waited.map_err(|_| ViewError::Away {
            reason: format!(
                "the view rows from shard {} are not yet verified against this node's log",
                first.shard
            ),
        })
    }

    /// Fails unless the offsets in `reached` include every position in `after`. Having waited for those positions is
    /// not enough, because a database failover can lose commits.
    pub(super) fn require(
        &self,
        after: &[Position],
        build: &Build,
        reached: &Reached,
    ) -> Result<(), ViewError> {
        match after.iter().find(|position| !reached.has(**position)) {
            None => Ok(()),
            Some(position) => Err(ViewError::Behind {
                position: *position,
                lag: self.lag(build, reached),
            }),
        }
    }
}
