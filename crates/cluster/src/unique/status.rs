//! Reports the backfill progress and duplicates of unique values.

use std::time::Duration;

use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_answers::modules::{Duplicate, UniqueStatus};

use super::Call;
use super::progress::{self, Coverage, Progress};
use crate::routing::Router;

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
