//! Reads and writes the streams of the hidden aggregate type `_modules`, which store the deployed modules. Each request
//! goes to the leader of the stream's shard.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_actors::format::modules::{self, Content, ModuleLogCommand};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, Failure, Precondition};
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::internal;

use super::error::LoadError;
use super::index::{Texts, sha256};

/// The timeout of one request, allowing for an election.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The stream's sequence number and content; 0 and empty content for a missing stream.
pub(super) async fn read(
    router: &Router,
    stream: &StreamName,
    within: Duration,
) -> Result<(u64, Content), Failure> {
    let (answer, _) = Box::pin(router.read_fresh(stream, within)).await;
    let Answer::State(view) = answer? else {
        return Ok((0, Content::default()));
    };
    let content = serde_json::from_str(view.state.get()).map_err(internal)?;
    Ok((view.sequence_number, content))
}

pub(super) async fn read_head(
    router: &Router,
    within: Duration,
) -> Result<(u64, Content), Failure> {
    read(router, &modules::head_stream(), within).await
}

pub(super) async fn read_text(router: &Router, hash: &str) -> Result<Arc<str>, LoadError> {
    let stream = modules::text_stream(hash).map_err(internal)?;
    let (_, Content { text, .. }) = read(router, &stream, REQUEST_TIMEOUT).await?;
    match sha256(&text) == hash {
        true => Ok(text.into()),
        false => Err(LoadError::Missing(hash.to_owned())),
    }
}

/// Builds the command that stores `revision` and `text` in a `_modules` stream.
pub(super) fn store(revision: u64, text: &str) -> ModuleLogCommand {
    let text = text.to_owned();
    ModuleLogCommand::Store { revision, text }
}

/// Stores module sources, manifests and indexes under their hashes. Those already stored are skipped.
pub(super) async fn write_texts(router: &Router, texts: &Texts) -> Result<(), Failure> {
    let write = async |(hash, text): (&String, &Arc<str>)| {
        let stream = modules::text_stream(hash).map_err(internal)?;
        router
            .send(&stream, &store(0, text), Precondition::Any, REQUEST_TIMEOUT)
            .await?;
        Ok::<_, Failure>(())
    };
    let mut writes = Vec::new();
    for text in texts {
        writes.push(write(text));
    }
    try_join_all(writes).await.map(drop)
}

/// Makes `revision` the active one, provided that the head stream is still at `sequence`. Returns `false` if another
/// deployment came first.
pub(super) async fn write_head(
    router: &Router,
    sequence: u64,
    revision: u64,
    index: &str,
) -> Result<bool, Failure> {
    let (stream, command) = (modules::head_stream(), store(revision, index));
    let unchanged = Precondition::AtSequence(sequence);
    let answer = router.send(&stream, &command, unchanged, REQUEST_TIMEOUT);
    Ok(matches!(answer.await?, Answer::Accepted(_)))
}
