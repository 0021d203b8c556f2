//! Checks that the members' `backup.url` names one place. Equal URLs do not prove it: a path may be on a local
//! disk, and a bucket at another endpoint.
//!
//! It compares positions, not an id in the store, because a copy of the folder would have the same id.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Json, Reply, ServiceCall};
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};

use super::leaders::Call;
use crate::error::BackupError;
use crate::objects::ShardFolder;

/// Short, because a point waits for it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a member whether it has this `backup.url`, and [`lacks`] a shard's position there.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Probe {
    pub(super) url: String,
    pub(super) position: u64,
    #[serde(skip)]
    pub(super) reply: Reply<bool, Json>,
}

impl ServiceCall for Probe {
    const SERVICE: &str = Call::SERVICE;
    type Codec = Json;
}

/// Fails if another member does not see a position that this node sees. One that does not answer, such as one of
/// release 0.3.0, proves nothing.
pub(super) async fn check(
    router: &Router,
    folder: &ShardFolder,
    position: u64,
) -> Result<(), BackupError> {
    let probe = |reply| Probe {
        url: folder.store.url().to_owned(),
        position,
        reply,
    };
    let peers = router.reached_peers();
    let ask = |peer: NodeId| router.ask_member(peer, folder.shard, probe, ANSWER_TIMEOUT);
    let answers = join_all(peers.iter().copied().map(ask)).await;
    for (peer, answer) in peers.into_iter().zip(answers) {
        if matches!(answer, Ok(true)) {
            return Err(unshared(folder, router.node_id(), peer));
        }
    }
    Ok(())
}

/// Whether the folder, as this node sees it, is absent or ends before `position`.
pub(super) async fn lacks(folder: &ShardFolder, position: u64) -> Result<bool, BackupError> {
    let Some(head) = folder.head().await? else {
        return Ok(true);
    };
    if head.position >= position {
        return Ok(false);
    }
    // The head is written after its segments, and a deposed leader may set it back.
    let newest = folder.newest(head.segment).await?;
    let last = newest.and_then(|mut segment| segment.records.pop());
    Ok(last.is_none_or(|record| record.last_position() < position))
}

pub(super) fn unshared(folder: &ShardFolder, writer: NodeId, reader: NodeId) -> BackupError {
    BackupError::Unshared {
        url: folder.store.url().to_owned(),
        writer,
        reader,
    }
}
