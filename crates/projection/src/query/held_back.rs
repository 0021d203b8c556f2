//! Finds the held-back events that may concern a query: the parked events, and the later ones of their aggregates.
//!
//! Only in a scoped view can an aggregate be ruled out, since any handler may write any shared row. A view without
//! parked events is never asked.
//!
//! Invariants: parked events are read before the rows, or in their snapshot, so a retry in between can only make the lag
//! too large. No choice of keys tells a reader whether an aggregate whose rows are hidden from it is parked.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::projection::{ColumnType, Table, Value};
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::views::{
    Dialect, LAST_ROW_SUFFIX, STATE_TABLE, owner_of, quoted, read_last_row,
};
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

impl<'a> Reach<'a> {
    /// The reader's permissions, if they are on another column than the key.
    fn by_column(&self) -> Option<&'a Predicate> {
        self.visible.filter(|it| it.keys().is_none())
    }
}

/// Sums up groups of parked events.
#[derive(Debug, Default)]
struct Tally {
    /// Still without `events`.
    held: HeldBack,
    /// The position of each shard's first parked event.
    first: BTreeMap<ShardId, u64>,
}

impl Tally {
    /// `shows` tells whether the reader may see a last valid row.
    fn add(
        &mut self,
        mut group: Fields,
        clock: &dyn Clock,
        shows: impl Fn(&str) -> bool,
    ) -> Result<(), sqlx::Error> {
        let (shard, position) = (group.number_u32()?, group.number()?);
        let first = self.first.entry(shard).or_insert(position);
        *first = position.min(*first);
        let aggregates = group.number()?;
        let oldest = age(group.integer()?, clock).max(age(group.integer()?, clock));
        if aggregates > 0 && group.text_if_any().is_none_or(|row| shows(&row)) {
            self.held.aggregates += aggregates;
            self.held.seconds = self.held.seconds.max(oldest.as_secs_f64());
        }
        Ok(())
    }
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
        let (mut all, mut found) = (None, Vec::with_capacity(lookups.len()));
        for PendingLookup { key, options, .. } in lookups {
            let is_named = parked.iter().any(|it| it.id() == owner_of(key));
            let visible = options.visible.as_ref().map(|it| it.predicate(table));
            let reach = Reach {
                keys: vec![Keys {
                    values: vec![key.into()],
                    prefixes: Vec::new(),
                }],
                visible: visible.as_ref(),
            };
            let (is_by_column, mut held) = (reach.by_column().is_some(), HeldBack::default());
            if is_named && table.is_scoped() {
                held = Box::pin(self.within(connection.reborrow(), build, reached, &reach)).await?;
            }
            if all.is_none() && (is_by_column || !table.is_scoped()) {
                let whole = Reach::default();
                let read = self.within(connection.reborrow(), build, reached, &whole);
                all = Some(Box::pin(read).await?);
            }
            match all {
                Some(all) if !table.is_scoped() => held = all,
                Some(all) if is_by_column => held.events = all.events,
                _ => {}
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
        let mut held = Box::pin(self.within(connection.reborrow(), build, reached, &reach)).await?;
        if reach.by_column().is_some() && !reach.keys.is_empty() {
            let whole = Reach::default();
            let all = Box::pin(self.within(connection, build, reached, &whole)).await?;
            held.events = all.events;
        }
        Ok(held)
    }

    /// Like [`Self::held_back`], but the keys also limit `events`, which counts hidden aggregates too.
    async fn within(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        reached: &Reached,
        reach: &Reach<'_>,
    ) -> Result<HeldBack, ViewError> {
        let table = view_table(build)?;
        let (mut filter, mut bound) = (Filter::new(self.dialect(), build), Vec::new());
        let (mut is_hidden, mut last_row) = ("FALSE".to_owned(), "CAST(NULL AS TEXT)".to_owned());
        if let (true, Some(kind)) = (table.is_scoped(), self.source_types(build)?.first()) {
            let has_states = build.tables.iter().any(|it| it.name == STATE_TABLE);
            match reach.by_column() {
                Some(_) if has_states => last_row = filter.last_row(build, kind),
                Some(visible) => is_hidden = filter.hides(table, build, kind, visible, &mut bound),
                None => {}
            }
            let granted = reach.visible.and_then(Predicate::keys);
            for keys in reach.keys.iter().chain(&granted) {
                filter.require_owner(kind, keys);
            }
        }
        bound.extend(&filter.values);
        // A state's parked event is replaced by each later one that fails, and only `parked_us` stays.
        let text = format!(
            "SELECT shard, min(position), count(since), coalesce(min(since), 0), coalesce(max(since), 0), last_row \
             FROM (SELECT shard, position, {last_row} AS last_row, \
             CASE WHEN {is_hidden} THEN NULL WHEN parked_us < time_us THEN parked_us ELSE time_us END AS since \
             FROM phalanx_dead_letters WHERE {}) AS parked GROUP BY shard, last_row",
            filter.conditions.join(" AND ")
        );
        let mut types = vec![ColumnType::Integer; 5];
        types.push(ColumnType::Text);
        let shows = |stored: &str| {
            let row = reach.visible.zip(read_last_row(table, stored));
            row.is_none_or(|(visible, row)| visible.accepts(&row))
        };
        let (mut tally, mut added) = (Tally::default(), Ok(()));
        let mut take = |row: Vec<Value>| {
            added = tally.add(Fields::of(row), &*self.0.clock, shows);
            added.is_ok()
        };
        let read = connection.each(text, bound, &types, &mut take).await;
        read.and(added).map_err(|error| self.store_error(error))?;
        let mut held = tally.held;
        for (shard, first) in tally.first {
            let before = first.saturating_sub(1);
            held.events += events_between(&*self.0.feed, shard, before, reached.offset(shard));
        }
        held.events = held.events.max(held.aggregates);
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

    /// The id of a dead letter's aggregate, whose type is `kind`.
    fn id(&self, kind: &str) -> String {
        let (stream, start) = ("phalanx_dead_letters.stream", kind.len() + 2);
        match self.dialect {
            // SQLite's text functions stop at the NUL behind the type.
            Dialect::Sqlite => format!("CAST(substr(CAST({stream} AS BLOB), {start}) AS TEXT)"),
            Dialect::Postgres => format!("substr({stream}, {start})"),
        }
    }

    /// The last valid row of a dead letter's aggregate in a view of states, or null.
    fn last_row(&self, build: &Build, kind: &str) -> String {
        let (states, id) = (quoted(&build.stored_as(STATE_TABLE)), self.id(kind));
        format!(
            "(SELECT failure FROM {states} AS states WHERE states.id = {id} || '{LAST_ROW_SUFFIX}')"
        )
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
        let id = self.id(kind);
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
