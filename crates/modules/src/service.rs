//! The JSON requests that a deployment sends to shard leaders and members.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::modules::marker_stream;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::{Answer, Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_cluster::routing::calls::{Json, Reply, Replying, ServiceCall, internal};
use phalanx_cluster::routing::{LeaderService, command_request};
use serde::{Deserialize, Serialize};

use super::Modules;
use super::background::Progress;
use super::log;
use super::sample::{Findings, Trial};
use super::search::{Searched, Step};

/// How long a node may take to install a revision, including the restart of its views.
pub(super) const INSTALL_TIMEOUT: Duration = Duration::from_secs(7);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Test modules against the shard's stored streams before they are activated.
    Try(Argument<Trial, Reply<Findings, Json>>),
    /// Install this revision. A leader also stores it as its shard's minimum revision. The reply is empty, not JSON.
    Adopt(Argument<u64, Reply<()>>),
    /// Search part of the shard's log.
    Search(Argument<Step, Reply<Searched, Json>>),
    /// Asks for the shard's progress in the background check of the given revision.
    Progress(Argument<u64, Reply<Progress, Json>>),
    /// The background check's progress across all shards. Answered by the leader of the shard that records the active
    /// revision.
    Sum(Argument<u64, Reply<Progress, Json>>),
    /// Asks which of these endpoints the member needs but has not configured.
    Lacks(Argument<BTreeSet<String>, Reply<BTreeSet<String>, Json>>),
}

/// Pairs a call's argument with a marker for its reply type. Only the argument is serialized. An enum variant with two
/// fields would instead be serialized as an array.
#[derive(Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Argument<T, R>(pub(super) T, #[serde(skip)] pub(super) R);

impl ServiceCall for Request {
    const SERVICE: &str = "modules";
    type Codec = Json;
}

impl Modules {
    /// Waits until this node has installed `revision`, and then stores it as the shard's minimum revision. Both happen
    /// within `term`. Later leaders read that minimum before serving.
    async fn mark(&self, term: &Leadership, revision: u64) -> Result<(), Failure> {
        let installed = self.wait_for_revision(revision, INSTALL_TIMEOUT).await?;
        term.passivate_texts();
        let stream = marker_stream(term.shard(), self.router.shards()).map_err(internal)?;
        let command = log::store(installed.index.revision, &installed.sha256);
        let command = command_request(&command)?;
        match self.model.submit(Some(term.term()), stream, command).await {
            Answer::Accepted(_) => Ok(()),
            // Retrying is safe, and `NoLeader` makes the caller retry.
            Answer::Failed(failure)
                if [FailureKind::OutcomeUnknown, FailureKind::Overloaded]
                    .contains(&failure.kind) =>
            {
                Err(Failure::new(FailureKind::NoLeader, failure.detail))
            }
            Answer::Failed(failure) => Err(failure),
            _ => Err(internal(
                "the shard refused to store its new minimum module revision",
            )),
        }
    }
}

impl LeaderService for Modules {
    fn call(&self, term: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            match Request::decode(&request)? {
                Request::Adopt(Argument(revision, reply)) => {
                    self.mark(&term, revision).await?;
                    reply.with(())
                }
                Request::Search(Argument(step, reply)) => {
                    reply.with(self.search_shard(&term, step).await?)
                }
                Request::Progress(Argument(revision, reply)) => {
                    reply.with(self.checks.progress(Some(term.shard()), revision))
                }
                Request::Sum(Argument(revision, reply)) => {
                    reply.with(self.checks.progress(None, revision))
                }
                Request::Lacks(Argument(names, reply)) => reply.with(self.missing_endpoints(names)),
                Request::Try(Argument(trial, reply)) => {
                    reply.with(self.try_on_shard(&term, trial).await?)
                }
            }
        })
    }

    fn call_member(&self, _: ShardId, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            match Request::decode(&request)? {
                Request::Adopt(Argument(revision, reply)) => {
                    self.wait_for_revision(revision, INSTALL_TIMEOUT).await?;
                    reply.with(())
                }
                Request::Lacks(Argument(names, reply)) => reply.with(self.missing_endpoints(names)),
                _ => Err(internal("only a shard's leader can check a module")),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use phalanx_answers::modules::ReasonCode;
    use serde::de::DeserializeOwned;

    use super::*;

    #[track_caller]
    fn pinned<T: Serialize + DeserializeOwned>(json: &str) {
        let message: T = serde_json::from_str(json).unwrap();
        assert_eq!(serde_json::to_string(&message).unwrap(), json);
    }

    #[test]
    fn calls_and_replies_keep_their_bytes() {
        pinned::<Request>(r#"{"adopt":1}"#);
        let Ok(Request::Adopt(Argument(1, reply))) = Request::decode(br#"{"adopt":1}"#) else {
            panic!("another call");
        };
        assert_eq!(reply.with(()).unwrap(), "");
        pinned::<Request>(
            r#"{"try":{"module":"m","base":1,"index":"h","texts":{"h":"t"},"streams":2,"time":{"secs":3,"nanos":4},"wants_survey":true}}"#,
        );
        let untried = r#"{"sampled":1,"reasons":[{"code":"in-use","detail":"d"}],"warnings":["w"]"#;
        let found: Findings = serde_json::from_str(&format!("{untried}}}")).unwrap();
        let sent = serde_json::to_string(&found).unwrap();
        assert!(sent.starts_with(&format!(r#"{untried},"survey":{{"#)));
        assert!(sent.contains(r#""exposures":{}"#));
        pinned::<Vec<ReasonCode>>(
            r#"["name-taken","event-unreadable","schema-changed","replay-diverged","pending-command"]"#,
        );
    }
}
