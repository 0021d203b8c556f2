//! Chooses the index of a SQLite query, by trying each candidate on a growing number of rows.
//!
//! SQLite cannot tell a rare value from a common one, or a narrow range from a wide one. `ANALYZE` does not mend that:
//! its averages make rare values slow, and its samples would copy rows' values and recompile each statement at each use.
//!
//! Invariant: the choice changes only what a query costs, never its result.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::iter::{once, successors};

use phalanx_actors::projection::{ColumnType, Table, Value};
use phalanx_actors::views::index_name;

use super::{Operator, Selection, Terms};
use crate::query::row_filter::Predicate;
use crate::query::views::{Views, view_table};
use crate::state::build::{Build, BuildId, stored_as};
use crate::state::error::ViewError;
use crate::store::database::Connection;
use crate::store::fields::Fields;
use crate::store::sql::column_list;

/// Each round of trials reads this many times as many rows as the last one.
const GROWTH: u32 = 4;
/// The rows of the first round, unless `GROWTH` pages have fewer.
const FIRST_TRIAL_ROWS: u32 = 256;
/// The rows of the last round. If it does not decide either, SQLite does.
const MAX_TRIAL_ROWS: u32 = 65_536;
/// Counting this many entries of an index costs less than fetching one row.
const ENTRIES_PER_ROW: u32 = 8;
/// A query with more parameters is left to SQLite, because a trial repeats them.
const MAX_PARAMETERS: usize = 1000;

/// An index that may serve a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) name: String,
    /// The columns whose filters narrow the part of the index that is read.
    columns: BTreeSet<usize>,
    /// Whether it gives rows in the order of the page, so that reading ends once the page is full.
    pub(super) is_ordered: bool,
}

impl Selection {
    /// The column of each filter that an index can serve, and whether it is a range rather than a set of values.
    fn index_filters(&self) -> Vec<(usize, bool)> {
        let filters = self.filters.iter().filter_map(|it| match it.operator {
            Operator::NotEqual => None,
            Operator::Equal | Operator::IsNull => Some((it.column, false)),
            _ => Some((it.column, true)),
        });
        let listed = self.one_of.keys().map(|column| (*column, false));
        let visible = self.visible.as_ref().and_then(Predicate::index_filter);
        filters.chain(listed).chain(visible).collect()
    }

    /// The indexes worth trying, those that serve most filters first. Empty if SQLite may know a better way than any.
    fn candidates(&self, table: &Table, build: BuildId, is_page: bool) -> Vec<Candidate> {
        let has_subqueries = self.terms != Terms::default()
            || (self.visible.as_ref()).is_some_and(|it| it.index_filter().is_none());
        let filters = self.index_filters();
        if has_subqueries || filters.is_empty() {
            return Vec::new();
        }
        let (stored, key) = (stored_as(build, &table.name), table.key_at());
        let order: Vec<usize> = self.sort.iter().map(|(column, _)| *column).collect();
        let has_one_direction = self.sort.windows(2).all(|it| it[0].1 == it[1].1);
        let declared = (1..).zip(table.sql_indexes());
        let declared = declared.map(|(number, names)| (index_name(&stored, number), names));
        let mut all = Vec::new();
        for (name, names) in once((format!("sqlite_autoindex_{stored}_1"), &[][..])).chain(declared)
        {
            let place = |name: &Cow<'_, str>| table.columns.iter().position(|it| it.name == *name);
            let columns = names.iter().filter_map(place).take_while(|it| *it != key);
            let columns: Vec<usize> = columns.chain([key]).collect();
            let is_fixed = |it: &&usize| filters.contains(&(**it, false));
            let fixed = columns.iter().take_while(is_fixed).count();
            let next = columns.get(fixed);
            let served = fixed + usize::from(next.is_some_and(|it| filters.contains(&(*it, true))));
            let before_order = columns.strip_suffix(order.as_slice());
            let is_ordered = is_page
                && before_order.is_some_and(|it| it.len() <= fixed)
                && (has_one_direction || self.parted_column(table).is_some());
            // It gives a part of the order. What sorting the ties costs is not bounded, so there can be no trial.
            if is_page && !is_ordered && served > 0 && next == order.first() {
                return Vec::new();
            }
            all.push(Candidate {
                name,
                columns: columns.into_iter().take(served).collect(),
                is_ordered,
            });
        }
        all.sort_by_key(|it| Reverse((it.columns.len(), it.is_ordered)));
        let mut kept: Vec<Candidate> = Vec::new();
        for new in all {
            let is_as_good = |it: &Candidate| {
                it.columns.is_superset(&new.columns) && (it.is_ordered || !new.is_ordered)
            };
            if (new.is_ordered || !new.columns.is_empty()) && !kept.iter().any(is_as_good) {
                kept.push(new);
            }
        }
        kept
    }

    /// The first `rows` rows that are read through `index`, before the filters that it does not serve are applied.
    fn trial(&self, index: &Candidate, rows: u32) -> Self {
        let mut trial = self.through(index);
        let serves = |column: usize| index.columns.contains(&column);
        (trial.filters).retain(|it| serves(it.column) && it.operator != Operator::NotEqual);
        trial.one_of.retain(|column, _| serves(*column));
        (trial.visible).take_if(|it| it.index_filter().is_none_or(|(column, _)| !serves(column)));
        (trial.limit, trial.options.offset) = (rows, None);
        trial
    }

    fn through(&self, index: &Candidate) -> Self {
        Self {
            index: Some(index.clone()),
            ..self.clone()
        }
    }

    /// The SQL that counts the rows of `trial`, and those of them that match. The caller binds the limit last.
    fn trial_statement<'a>(
        &'a self,
        trial: &'a Self,
        table: &Table,
        build: BuildId,
    ) -> (String, Vec<&'a Value>) {
        let mut used: BTreeSet<usize> = self.filters.iter().map(|it| it.column).collect();
        let others = self.index_filters();
        used.extend(others.iter().chain(&self.sort).map(|(column, _)| *column));
        let columns = column_list(used.iter().filter_map(|at| table.columns.get(*at)));
        let (conditions, mut bound) = self.conditions(table, build);
        let (rows, values) = trial.statement_for(&columns, table, build);
        bound.extend(values);
        let text = format!("SELECT count(*), count(*) FILTER (WHERE {conditions}) FROM ({rows})");
        (text, bound)
    }
}

impl Views {
    /// Returns `selection` with the index through which it reads the fewest rows, within a constant factor. It is for
    /// one page if `is_page` is set, and otherwise for all matching rows.
    pub(crate) async fn with_best_index<'a>(
        &self,
        mut connection: Connection<'_>,
        build: &Build,
        selection: &'a Selection,
        is_page: bool,
    ) -> Result<Cow<'a, Selection>, ViewError> {
        let table = view_table(build)?;
        if self.is_shared() {
            return Ok(Cow::Borrowed(selection));
        }
        if let Some(terms) = self
            .by_rarest_term(&mut connection, build, selection)
            .await?
        {
            return Ok(Cow::Owned(Selection {
                terms,
                ..selection.clone()
            }));
        }
        let candidates = selection.candidates(table, build.id, is_page);
        if candidates.len() < 2 || selection.conditions(table, build.id).1.len() > MAX_PARAMETERS {
            return Ok(Cow::Borrowed(selection));
        }
        let wanted = selection.offset().unwrap_or(0) + selection.limit + 1;
        let first = FIRST_TRIAL_ROWS.min(wanted * GROWTH);
        let rounds = successors(Some(first), |rows| rows.checked_mul(GROWTH));
        for rows in rounds.take_while(|rows| *rows <= MAX_TRIAL_ROWS) {
            let (mut fewest, mut best) = (rows * ENTRIES_PER_ROW, None);
            for index in candidates.iter().filter(|it| !it.columns.is_empty()) {
                let trial = selection.trial(index, fewest);
                let statement = trial.count_statement(table, build.id);
                let [entries] = self.counts(&mut connection, statement, fewest).await?;
                if entries < fewest {
                    (fewest, best) = (entries, Some(index));
                }
            }
            if let Some(index) = best {
                return Ok(Cow::Owned(selection.through(index)));
            }
            for index in candidates
                .iter()
                .filter(|it| it.is_ordered && rows > wanted)
            {
                let trial = selection.trial(index, rows);
                let statement = selection.trial_statement(&trial, table, build.id);
                let [read, matching] = self.counts(&mut connection, statement, rows).await?;
                if read < rows || matching >= wanted {
                    return Ok(Cow::Owned(selection.through(index)));
                }
            }
        }
        Ok(Cow::Borrowed(selection))
    }

    /// SQLite lists the rows of each term whole, so a query with several starts with the rarest.
    async fn by_rarest_term(
        &self,
        connection: &mut Connection<'_>,
        build: &Build,
        selection: &Selection,
    ) -> Result<Option<Terms>, ViewError> {
        let starts = selection.terms.starts(build.id);
        let rounds = successors(Some(FIRST_TRIAL_ROWS), |rows| rows.checked_mul(GROWTH));
        for mut fewest in rounds.take_while(|rows| *rows <= MAX_TRIAL_ROWS) {
            let mut best = None;
            for (terms, count, term) in &starts {
                let [rows] = self
                    .counts(connection, (count.clone(), vec![term]), fewest)
                    .await?;
                if rows < fewest {
                    (fewest, best) = (rows, Some(terms));
                }
            }
            if best.is_some() {
                return Ok(best.cloned());
            }
        }
        Ok(None)
    }

    /// Runs a statement whose last parameter is `limit`, and which gives one row of counts.
    pub(crate) async fn counts<const N: usize>(
        &self,
        connection: &mut Connection<'_>,
        (text, bound): (String, Vec<&Value>),
        limit: u32,
    ) -> Result<[u32; N], ViewError> {
        let (limit, types) = (Value::from(limit), [ColumnType::Integer; N]);
        let mut bound: Vec<&Value> = bound;
        bound.push(&limit);
        let rows = connection.rows(text, bound, &types).await;
        let row = rows.map_err(|error| self.store_error(error))?.pop();
        let (mut fields, mut counts) = (Fields::of(row.unwrap_or_default()), [0; N]);
        for count in &mut counts {
            *count = fields.number_u32().map_err(|it| self.store_error(it))?;
        }
        Ok(counts)
    }
}
