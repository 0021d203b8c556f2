//! Backup RPCs to a shard's leader, encoded as JSON.

use std::time::Duration;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_answers::backup::ShardStatus;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Json, Reply, ServiceCall};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub(super) const CONCURRENT_CALLS: usize = 32;
/// Timeout of background calls.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// Answered with a [`Report`] on the backup at `url`.
    Status {
        url: String,
        #[serde(flatten)]
        query: StatusRequest,
        #[serde(skip)]
        reply: Reply<Report, Json>,
    },
    /// Answered with the [`hash`] of the shard's first record, if it has one. Only a member of 0.6.0 asks, while
    /// its directory is below format 3.
    FirstRecord(#[serde(skip)] Reply<Option<u64>, Json>),
    /// Returns the first record's original checksum, or 0 if a purge has shortened it.
    FirstChecksum(#[serde(skip)] Reply<Option<u32>, Json>),
}

impl ServiceCall for Call {
    const SERVICE: &str = "backup";
    type Codec = Json;
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct StatusRequest {
    /// If the backup lacks this position, the leader uploads its new records immediately.
    pub(super) needed: u64,
    /// Whether the leader should check the backup before replying, once the backup has reached position `needed`.
    pub(super) check: bool,
    /// The last position in the caller's store, for a leader whose `backup.url` differs.
    pub(super) stored: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    #[serde(flatten)]
    pub(super) status: ShardStatus,
    /// The leader's `backup.url` differs or is unset.
    pub(super) is_elsewhere: bool,
}

/// Queries leaders about the backup at one URL.
#[derive(Debug)]
pub(super) struct Leaders {
    pub(super) router: Router,
    url: String,
}

impl Leaders {
    pub(super) fn new(router: Router, url: &str) -> Self {
        let url = url.to_owned();
        Self { router, url }
    }

    pub(super) async fn status(
        &self,
        shard: ShardId,
        query: StatusRequest,
        within: Duration,
    ) -> Result<Report, Failure> {
        let call = |reply| Call::Status {
            url: self.url.clone(),
            query,
            reply,
        };
        self.router.ask(shard, call, within).await
    }

    pub(super) async fn first_checksum(&self, shard: ShardId) -> Result<Option<u32>, Failure> {
        self.router
            .ask(shard, Call::FirstChecksum, CALL_TIMEOUT)
            .await
    }
}

pub(super) fn hash(record: &Record) -> u64 {
    xxh3_64(&record.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_reports_keep_their_bytes() {
        let json = concat!(
            r#"[["FirstRecord","FirstChecksum",{"Status":{"url":"u","needed":7,"check":true,"stored":5}}],"#,
            r#"{"shard":1,"leader":2,"committed":9,"stored":7,"lag":{"events":2,"seconds":0.5},"#,
            r#""error":"e","is_elsewhere":true}]"#,
        );
        let messages: (Vec<Call>, Report) = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&messages).unwrap(), json);
    }
}
