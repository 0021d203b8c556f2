//! Group-by queries and graph traversals (walks) over a view.

use std::collections::BTreeMap;
use std::fmt::Display;

use phalanx_actors::format::variant::exact;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Error, ViewQuery, row_decode_error};

/// The unit of local time by which `Grouping::by_time` groups rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bucket {
    /// A minute.
    Minute,
    /// An hour. When clocks go back, the repeated hour gets its own bucket.
    Hour,
    /// A calendar day.
    Day,
    /// A week that starts on Monday.
    Week,
    /// A calendar month.
    Month,
    /// A calendar year.
    Year,
    /// A calendar quarter, which starts in January, April, July or October.
    Quarter,
}

/// What [`ViewQuery::groups`] groups by and computes. The default counts all rows in one group.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Grouping(Vec<(&'static str, String)>);

impl Grouping {
    /// Groups by a column, or by a list column's items. Up to three columns can be combined.
    ///
    /// To use a column of a linked row, write `link.column`, as in `customer.country`. This also works in filters
    /// and in computed values such as `sum`.
    pub fn by(self, column: &str) -> Self {
        self.with("group[by]", column.to_owned())
    }

    /// Groups by a time column. A group's value is the start of its bucket.
    pub fn by_time(self, column: &str, bucket: Bucket) -> Self {
        let bucket = format!("{bucket:?}").to_lowercase();
        self.with("group[by]", format!("{column}:{bucket}"))
    }

    /// The IANA zone of the buckets, such as `Europe/Berlin`. The default is UTC.
    pub fn zone(self, name: &str) -> Self {
        self.with("group[zone]", name.to_owned())
    }

    /// Adds the sum of an integer or float column.
    pub fn sum(self, column: &str) -> Self {
        self.with("group[select]", format!("sum:{column}"))
    }

    /// Adds the minimum of a column.
    pub fn min(self, column: &str) -> Self {
        self.with("group[select]", format!("min:{column}"))
    }

    /// Adds the maximum of a column.
    pub fn max(self, column: &str) -> Self {
        self.with("group[select]", format!("max:{column}"))
    }

    /// Adds the mean of an integer or float column.
    pub fn avg(self, column: &str) -> Self {
        self.with("group[select]", format!("avg:{column}"))
    }

    /// Adds the number of distinct values in a column, not counting null.
    pub fn distinct(self, column: &str) -> Self {
        self.with("group[select]", format!("distinct:{column}"))
    }

    /// Keeps only the groups that meet a condition, such as `count:gte:22` or `sum:cents:lt:0`. Repeated calls
    /// accumulate.
    pub fn having(self, condition: &str) -> Self {
        self.with("group[having]", condition.to_owned())
    }

    fn with(mut self, parameter: &'static str, value: String) -> Self {
        self.0.push((parameter, value));
        self
    }
}

/// The result of a grouping.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Groups<B> {
    /// The groups. The values of each cover all of its rows, even if the list of groups is truncated.
    pub groups: Vec<Group<B>>,
    /// Whether groups were omitted because of the limit.
    pub truncated: bool,
    /// The view's lag.
    pub lag: ViewLag,
}

/// One group of rows. The maps are keyed by column name. If a column is null in all of the group's rows, its entry is
/// 0 in `distinct` and null in the other maps.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Group<B> {
    /// The values of the group-by columns, which all rows of the group share.
    pub by: B,
    /// The number of its rows.
    pub count: u64,
    /// See [`Grouping::sum`].
    #[serde(default)]
    pub sum: BTreeMap<String, Value>,
    /// See [`Grouping::min`].
    #[serde(default)]
    pub min: BTreeMap<String, Value>,
    /// See [`Grouping::max`].
    #[serde(default)]
    pub max: BTreeMap<String, Value>,
    /// See [`Grouping::avg`].
    #[serde(default)]
    pub avg: BTreeMap<String, Option<f64>>,
    /// See [`Grouping::distinct`].
    #[serde(default)]
    pub distinct: BTreeMap<String, u64>,
}

/// The result of a graph traversal.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Walk<T> {
    /// The edges reached, sorted by depth and then key.
    #[serde(rename = "rows")]
    pub edges: Vec<Edge<T>>,
    /// Whether edges were omitted because of the limit or the maximum depth of 32.
    pub truncated: bool,
    /// The view's lag.
    pub lag: ViewLag,
}

/// A row that a graph traversal has reached.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Edge<T> {
    /// The number of hops from the start of the walk. It is 1 for edges that leave the start node.
    #[serde(rename = "_depth")]
    pub depth: u32,
    /// The row's columns.
    #[serde(flatten)]
    pub row: T,
}

/// How far a view was behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct ViewLag {
    /// Committed events that are not in the rows yet.
    pub events: u64,
    /// The age of the oldest unapplied event.
    pub seconds: f64,
    /// The number of aggregates whose newest events may be missing from the answer because a handler failed.
    pub dead_letters: u64,
    /// Whether the rows are due to be replaced by a rebuild, usually because an older version of the projection
    /// wrote them.
    #[serde(default)]
    pub outdated: bool,
}

impl ViewQuery<'_> {
    /// Groups the matching rows. `B` needs one field for each group-by column, with the same name. Groups can also be
    /// sorted by `count` or by a computed value: pass `-sum:cents` to `sort`, for example.
    ///
    /// # Errors
    /// As [`page`](Self::page), and when a sum overflows or more than `projections.max_group_rows` rows match.
    pub async fn groups<B: DeserializeOwned>(self, grouping: Grouping) -> Result<Groups<B>, Error> {
        let mut query = self.set("group[select]", &"count");
        for (parameter, value) in grouping.0 {
            query = query.set(parameter, &value);
        }
        exact::from_json(&query.fetch(None).await?).map_err(row_decode_error)
    }

    /// Traverses a graph from the node `from`, for up to `depth` hops (1 to 32). Each matching row is an edge from
    /// the value in column `edge[0]` to the value in column `edge[1]`. `edge[0]` must be the view's key or the first
    /// column of an index.
    ///
    /// # Errors
    /// As [`page`](Self::page).
    pub async fn walk<T: DeserializeOwned>(
        self,
        edge: [&str; 2],
        from: impl Display,
        depth: u32,
    ) -> Result<Walk<T>, Error> {
        let query = self
            .set("walk[edge]", &edge.join(","))
            .set("walk[from]", &from)
            .set("walk[depth]", &depth);
        exact::from_json(&query.fetch(None).await?).map_err(row_decode_error)
    }
}
