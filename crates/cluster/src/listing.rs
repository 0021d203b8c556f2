//! Finds aggregates by type and id prefix. Each shard's leader reads its index, and the requesting node merges the
//! results. No actor is loaded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_journal::Journal;
use serde::{Deserialize, Serialize};

use super::routing::calls::{Bincode, Limit, Reply, Replying, ServiceCall};
use super::routing::{LeaderService, Router};

/// Shards that one request queries concurrently.
const CONCURRENT_SHARDS: usize = 16;

/// Which aggregates to list. It travels between nodes in bincode.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Search {
    pub aggregate_type: String,
    pub prefix: String,
    pub after: Option<StreamName>,
    pub limit: usize,
}

/// An aggregate and its last sequence number.
pub type Found = (StreamName, u64);

#[derive(Debug, Serialize, Deserialize)]
struct Call(Search, Reply<Vec<Found>>);

impl ServiceCall for Call {
    const SERVICE: &str = "listing";
    type Codec = Bincode;
}

#[derive(Debug)]
struct Index(Journal);

/// Answers searches in the shards that this node leads, until the future is dropped.
pub fn serve(router: &Router, journal: Journal) -> impl Future<Output = ()> + use<> {
    let index = Arc::new(Index(journal));
    router.serve_leader_calls(Call::SERVICE, Arc::<Index>::downgrade(&index));
    async move {
        let _index = index;
        std::future::pending::<()>().await;
    }
}

/// The first `search.limit` matches across all shards, ordered by id. Reflects every command acknowledged before
/// the call. Fails if any shard does not answer.
pub async fn search(
    router: &Router,
    search: &Search,
    within: Duration,
) -> Result<Vec<Found>, Failure> {
    let calls = router.ask_all(|reply| Call(search.clone(), reply), Limit::Each(within));
    let mut answers = stream::iter(calls).buffer_unordered(CONCURRENT_SHARDS);
    let mut found: Vec<Found> = Vec::new();
    while let Some(answer) = answers.next().await {
        found.extend(answer?);
        found.sort_by(|a, b| a.0.id().cmp(b.0.id()));
        found.truncate(search.limit);
    }
    Ok(found)
}

/// The last sequence number of an aggregate; `None` if it does not exist.
pub async fn last_sequence(
    router: &Router,
    stream: &StreamName,
    within: Duration,
) -> Result<Option<u64>, Failure> {
    // A prefix search for one result is enough, because an id sorts before all longer ids that begin with it.
    let search = Search {
        aggregate_type: stream.aggregate_type().to_owned(),
        prefix: stream.id().to_owned(),
        after: None,
        limit: 1,
    };
    let shard = stream.shard_in(router.layout());
    let found = router.ask(shard, |reply| Call(search, reply), within);
    let found = found.await?.pop().filter(|(name, _)| name == stream);
    Ok(found.map(|(_, last)| last))
}

impl LeaderService for Index {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            let Call(search, reply) = Call::decode(&request)?;
            leadership.barrier().await?;
            let shard = leadership.shard();
            let found = self.0.read_blocking(move |journal| {
                let (kind, after) = (&search.aggregate_type, search.after.as_ref());
                journal.list_streams(shard, kind, &search.prefix, after, search.limit)
            });
            let found = found
                .await
                .map_err(|error| Failure::new(FailureKind::NotReady, error.to_string()))?;
            reply.with(found)
        })
    }
}

#[cfg(test)]
mod tests {
    use phalanx_actors::format::codec;

    use super::*;

    #[test]
    fn the_call_and_its_reply_keep_their_bytes() {
        let stream = StreamName::new("a", "b").unwrap();
        let search = Search {
            aggregate_type: "a".to_owned(),
            prefix: "p".to_owned(),
            after: Some(stream.clone()),
            limit: 5,
        };
        let call = Call(search, Reply::default());
        assert_eq!(
            codec::to_bytes(&call).unwrap(),
            b"\x01a\x01p\x01\x03a\0b\x05"
        );
        assert_eq!(call.1.with(vec![(stream, 7)]).unwrap(), "\x01\x03a\0b\x07");
    }
}
