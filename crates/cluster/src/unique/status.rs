//! Reports the backfill progress and duplicates of unique values.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Call;
use super::progress::{self, Coverage, Progress};
use crate::routing::Router;

/// The unique values of one aggregate type.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct UniqueStatus {
    /// The type.
    pub aggregate_type: String,
    /// Whether commands may introduce new unique values. While this is false, such commands get a 503 response.
    pub takes_values: bool,
    /// The shards that have not finished indexing the unique values of their existing aggregates.
    pub unfinished_shards: Vec<ShardId>,
    /// The number of existing aggregates whose unique values have been checked so far.
    pub checked: u64,
    /// The aggregates that share a value.
    pub duplicates: BTreeSet<Duplicate>,
    /// The ids of aggregates that are quarantined, or whose unique values cannot be computed.
    pub unreadable: BTreeSet<String>,
    /// Whether `duplicates` and `unreadable` are incomplete. More entries appear as the listed ones are fixed.
    pub has_more: bool,
}

/// Two aggregates with the same value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Duplicate {
    /// The name of the function that computes the unique value.
    pub unique: String,
    /// The ids of the two aggregates.
    pub ids: [String; 2],
}

/// Returns the status of each aggregate type that has unique values.
pub async fn status(router: &Router, within: Duration) -> Result<Vec<UniqueStatus>, Failure> {
    router
        .ask(
            progress::stream().shard_in(router.layout()),
            Call::Status,
            within,
        )
        .await
}

/// Answers [`Call::Status`]. The backfill progress is compared with the unique-value functions that
/// this node runs.
pub(super) async fn collect(
    progress: &Progress,
    leadership: &Leadership,
) -> Result<Vec<UniqueStatus>, Failure> {
    let (codes, mut all) = (leadership.unique_values().codes()?, Vec::new());
    if codes.is_empty() {
        return Ok(all);
    }
    let passes = progress.read(Duration::ZERO).await?;
    for code in codes {
        let mut status = UniqueStatus {
            aggregate_type: code.aggregate_type.to_owned(),
            takes_values: progress.coverage(&passes, &code) == Coverage::Complete,
            ..UniqueStatus::default()
        };
        let accepts_other_builds = status.takes_values && !code.is_module;
        for shard in 0..progress.shards() {
            let pass = progress.pass(&passes, &code, shard);
            let pass = pass.filter(|it| it.version == code.version || accepts_other_builds);
            if pass.is_none_or(|it| !it.is_done) {
                status.unfinished_shards.push(shard);
            }
            let Some(pass) = pass else { continue };
            status.checked += pass.checked;
            status.has_more |= pass.has_more;
            for finding in pass.findings.iter().cloned() {
                if let Some((unique, other)) = finding.duplicate {
                    let mut ids = [finding.id, other];
                    ids.sort();
                    status.duplicates.insert(Duplicate { unique, ids });
                } else {
                    status.unreadable.insert(finding.id);
                }
            }
        }
        all.push(status);
    }
    Ok(all)
}
