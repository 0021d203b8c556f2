//! Checks that all members' `backup.url` refers to the same store. Equal URLs do not prove it: a path may be on each
//! node's local disk, and a bucket name may exist at several endpoints.
//!
//! A node writes a random value, the *probe*, and the others must be able to read it. Each check uses a new value,
//! because a member might be reading a copy of the backup, which may contain any earlier value.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Json, Reply, ServiceCall};
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::leaders::Call;
use crate::error::BackupError;
use crate::objects::{ShardFolder, TIMELINE_PREFIX};

/// How long members have to answer a probe. It is short, because a request to create a named restore point waits for
/// the probe.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a member to read `value` from the backup store. The reply is true if the member has the same `backup.url` but
/// cannot find the value, which suggests a different store.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Probe {
    pub(super) url: String,
    pub(super) writer: NodeId,
    pub(super) value: String,
    #[serde(skip)]
    pub(super) reply: Reply<bool, Json>,
}

impl ServiceCall for Probe {
    const SERVICE: &str = Call::SERVICE;
    type Codec = Json;
}

/// Replies to one probe. Members that do not reply are in neither list.
#[derive(Debug, Clone, Default)]
struct Answers {
    agreeing: Vec<NodeId>,
    differing: Vec<NodeId>,
}

/// This node's last probe and its start time, shared by all shards.
#[derive(Debug, Default)]
pub(super) struct Sharing(Mutex<Option<(Instant, Answers)>>);

impl Sharing {
    /// Probes the peers, and fails if one has a different store under the same URL. Otherwise returns the peers
    /// that answered. Reuses the last probe if it started at or after `since`.
    pub(super) async fn check(
        &self,
        router: &Router,
        folder: &ShardFolder,
        since: Instant,
    ) -> Result<Vec<NodeId>, BackupError> {
        let mut last = self.0.lock().await;
        let answers = match last.clone() {
            Some((began, answers)) if began >= since => answers,
            _ => {
                let began = Instant::now();
                let answers = Box::pin(probe(router, folder)).await?;
                *last = Some((began, answers.clone()));
                answers
            }
        };
        match answers.differing.first() {
            Some(peer) => Err(unshared(folder, router.node_id(), *peer)),
            None => Ok(answers.agreeing),
        }
    }
}

async fn probe(router: &Router, folder: &ShardFolder) -> Result<Answers, BackupError> {
    let (writer, peers) = (router.node_id(), router.reached_peers());
    let mut answers = Answers::default();
    if peers.is_empty() {
        return Ok(answers);
    }
    let name = probe_name(folder, writer);
    let value = format!("{:032x}", rand::random::<u128>());
    folder
        .store
        .replace(&name, value.clone().into_bytes())
        .await?;
    let call = |reply| Probe {
        url: folder.store.url().to_owned(),
        writer,
        value: value.clone(),
        reply,
    };
    let ask = |peer: NodeId| router.ask_member(peer, folder.shard, call, ANSWER_TIMEOUT);
    let replies = join_all(peers.iter().copied().map(ask)).await;
    for (peer, reply) in peers.into_iter().zip(replies) {
        match reply {
            Ok(true) => answers.differing.push(peer),
            Ok(false) => answers.agreeing.push(peer),
            Err(_) => {}
        }
    }
    // A delayed write from a cancelled probe may have overwritten this probe's value. If this node cannot read the
    // value either, the peers' answers do not prove that they have another store.
    if !answers.differing.is_empty() && !sees(folder, writer, &value).await? {
        answers.differing.clear();
    }
    Ok(answers)
}

/// The name of the object that holds `writer`'s probe value. It begins with a dot, so that no release mistakes it for
/// backup data. It is kept out of the bucket's root, where its old versions would flood the listing of timelines.
fn probe_name(folder: &ShardFolder, writer: NodeId) -> String {
    format!("{TIMELINE_PREFIX}{}/.probe-{writer}", folder.timeline)
}

pub(super) async fn sees(
    folder: &ShardFolder,
    writer: NodeId,
    value: &str,
) -> Result<bool, BackupError> {
    let stored = folder.store.get(&probe_name(folder, writer)).await?;
    Ok(stored.as_deref() == Some(value.as_bytes()))
}

/// Whether the folder, as this node sees it, is absent or ends before `position`.
pub(super) async fn lacks(folder: &ShardFolder, position: u64) -> Result<bool, BackupError> {
    let Some(head) = folder.head().await? else {
        return Ok(true);
    };
    if head.position >= position {
        return Ok(false);
    }
    // The `head` object may be stale, so look for newer segments. It is written after the segments, and a
    // deposed leader may overwrite it with an older position.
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
