//! Parses the `group[...]` parameters and runs the grouping's SQL. The SQL returns partial groups, which `Tally`
//! merges into the final ones.

use jiff::tz::TimeZone;
use phalanx_actors::projection::{ColumnKind, ColumnType, Table, Value};
use phalanx_actors::views::Dialect;

use super::buckets::{Bucket, find_zone, slot_sql};
use super::having::{Condition, HAVING};
use super::join::Join;
use super::measure::{Field, Function, Measure, SELECT};
use super::tally::{Stop, Tally};
use super::{Items, listed, repeated, single};
use crate::query::selection::refused;
use crate::query::views::{Pairs, Views};
use crate::state::error::ViewError;
use crate::store::database::Connection;

pub(super) const BY: &str = "group[by]";
const MAX_DIMENSIONS: usize = 3;
const MAX_SELECTED: usize = 16;
const MAX_CONDITIONS: usize = 16;

/// A column to group by.
pub(super) struct Dimension {
    pub(super) field: Field,
    /// The time bucket, and its SQL grouping interval in seconds.
    pub(super) bucket: Option<(Bucket, i64)>,
}

impl Dimension {
    fn parse(
        table: &Table,
        joins: &[Join],
        zone: &TimeZone,
        text: &str,
    ) -> Result<Self, ViewError> {
        let name = column_of(text);
        let field = Field::parse(table, joins, BY, name)?;
        if field.kind == ColumnKind::Json {
            return Err(refused(
                BY,
                format!("`{name}` cannot be grouped, because it is JSON"),
            ));
        }
        let Some((_, unit)) = text.split_once(':') else {
            return Ok(Self {
                field,
                bucket: None,
            });
        };
        if field.column_type != ColumnType::Time {
            return Err(refused(
                BY,
                format!("`{name}` is not a time column, so it cannot be grouped by a time unit"),
            ));
        }
        let Some((_, bucket)) = Bucket::ALL.into_iter().find(|(name, _)| *name == unit) else {
            let known = Bucket::ALL.map(|(name, _)| name).join(", ");
            return Err(refused(BY, format!("`{unit}` is not one of {known}")));
        };
        Ok(Self {
            field,
            bucket: Some((bucket, bucket.slot_s(zone))),
        })
    }

    /// Whether SQL alone can group by this column. Groups of time buckets and lists need further processing after the
    /// query.
    pub(super) fn is_plain(&self) -> bool {
        self.bucket.is_none() && self.field.kind != ColumnKind::List
    }
}

fn column_of(dimension: &str) -> &str {
    dimension
        .split_once(':')
        .map_or(dimension, |(name, _)| name)
}

/// What groups are sorted by.
#[derive(Clone, Copy)]
pub(super) enum SortKey {
    Count,
    Dimension(usize),
    Measure(usize),
}

pub(super) struct Grouping {
    pub(super) dimensions: Vec<Dimension>,
    pub(super) shows_count: bool,
    /// The selected measures, followed by those that only `having` uses.
    pub(super) measures: Vec<Measure>,
    /// The number of selected measures.
    pub(super) shown_measures: usize,
    pub(super) having: Vec<Condition>,
    pub(super) zone: TimeZone,
    /// The sort keys, each with a flag that is `true` for descending order.
    pub(super) sort: Vec<(SortKey, bool)>,
}

impl Grouping {
    pub(super) fn parse(
        table: &Table,
        joins: &[Join],
        pairs: &Pairs<'_>,
    ) -> Result<Self, ViewError> {
        let (by, mut selected) = (listed(pairs, BY), listed(pairs, SELECT));
        if by.is_empty() && selected.is_empty() {
            return Err(refused(
                BY,
                "a grouping needs `group[by]` or `group[select]`",
            ));
        }
        let columns: Vec<&str> = by.iter().copied().map(column_of).collect();
        require_distinct(BY, &columns, MAX_DIMENSIONS)?;
        require_distinct(SELECT, &selected, MAX_SELECTED)?;
        let shows_count = selected.is_empty() || selected.contains(&"count");
        selected.retain(|it| *it != "count");
        let name = single(pairs, "group[zone]")?.unwrap_or("UTC");
        let zone = find_zone(name).ok_or_else(|| {
            refused(
                "group[zone]",
                format!("`{name}` is not an IANA time zone, such as Europe/Berlin"),
            )
        })?;

        let order = listed(pairs, "sort");
        require_distinct("sort", &order, MAX_DIMENSIONS + MAX_SELECTED)?;
        let mut sort = Vec::new();
        for part in order {
            let name = part.strip_prefix('-').unwrap_or(part);
            let place = |names: &[&str]| names.iter().position(|it| *it == name);
            let key = (shows_count && name == "count")
                .then_some(SortKey::Count)
                .or(place(&selected).map(SortKey::Measure))
                .or(place(&by).or(place(&columns)).map(SortKey::Dimension))
                .ok_or_else(|| {
                    refused(
                        "sort",
                        format!("`{name}` is neither in `{BY}` nor in `{SELECT}`"),
                    )
                })?;
            sort.push((key, name != part));
        }
        let dimensions = by
            .iter()
            .map(|it| Dimension::parse(table, joins, &zone, it));
        let dimensions: Vec<Dimension> = dimensions.collect::<Result<_, _>>()?;
        let measures = selected
            .iter()
            .map(|it| Measure::parse(table, joins, SELECT, it));
        let mut measures: Vec<Measure> = measures.collect::<Result<_, _>>()?;
        let having = parse_having(table, joins, pairs, &mut measures)?;
        let merges_groups = !dimensions.iter().all(Dimension::is_plain);
        for measure in &mut measures {
            measure.collects_values = merges_groups && measure.function == Function::Distinct;
        }
        Ok(Self {
            dimensions,
            shows_count,
            measures,
            shown_measures: selected.len(),
            having,
            zone,
            sort,
        })
    }

    /// Returns the SQL and its column types: count, dimensions, then measures. Rows are sorted by the dimensions that
    /// are `is_plain`, then by time buckets, then by lists.
    fn statement(&self, dialect: Dialect, matching: &str, rows: u64) -> (String, Vec<ColumnType>) {
        let mut inputs = vec!["1".to_owned()];
        let mut outputs = vec![("count(*)".to_owned(), ColumnType::Integer)];
        let mut keys = Vec::new();
        for (at, dimension) in self.dimensions.iter().enumerate() {
            let name = dimension.field.sql();
            let (input, column_type) = match dimension.bucket {
                Some((_, slot_s)) => (slot_sql(dialect, &name, slot_s), ColumnType::Integer),
                None => (name, dimension.field.column_type),
            };
            inputs.push(format!("{input} AS d{at}"));
            outputs.push((format!("d{at}"), column_type));
            keys.push((!dimension.is_plain(), dimension.bucket.is_none(), at));
        }
        keys.sort_unstable();
        let mut keys: Vec<String> = keys.iter().map(|(.., at)| format!("d{at}")).collect();
        for (at, measure) in self.measures.iter().enumerate() {
            inputs.push(format!("{} AS m{at}", measure.input()));
            outputs.extend(measure.outputs(dialect, &format!("m{at}")));
            if measure.collects_values {
                keys.push(format!("m{at}"));
            }
        }
        let (outputs, types): (Vec<String>, Vec<ColumnType>) = outputs.into_iter().unzip();
        let (inputs, outputs) = (inputs.join(", "), outputs.join(", "));
        let mut text =
            format!("SELECT {outputs} FROM (SELECT {inputs} {matching} LIMIT {rows}) AS matching");
        if !keys.is_empty() {
            text.push_str(&format!(" GROUP BY {0} ORDER BY {0}", keys.join(", ")));
        }
        (text, types)
    }

    /// Groups the rows that the clauses in `matching` select. `bound` holds their parameters.
    pub(super) async fn run(
        mut self,
        views: &Views,
        mut connection: Connection<'_>,
        matching: &str,
        bound: Vec<&Value>,
        items: &mut Items,
    ) -> Result<(), ViewError> {
        let max_rows = views.0.max_group_rows;
        loop {
            let (text, types) = self.statement(views.dialect(), matching, max_rows + 1);
            let mut tally = Tally::new(&self, max_rows, items.room);
            let mut added = Ok(());
            let mut take = |row: Vec<Value>| {
                added = tally.add(row);
                added.is_ok()
            };
            let read = connection
                .each(text, bound.clone(), &types, &mut take)
                .await;
            read.map_err(|error| views.store_error(error))?;
            match added {
                Ok(()) => return tally.write(items),
                Err(Stop::Failed(error)) => return Err(error),
                Err(Stop::SplitSlot) => {}
            }
            // SQL groups rows by fixed time intervals, and one interval spanned two buckets. Retry with one-second
            // intervals, which never do.
            for (_, slot_s) in self
                .dimensions
                .iter_mut()
                .filter_map(|it| it.bucket.as_mut())
            {
                *slot_s = 1;
            }
        }
    }
}

/// Parses the conditions on groups, and adds the measures that they need to `measures`.
fn parse_having(
    table: &Table,
    joins: &[Join],
    pairs: &Pairs<'_>,
    measures: &mut Vec<Measure>,
) -> Result<Vec<Condition>, ViewError> {
    let mut conditions = Vec::new();
    for text in repeated(pairs, HAVING) {
        if conditions.len() == MAX_CONDITIONS {
            let reason =
                format!("a grouping takes at most {MAX_CONDITIONS} conditions in `{HAVING}`");
            return Err(refused(HAVING, reason));
        }
        let [name, operator, value] = Condition::split(text)?;
        let mut at = None;
        if name != "count" {
            let measure = Measure::parse(table, joins, HAVING, name)?;
            at = measures.iter().position(|it| {
                it.function == measure.function && it.field.name == measure.field.name
            });
            if at.is_none() {
                at = Some(measures.len());
                measures.push(measure);
            }
        }
        conditions.push(Condition::parse(measures, at, operator, value)?);
    }
    Ok(conditions)
}

fn require_distinct(parameter: &str, items: &[&str], max: usize) -> Result<(), ViewError> {
    if items.len() > max {
        return Err(refused(
            parameter,
            format!("`{parameter}` takes at most {max} items"),
        ));
    }
    match items
        .iter()
        .find(|item| items.iter().filter(|it| it == item).count() > 1)
    {
        Some(item) => Err(refused(parameter, format!("`{item}` appears twice"))),
        None => Ok(()),
    }
}

/// The valid values of `group[by]` and of `group[select]`, in that order, for a view's own columns.
pub fn group_choices(table: &Table) -> [Vec<String>; 2] {
    let (mut by, mut selected) = (Vec::new(), Vec::new());
    for name in table.shown().map(|column| &column.name) {
        by.push(name.to_string());
        by.extend(Bucket::ALL.map(|(bucket, _)| format!("{name}:{bucket}")));
        selected.extend(Function::ALL.map(|(function, _)| format!("{function}:{name}")));
    }
    by.retain(|it| Dimension::parse(table, &[], &TimeZone::UTC, it).is_ok());
    selected.retain(|it| Measure::parse(table, &[], SELECT, it).is_ok());
    selected.insert(0, "count".to_owned());
    [by, selected]
}
