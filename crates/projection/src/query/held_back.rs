//! Finds the held-back events that may concern a query: the parked events, and the later ones of their aggregates.
//!
//! Only in a scoped view can an aggregate be ruled out, since any handler may write any shared row. A view without
//! parked events is never asked.
//!
//! Invariant: parked events are read before the rows, or in their snapshot, so a retry in between can only make the lag
//! too large.

use std::collections::BTreeSet;

use phalanx_actors::names::StreamName;
use phalanx_actors::projection::{ColumnType, Dialect, Table, Value, owner_of, quoted};
use phalanx_base::timeline::events_between;

use super::links::LinkGrants;
use super::lookup_batcher::PendingLookup;
use super::row_filter::{Keys, Predicate, any_of, upper_bound};
use super::selection::Selection;
use super::snapshot::Builds;
use super::views::{Views, view_table};
use crate::state::build::Build;
use crate::state::error::ViewError;
use crate::state::lag::{HeldBack, Reached, age};
use crate::store::database::Connection;
use crate::store::dead_letters;
use crate::store::fields::Fields;
use crate::store::sql::placeholders;

/// The rows that a query may read. The default is all.
#[derive(Debug, Default)]
pub(super) struct Reach<'a> {
    /// A key must be in each of these.
    keys: Vec<Keys>,
    visible: Option<&'a Predicate>,
}

impl Views {
    /// What is held back from the rows that `selection` reads of `view`, and from those together with the `linked`
    /// views.
    pub(super) async fn held_back_from_query(
        &self,
        mut connection: Connection<'_>,
        builds: &Builds,
        (view, selection): (&str, &Selection),
        (linked, grants): (BTreeSet<&str>, &LinkGrants),
    ) -> Result<(HeldBack, HeldBack), ViewError> {
        let (mut own, mut all) = (HeldBack::default(), HeldBack::default());
        for (build, reached) in builds.with_letters() {
            let table = view_table(build)?;
            if build.name == view {
                let reach = Reach {
                    keys: selection.key_filters(table.key_at()),
                    visible: selection.visible.as_ref(),
                };
                own =
                    Box::pin(self.held_back(connection.reborrow(), build, reached, reach)).await?;
            }
            let mut held = own;
            if linked.contains(&*build.name) {
                let visible = grants.filter(&build.name)?.map(|it| it.predicate(table));
                let reach = Reach {
                    keys: Vec::new(),
                    visible: visible.as_ref(),
                };
                held =
                    Box::pin(self.held_back(connection.reborrow(), build, reached, reach)).await?;
            }
            all = all.and(held);
        }
        Ok((own, all))
    }

    /// What is held back from each lookup's row, and whether its key names an aggregate with a parked event.
    pub(super) async fn held_back_from_rows(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        reached: &Reached,
        lookups: &[PendingLookup],
    ) -> Result<Vec<(HeldBack, bool)>, ViewError> {
        let (table, mut named) = (view_table(build)?, Vec::new());
        for kind in self.source_types(build)? {
            let streams = (lookups.iter()).map(|it| StreamName::new(kind, owner_of(&it.key)));
            named.extend(streams.flatten());
        }
        let named: Vec<&StreamName> = named.iter().collect();
        let parked = dead_letters::among(connection.reborrow(), build.id, &named, self.is_shared());
        let parked = Box::pin(parked).await.map_err(|error| self.failed(error))?;
        let mut shared = HeldBack::default();
        if !table.is_scoped() {
            let all = Reach::default();
            shared = Box::pin(self.held_back(connection.reborrow(), build, reached, all)).await?;
        }
        let mut found = Vec::with_capacity(lookups.len());
        for PendingLookup { key, options, .. } in lookups {
            let is_named = parked.iter().any(|it| it.id() == owner_of(key));
            let mut held = shared;
            if is_named && table.is_scoped() {
                let visible = options.visible.as_ref().map(|it| it.predicate(table));
                let reach = Reach {
                    keys: vec![Keys {
                        values: vec![key.into()],
                        prefixes: Vec::new(),
                    }],
                    visible: visible.as_ref(),
                };
                held =
                    Box::pin(self.held_back(connection.reborrow(), build, reached, reach)).await?;
            }
            found.push((held, is_named));
        }
        Ok(found)
    }

    /// What is held back from some rows of a build, which were read at the offsets `reached`.
    pub(super) async fn held_back(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        reached: &Reached,
        reach: Reach<'_>,
    ) -> Result<HeldBack, ViewError> {
        let table = view_table(build)?;
        let (mut filter, mut bound) = (Filter::new(self.dialect(), build), Vec::new());
        let mut is_hidden = "FALSE".to_owned();
        if let (true, Some(kind)) = (table.is_scoped(), self.source_types(build)?.first()) {
            let granted = reach.visible.and_then(Predicate::keys);
            if let (Some(visible), None) = (reach.visible, &granted) {
                is_hidden = filter.hides(table, build, kind, visible, &mut bound);
            }
            for keys in reach.keys.iter().chain(&granted) {
                filter.require_owner(kind, keys);
            }
        }
        bound.extend(&filter.values);
        // A state's parked event is replaced by each later one that fails, and only `parked_us` stays.
        let text = format!(
            "SELECT shard, min(position), count(since), coalesce(min(since), 0) FROM (\
             SELECT shard, position, \
             CASE WHEN {is_hidden} THEN NULL WHEN parked_us < time_us THEN parked_us ELSE time_us END AS since \
             FROM phalanx_dead_letters WHERE {}) AS parked GROUP BY shard",
            filter.conditions.join(" AND ")
        );
        let shards = connection
            .rows(text, bound, &[ColumnType::Integer; 4])
            .await;
        let held = shards.and_then(|shards| self.sum_up(shards, reached));
        held.map_err(|error| self.store_error(error))
    }

    fn sum_up(&self, shards: Vec<Vec<Value>>, reached: &Reached) -> Result<HeldBack, sqlx::Error> {
        let mut held = HeldBack::default();
        for row in shards {
            let mut fields = Fields::of(row);
            let (shard, first) = (fields.number_u32()?, fields.number()?);
            let (aggregates, since_us) = (fields.number()?, fields.integer()?);
            let before = first.saturating_sub(1);
            let events = events_between(&*self.0.feed, shard, before, reached.offset(shard));
            held.events += events.max(aggregates);
            if aggregates > 0 {
                held.aggregates += aggregates;
                held.seconds = (held.seconds).max(age(since_us, &*self.0.clock).as_secs_f64());
            }
        }
        Ok(held)
    }

    fn source_types(&self, build: &Build) -> Result<Vec<&'static str>, ViewError> {
        let present = self.entry(&build.name)?.definition();
        let definition = build.definition.as_ref().unwrap_or(&present);
        Ok(definition.aggregate_types().collect())
    }
}

/// The SQL conditions on a build's dead letters, and their parameters.
struct Filter {
    dialect: Dialect,
    conditions: Vec<String>,
    values: Vec<Value>,
}

impl Filter {
    fn new(dialect: Dialect, build: &Build) -> Self {
        Self {
            dialect,
            conditions: vec!["build = ?".to_owned()],
            values: vec![build.id.into()],
        }
    }

    /// Keeps the aggregates of the type `kind` that may own one of `keys`.
    fn require_owner(&mut self, kind: &str, keys: &Keys) {
        let is_shared = self.dialect == Dialect::Postgres;
        let stream = |id: &str| dead_letters::as_stored(&format!("{kind}\0{id}"), is_shared);
        // A prefix with a slash has the whole id.
        let (whole, partial): (Vec<&str>, Vec<&str>) =
            texts(&keys.prefixes).partition(|it| it.contains('/'));
        let owners: BTreeSet<&str> = texts(&keys.values).chain(whole).map(owner_of).collect();
        let mut terms = Vec::new();
        if !owners.is_empty() {
            terms.push(format!("stream IN ({})", placeholders(owners.len())));
            (self.values).extend(owners.into_iter().map(|id| Value::from(stream(id))));
        }
        let bytes = match self.dialect {
            Dialect::Sqlite => "stream",
            Dialect::Postgres => "stream COLLATE \"C\"",
        };
        for from in partial.into_iter().map(stream) {
            let to = upper_bound(&from).unwrap_or_default();
            terms.push(format!("({bytes} >= ? AND {bytes} < ?)"));
            self.values.extend([from, to].map(Value::from));
        }
        self.conditions.push(any_of(&terms));
    }

    /// The condition that a dead letter's aggregate has rows, and that the reader may see none of them.
    fn hides<'a>(
        &self,
        table: &Table,
        build: &Build,
        kind: &str,
        visible: &'a Predicate,
        bound: &mut Vec<&'a Value>,
    ) -> String {
        let (stream, start) = ("phalanx_dead_letters.stream", kind.len() + 2);
        let id = match self.dialect {
            // SQLite's text functions stop at the NUL behind the type.
            Dialect::Sqlite => format!("CAST(substr(CAST({stream} AS BLOB), {start}) AS TEXT)"),
            Dialect::Postgres => format!("substr({stream}, {start})"),
        };
        let [rows, key] = [&*build.stored_as(&table.name), &*table.key].map(quoted);
        // `0` follows the slash.
        let owned = format!(
            "SELECT 1 FROM {rows} WHERE ({key} = {id} OR ({key} >= {id} || '/' AND {key} < {id} || '0'))"
        );
        let visible = visible.sql(table, build.id, bound);
        format!("EXISTS ({owned}) AND NOT EXISTS ({owned} AND {visible})")
    }
}

fn texts(values: &[Value]) -> impl Iterator<Item = &str> {
    values.iter().filter_map(|value| match value {
        Value::Text(text) => Some(&**text),
        _ => None,
    })
}
