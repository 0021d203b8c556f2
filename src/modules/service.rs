//! What a deployment asks of the shards' leaders and of the members, as JSON.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::modules::marker_stream;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Answer, Failure, FailureKind, Precondition};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_cluster::routing::LeaderService;
use serde::{Deserialize, Serialize};

use super::Modules;
use super::log::{self, internal};
use super::sample::Trial;

pub(super) const SERVICE: &str = "modules";

/// How long a node may take to install a revision, with a restart of its views.
pub(super) const INSTALL_TIMEOUT: Duration = Duration::from_secs(7);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Try a candidate on the shard's streams.
    Try(Trial),
    /// Install this revision. A leader then marks its shard.
    Adopt(u64),
}

impl Request {
    pub(super) fn encode(&self) -> Result<Bytes, Failure> {
        Ok(serde_json::to_vec(self).map_err(internal)?.into())
    }
}

impl Modules {
    /// The marker is written in the term that has installed the revision. Any later one reads it first.
    async fn mark(&self, term: &Leadership, revision: u64) -> Result<(), Failure> {
        let installed = self.reach(revision, INSTALL_TIMEOUT).await?;
        let stream = marker_stream(term.shard(), self.router.shards()).map_err(internal)?;
        let command = log::store(
            installed.index.revision,
            &installed.sha256,
            Precondition::Any,
        );
        match self.model.submit(Some(term.term()), stream, command).await {
            Answer::Accepted(_) => Ok(()),
            // It is safe to repeat, which this kind makes the caller do.
            Answer::Failed(failure)
                if [FailureKind::OutcomeUnknown, FailureKind::Overloaded]
                    .contains(&failure.kind) =>
            {
                Err(Failure::new(FailureKind::NoLeader, failure.detail))
            }
            Answer::Failed(failure) => Err(failure),
            _ => Err(internal("the marker was refused")),
        }
    }
}

impl LeaderService for Modules {
    fn call(
        self: Arc<Self>,
        term: Leadership,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(async move {
            match serde_json::from_slice(&request).map_err(internal)? {
                Request::Adopt(revision) => self.mark(&term, revision).await.map(|()| Bytes::new()),
                Request::Try(trial) => {
                    let found = self.try_on_shard(&term, trial).await?;
                    Ok(serde_json::to_vec(&found).map_err(internal)?.into())
                }
            }
        })
    }

    fn call_member(
        self: Arc<Self>,
        _: ShardId,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Failure>> {
        Box::pin(async move {
            match serde_json::from_slice(&request).map_err(internal)? {
                Request::Adopt(revision) => self
                    .reach(revision, INSTALL_TIMEOUT)
                    .await
                    .map(|_| Bytes::new()),
                Request::Try(_) => Err(internal("only a leader tries a module")),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::compatibility::ReasonCode;
    use crate::sample::Findings;

    #[track_caller]
    fn pinned<T: Serialize + DeserializeOwned>(json: &str) {
        let message: T = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&message).unwrap(), json);
    }

    #[test]
    fn calls_and_replies_keep_their_bytes() {
        pinned::<Request>(r#"{"adopt":1}"#);
        pinned::<Request>(
            r#"{"try":{"module":"m","base":1,"index":"h","texts":{"h":"t"},"streams":2,"time":{"secs":3,"nanos":4}}}"#,
        );
        pinned::<Findings>(
            r#"{"sampled":1,"reasons":[{"code":"in-use","detail":"d"}],"warnings":["w"]}"#,
        );
        pinned::<Vec<ReasonCode>>(
            r#"["name-taken","event-unreadable","schema-changed","replay-diverged","pending-command"]"#,
        );
    }
}
