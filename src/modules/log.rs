//! Reads and writes the streams of `_modules`, wherever their shard is led.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use phalanx_actors::format::modules::{self, Content};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, Failure, Precondition};
use phalanx_actors::runtime::envelope::CommandEnvelope;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::internal;

use super::error::LoadError;
use super::index::{Texts, sha256};

/// The time for one request, an election included.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The stream's sequence number and content; 0 and an empty one if it has none.
async fn read(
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

/// The command that fills a stream, or raises its revision.
pub(super) fn store(revision: u64, text: &str, precondition: Precondition) -> CommandEnvelope {
    let body = serde_json::json!({ "revision": revision, "text": text });
    CommandEnvelope::new(CommandRequest {
        command: "Store".to_owned(),
        body: body.to_string().into(),
        idempotency_key: None,
        key_is_new: false,
        request_id: None,
        precondition,
        representation: false,
        dry_run: false,
        traceparent: None,
        origin: None,
    })
}

/// Stores those of the texts that are not stored yet.
pub(super) async fn write_texts(router: &Router, texts: &Texts) -> Result<(), Failure> {
    let write = async |(hash, text): (&String, &Arc<str>)| {
        let stream = modules::text_stream(hash).map_err(internal)?;
        let command = store(0, text, Precondition::Any);
        Box::pin(router.submit(&stream, &command, REQUEST_TIMEOUT)).await?;
        Ok::<_, Failure>(())
    };
    let mut writes = Vec::new();
    for text in texts {
        writes.push(write(text));
    }
    try_join_all(writes).await.map(drop)
}

/// Replaces the head that was read at `sequence`. Returns `false` if another deployment came first.
pub(super) async fn write_head(
    router: &Router,
    sequence: u64,
    revision: u64,
    index: &str,
) -> Result<bool, Failure> {
    let command = store(revision, index, Precondition::AtSequence(sequence));
    let answer =
        Box::pin(router.submit(&modules::head_stream(), &command, REQUEST_TIMEOUT)).await?;
    Ok(matches!(answer, Answer::Accepted(_)))
}
