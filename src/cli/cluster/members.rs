//! `phalanx cluster join` and `leave`: requests a membership change and shows its progress.
//!
//! The cluster carries out the change whether or not this command keeps running.
//!
//! Invariant: the exit code is 0 only when the change is complete or the command was told not to
//! wait.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use phalanx_base::util::duration;
use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_net::NodeId;
use phalanx_net::status::{
    ClusterView, MemberChange, MemberRole, MemberState, MemberView, MembershipStatus,
};
use serde_json::json;

use super::super::{output, refusal, settings};
use super::{REQUEST_TIMEOUT, role};
use crate::cli::client::{RequestError, delete, get, post};
use crate::cli::progress::{ProgressLine, WithoutTerminal};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Waiting ends after this many consecutive failed polls. Some failures are expected, such as during a leader change.
const MAX_FAILURES: u32 = 40;
/// The timeout of a join or leave request. It includes time for the contacted node to find a leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
pub(crate) struct Join {
    #[command(flatten)]
    connection: Connection,
    /// The new node's `node.id`, which this cluster must never have used
    #[arg(long)]
    id: NodeId,
    /// The new node's cluster address: its `cluster.advertise` or `cluster.listen`
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// Stop waiting once the node has been disconnected, in either direction, for this long
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration::parse_argument)]
    patience: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct Leave {
    #[command(flatten)]
    connection: Connection,
    /// The `node.id` of the member, which may be dead
    #[arg(long)]
    id: NodeId,
}

#[derive(Debug, Args)]
struct Connection {
    #[arg(from_global)]
    url: String,
    /// Do not wait for replicas to move
    #[arg(long)]
    no_wait: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Why requesting a membership change, or waiting for it, failed.
#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("failed to parse the response from {url}: {source}")]
    Malformed {
        url: String,
        #[source]
        source: serde_json::Error,
    },
    #[error("node {id} is no longer a member; another operator may have removed it")]
    Gone { id: NodeId },
    #[error(
        "node {id} is not fully connected and is not receiving any more replicas: {reason}. The cluster keeps \
         trying. If the address is wrong, repeat the join with the right one; if the node will not come up, \
         remove it with `phalanx cluster leave --id {id}`"
    )]
    Absent { id: NodeId, reason: String },
}

impl Join {
    pub(super) fn run(self) -> ExitCode {
        let body = json!({ "id": self.id, "address": self.address }).to_string();
        let response = post(&self.connection.url, "/v1/nodes", &body, CHANGE_TIMEOUT);
        let reached = Cell::new((Instant::now(), 0));
        let joined = || self.join_progress(&reached);
        let code = (self.connection).end(self.id, response, joined, "has joined the cluster");
        if code == ExitCode::SUCCESS {
            for advice in self.advice().unwrap_or_default() {
                settings::warn(&output::printable(&advice));
            }
        }
        code
    }

    /// Fetches the cluster's advice after the join. A failure here does not affect the join.
    fn advice(&self) -> Result<Vec<String>, WaitError> {
        let answer = get(&self.connection.url, "/v1/cluster", REQUEST_TIMEOUT)?;
        Ok(self.connection.read::<ClusterStatus>(&answer)?.advice)
    }

    /// Returns the join's progress, or `None` once it is complete. Fails if the contacted member does not list
    /// the new node yet.
    ///
    /// `reached` records the last time that the new node was connected in both directions or gained a replica,
    /// and how many replicas it had at that time.
    fn join_progress(&self, reached: &Cell<(Instant, u32)>) -> Result<Option<String>, WaitError> {
        let id = self.id;
        let (cluster, member) = self
            .connection
            .fetch_member(id)?
            .ok_or(WaitError::Gone { id })?;
        let words = change_progress(&cluster, &member);
        let (since, had) = reached.get();
        let has = member.leads + member.follows;
        let is_connected = matches!(member.state, MemberState::This | MemberState::Connected);
        if is_connected && member.reason.is_none() || has > had {
            reached.set((Instant::now(), has));
        } else if words.is_some() && since.elapsed() >= self.patience {
            let reason = member.reason.unwrap_or_default();
            return Err(WaitError::Absent { id, reason });
        }
        Ok(words)
    }
}

impl Leave {
    pub(super) fn run(self) -> ExitCode {
        let path = format!("/v1/nodes/{}", self.id);
        let ask = || delete(&self.connection.url, &path, CHANGE_TIMEOUT);
        let left = || {
            // Poll by repeating the leave request: it is idempotent, and its answer is authoritative whichever
            // node is asked.
            let change: MemberChange = self.connection.read(&ask()?)?;
            let seen = self.connection.fetch_member(self.id)?;
            let words = seen.and_then(|(cluster, member)| change_progress(&cluster, &member));
            let left = change.standing == MembershipStatus::Removed;
            Ok((!left).then(|| words.unwrap_or_else(|| format!("node {}: leaving", self.id))))
        };
        self.connection
            .end(self.id, ask(), left, "has left the cluster")
    }
}

impl Connection {
    /// Takes the `response` to a join or leave request, waits for the change unless `--no-wait` is set, and prints the
    /// outcome. `poll` returns a progress message, or `None` when the change is complete.
    fn end(
        &self,
        id: NodeId,
        response: Result<Vec<u8>, RequestError>,
        poll: impl Fn() -> Result<Option<String>, WaitError>,
        done: &str,
    ) -> ExitCode {
        let waited = response.map_err(WaitError::from).and_then(|answer| {
            let mut change: MemberChange = self.read(&answer)?;
            let goal = match change.standing {
                MembershipStatus::Joining | MembershipStatus::Member => MembershipStatus::Member,
                MembershipStatus::Leaving | MembershipStatus::Removed => MembershipStatus::Removed,
            };
            if change.standing != goal && !self.no_wait {
                wait(poll)?;
                change.standing = goal;
            }
            Ok((change.standing == goal, change))
        });
        match waited {
            Ok((_, change)) if self.json => {
                output::result(format!("{:#}\n", json!(change)).as_bytes())
            }
            Ok((true, _)) => output::result(format!("node {id} {done}\n").as_bytes()),
            Ok((false, _)) => output::result(
                format!(
                    "accepted; `phalanx cluster status --url {}` shows the progress of node {id}\n",
                    self.url
                )
                .as_bytes(),
            ),
            Err(WaitError::Request(error)) => {
                refusal::show(&error, refusal::Subject::Node(&self.url), self.json)
            }
            Err(error) => output::failed(&error),
        }
    }

    fn read<T: serde::de::DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, WaitError> {
        let url = self.url.clone();
        serde_json::from_slice(bytes).map_err(|source| WaitError::Malformed { url, source })
    }

    /// Fetches the contacted node's view of the cluster and of member `id`. `None` if it lists no such member.
    fn fetch_member(&self, id: NodeId) -> Result<Option<(ClusterView, MemberView)>, WaitError> {
        let cluster: ClusterView = self.read(&get(&self.url, "/v1/cluster", REQUEST_TIMEOUT)?)?;
        let member = cluster.members.iter().find(|member| member.id == id);
        let member = member.cloned();
        Ok(member.map(|member| (cluster, member)))
    }
}

/// Polls until a change is complete.
fn wait(poll: impl Fn() -> Result<Option<String>, WaitError>) -> Result<(), WaitError> {
    let mut progress = ProgressLine::new(WithoutTerminal::EachChange);
    let mut failures = 0;
    let ended = loop {
        match poll() {
            Ok(Some(words)) => {
                failures = 0;
                progress.show(&words);
            }
            Ok(None) => break Ok(()),
            Err(error) => {
                failures += 1;
                if failures >= MAX_FAILURES || matches!(error, WaitError::Absent { .. }) {
                    break Err(error);
                }
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    progress.finish();
    ended
}

/// A progress message for a joining or leaving `member`. `None` if it is neither, so the change is complete.
fn change_progress(cluster: &ClusterView, member: &MemberView) -> Option<String> {
    if !matches!(member.role, MemberRole::Joining | MemberRole::Leaving) {
        return None;
    }
    let away = match member.state {
        MemberState::This | MemberState::Connected => "",
        MemberState::Refused => " (refused; see phalanx cluster status)",
        MemberState::Unreachable => " (not reached)",
    };
    let why = match &member.reason {
        Some(reason) if cluster.pending_moves == 0 => format!(": {reason}"),
        _ => String::new(),
    };
    Some(format!(
        "node {}: {}{away}, holds {} shard replicas; {} still to be moved in the cluster{why}",
        member.id,
        role(member.role),
        member.leads + member.follows,
        cluster.pending_moves
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_complete_when_the_member_is_serving() {
        let change = |role: &str| {
            let text = format!(
                r#"{{"name":"phalanx","node":1,"shards":8,"pending_moves":5,"members":[
                {{"id":4,"address":"d:1","incarnation":null,"state":"unreachable","reason":"x",
                 "role":"{role}","leads":1,"follows":2}}]}}"#
            );
            let cluster: ClusterView = serde_json::from_str(&text).unwrap();
            change_progress(&cluster, &cluster.members[0])
        };
        assert_eq!(
            change("joining").as_deref(),
            Some(
                "node 4: joining (not reached), holds 3 shard replicas; 5 still to be moved in the cluster"
            )
        );
        assert!(change("leaving").is_some());
        assert_eq!(change("serving"), None);
    }
}
