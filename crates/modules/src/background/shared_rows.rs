//! Compares the old and new code of views in which several aggregates update the same row. It replays the whole log in
//! time order.
//!
//! Replaying streams one by one is not enough, because a change to a total or a join shows only when aggregates are
//! combined. A view that includes an erased aggregate cannot be compared until the purge: the aggregate's events are
//! hidden, but its rows remain.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::replay::ports::{Feed, FeedCursor};
use phalanx_actors::request::Failure;

use super::pace::paced;
use crate::comparison::Comparison;
use crate::error::not_ready;

const PAGE_BYTES: usize = 64 << 10;
const BATCH_RECORDS: usize = 1024;
/// How long to wait for a shard's next events before giving up and counting all compared views as differing.
/// Without it, a node that only handles commands would wait forever for shards that it does not replicate.
const FEED_TIMEOUT: Duration = Duration::from_secs(30);

/// The read position in one shard's feed, with the records that are fetched but not yet replayed.
struct Source {
    cursor: FeedCursor,
    end: u64,
    records: VecDeque<Record>,
}

/// Replays each shard up to its position in `ends`. Returns the views that differ or cannot be compared here.
pub(super) async fn compare(
    comparison: &Comparison,
    feed: &dyn Feed,
    ends: &[u64],
    model: &CommandModel,
) -> Result<BTreeSet<String>, Failure> {
    let shared: Vec<_> = comparison.views.iter().filter(|it| !it.is_scoped).collect();
    let types = &comparison.revisions[1].types;
    let kinds: Vec<_> = shared
        .iter()
        .flat_map(|it| &it.sources)
        .filter_map(|it| Some(types.get(it)?.name))
        .collect();
    let mut sources: Vec<_> = (0..)
        .zip(ends)
        .map(|(shard, &end)| Source {
            cursor: FeedCursor::after(shard, 0),
            end,
            records: VecDeque::new(),
        })
        .collect();
    let (mut previews, mut differing) = (comparison.previews(|it| !it.is_scoped), BTreeSet::new());
    let (mut batch, mut is_at_end) = (Vec::new(), false);
    let mut unpurged = BTreeSet::new();
    while !is_at_end && !previews.is_empty() {
        for Source {
            cursor,
            end,
            records,
        } in &mut sources
        {
            while records.is_empty() && cursor.position() < *end {
                let arrived = feed.wait_committed(cursor.shard(), cursor.position());
                if tokio::time::timeout(FEED_TIMEOUT, arrived).await.is_err() {
                    return Ok(shared.iter().map(|it| it.name.clone()).collect());
                }
                records.extend(
                    feed.fetch_types(cursor, &kinds, PAGE_BYTES)
                        .await
                        .map_err(not_ready)?,
                );
                for record in &*records {
                    unpurged.extend(erasure::is_tombstone(record).then(|| record.stream.clone()));
                    for stream in erasure::purge(record).iter().flat_map(|it| &it.streams) {
                        unpurged.remove(stream);
                    }
                }
                records.retain(|it| {
                    kinds.contains(&it.stream.aggregate_type()) && comparison.covers(it)
                });
                tokio::task::yield_now().await;
            }
        }
        let oldest = sources
            .iter_mut()
            .min_by_key(|it| it.records.front().map_or(i64::MAX, |it| it.time_us));
        let next = oldest.and_then(|it| Some((it.cursor.shard(), it.records.pop_front()?)));
        is_at_end = next.is_none();
        batch.extend(next);
        if is_at_end || batch.len() >= BATCH_RECORDS {
            let batch = std::mem::take(&mut batch);
            let apply = paced(model, move |pause| {
                previews.apply(&batch, &mut differing)?;
                pause();
                Ok::<_, Failure>((previews, differing))
            });
            (previews, differing) = apply.await?;
        }
    }
    let has_unpurged = |kind: &String| unpurged.iter().any(|it| it.aggregate_type() == kind);
    differing.extend(
        shared
            .iter()
            .filter(|it| it.sources.iter().any(has_unpurged))
            .map(|it| it.name.clone()),
    );
    Ok(differing)
}
