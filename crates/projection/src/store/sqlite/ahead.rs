//! Discards a SQLite file that is ahead of the log, as after restoring an older journal.

use std::path::Path;

use phalanx_actors::names::ShardId;
use sqlx::{ConnectOptions as _, Connection as _};

use super::file::{self, connect_options};
use crate::state::error::StartError;

/// Discards the SQLite file if any view's offset is beyond the end of its shard's log. `log_end` returns the last
/// position of a shard's local replica. Call this before appending events: new events would get positions that the
/// views have already applied.
pub async fn discard_if_ahead(
    path: &Path,
    log_end: impl Fn(ShardId) -> Option<u64>,
) -> Result<(), StartError> {
    // Ignore a missing or unreadable file here. `Store::open` handles both cases later.
    let offsets = Box::pin(highest_offsets(path)).await.unwrap_or_default();
    let is_ahead =
        |&(shard, offset): &(ShardId, u64)| log_end(shard).is_some_and(|end| end < offset);
    if let Some((shard, _)) = offsets.into_iter().find(is_ahead) {
        phalanx_base::warn!(
            path = %path.display(), shard,
            "the read models are ahead of this node's log; building them again"
        );
        file::discard(path)
            .await
            .map_err(|source| StartError::Open {
                path: path.display().to_string(),
                source,
            })?;
    }
    Ok(())
}

async fn highest_offsets(path: &Path) -> Result<Vec<(ShardId, u64)>, sqlx::Error> {
    let mut connection = connect_options(path).connect().await?;
    let query = sqlx::query_as("SELECT shard, MAX(position) FROM phalanx_offsets GROUP BY shard");
    let offsets = query.fetch_all(&mut connection).await;
    connection.close().await?;
    offsets
}
