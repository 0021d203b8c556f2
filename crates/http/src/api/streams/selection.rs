//! The parameter `shards`, with which consumers divide the events among themselves.

use phalanx_actors::names::ShardId;
use serde_json::Value;

use crate::request::query;
use crate::response::problem::Problem;
use crate::routes::operation::{self, string};

const PARAMETER: &str = "shards";

/// The shards that a request reads; at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Ascending.
    shards: Vec<ShardId>,
    /// The cluster's total shard count.
    shard_count: u32,
}

/// The OpenAPI description of the query parameter `shards`.
pub(super) fn parameter() -> Value {
    let description = "Only these shards: comma-separated numbers and ranges, such as `0,3` or \
        `0-3`. `/v1/types` has the number of shards, and an event's `position` begins with its shard.";
    operation::query(PARAMETER, description, string())
}

impl Selection {
    pub(crate) fn all(shard_count: u32) -> Self {
        Self {
            shards: (0..shard_count).collect(),
            shard_count,
        }
    }

    /// Parses all `shards` parameters. Also returns the remaining query.
    ///
    /// # Errors
    /// 400 for a malformed list or an unknown shard. Also for an empty list: a consumer that was
    /// assigned no shard must not get all of them.
    pub(super) fn take(query: &str, shard_count: u32) -> Result<(Self, String), Problem> {
        let is_own = |pair: &&str| pair.split('=').next() == Some(PARAMETER);
        let (own, rest): (Vec<&str>, Vec<&str>) = query.split('&').partition(is_own);
        if own.is_empty() {
            return Ok((Self::all(shard_count), rest.join("&")));
        }
        let refusal = |cause: &str| {
            let existing = match shard_count {
                1 => "the cluster has 1 shard, numbered 0".to_owned(),
                _ => format!(
                    "the cluster has {shard_count} shards, numbered 0 to {}",
                    shard_count.saturating_sub(1)
                ),
            };
            Problem::query(PARAMETER, format!("`shards` {cause}; {existing}"))
                .with("shards", shard_count)
        };
        let own = own.join("&");
        let lists = query::pairs(Some(&own))?;
        let items = lists.iter().flat_map(|(_, list)| list.split(','));
        let mut is_chosen = vec![false; shard_count as usize];
        for item in items.map(str::trim).filter(|item| !item.is_empty()) {
            let (first, last) = range(item).ok_or_else(|| {
                refusal(&format!(
                    "must be comma-separated numbers and ascending ranges, such as 0,3 or \
                     0-3, not `{item}`"
                ))
            })?;
            let chosen = is_chosen.get_mut(first..=last);
            let chosen = chosen
                .ok_or_else(|| refusal(&format!("names shard {last}, which does not exist")))?;
            chosen.fill(true);
        }
        let chosen = (0..shard_count).zip(is_chosen).filter(|(_, is)| *is);
        let shards: Vec<ShardId> = chosen.map(|(shard, _)| shard).collect();
        if shards.is_empty() {
            return Err(refusal("names no shard; leave it out to read all"));
        }
        let selection = Self {
            shards,
            shard_count,
        };
        Ok((selection, rest.join("&")))
    }

    /// The selected shards, in ascending order.
    pub(super) fn shards(&self) -> &[ShardId] {
        &self.shards
    }

    /// The number of shards of the cluster, selected or not.
    pub(super) fn shard_count(&self) -> u32 {
        self.shard_count
    }

    pub(super) fn contains(&self, shard: ShardId) -> bool {
        self.shards.binary_search(&shard).is_ok()
    }

    /// Whether any shard is unselected.
    pub(super) fn is_partial(&self) -> bool {
        self.shards.len() < self.shard_count as usize
    }
}

/// Parses a shard number (`3`) or an inclusive range (`0-3`) into its first and last shard.
fn range(item: &str) -> Option<(usize, usize)> {
    let (first, last) = item.split_once('-').unwrap_or((item, item));
    let first: usize = first.trim().parse().ok()?;
    let last: usize = last.trim().parse().ok()?;
    (first <= last).then_some((first, last))
}
