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
use phalanx_answers::cluster::NodeBody;
use phalanx_base::util::duration;
use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_net::NodeId;
use phalanx_net::status::{
    ClusterView, MemberChange, MemberRole, MemberState, MemberView, MembershipStatus,
};
use serde_json::json;

use super::REQUEST_TIMEOUT;
use crate::cli::ask::{Answer, Failure, Node, Report};
use crate::cli::progress::{ProgressLine, WithoutTerminal};
use crate::cli::table::variant_name;
use crate::cli::{output, settings};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Waiting ends after this many consecutive failed polls. Some failures are expected, such as during a leader change.
const MAX_FAILURES: u32 = 40;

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

/// The result of one poll.
enum Progress {
    /// The change is under way, as this message describes.
    Running(String),
    Done,
    /// Waiting is pointless, for this reason.
    Stuck(String),
}

impl Join {
    pub(super) fn run(self) -> ExitCode {
        let body = NodeBody {
            id: self.id,
            address: self.address.clone(),
        };
        let response = self.connection.node().post("/v1/nodes", json!(body));
        let reached = Cell::new((Instant::now(), 0));
        let joined = || self.join_progress(&reached);
        let code = (self.connection).end(self.id, response, joined, "has joined the cluster");
        // A failure to fetch the advice does not affect the join.
        if code == ExitCode::SUCCESS
            && let Ok(cluster) = self.connection.cluster()
        {
            for advice in &cluster.advice {
                settings::warn(&output::printable(advice));
            }
        }
        code
    }

    /// Fails if the contacted member does not list the new node yet.
    ///
    /// `reached` records the last time that the new node was connected in both directions or gained a replica,
    /// and how many replicas it had at that time.
    fn join_progress(&self, reached: &Cell<(Instant, u32)>) -> Result<Progress, Failure> {
        let (id, cluster) = (self.id, self.connection.cluster()?.view);
        let Some(member) = cluster.members.iter().find(|it| it.id == id) else {
            let why =
                format!("node {id} is no longer a member; another operator may have removed it");
            return Err(Failure::Incomplete { why, body: None });
        };
        let words = change_progress(&cluster, member);
        let (since, had) = reached.get();
        let has = member.leads + member.follows;
        let is_connected = matches!(member.state, MemberState::This | MemberState::Connected);
        if is_connected && member.reason.is_none() || has > had {
            reached.set((Instant::now(), has));
        } else if words.is_some() && since.elapsed() >= self.patience {
            let reason = member.reason.as_deref().unwrap_or_default();
            return Ok(Progress::Stuck(format!(
                "node {id} is not fully connected and is not receiving any more replicas: {reason}. The cluster keeps \
                 trying. If the address is wrong, repeat the join with the right one; if the node will not come up, \
                 remove it with `phalanx cluster leave --id {id}`"
            )));
        }
        Ok(words.map_or(Progress::Done, Progress::Running))
    }
}

impl Leave {
    pub(super) fn run(self) -> ExitCode {
        let (id, node) = (self.id, self.connection.node());
        let ask = || node.delete::<MemberChange>(&format!("/v1/nodes/{id}"));
        let left = || {
            // Poll by repeating the leave request: it is idempotent, and its answer is authoritative whichever
            // node is asked.
            let (change, cluster) = (ask()?, self.connection.cluster()?.view);
            let member = cluster.members.iter().find(|it| it.id == id);
            let words = member.and_then(|member| change_progress(&cluster, member));
            Ok(match change.standing {
                MembershipStatus::Removed => Progress::Done,
                _ => Progress::Running(words.unwrap_or_else(|| format!("node {id}: leaving"))),
            })
        };
        self.connection.end(id, ask(), left, "has left the cluster")
    }
}

impl Connection {
    fn node(&self) -> Node<'_> {
        Node::new(&self.url, self.json)
    }

    fn cluster(&self) -> Result<ClusterStatus, Failure> {
        let node = Node {
            timeout: REQUEST_TIMEOUT,
            ..self.node()
        };
        Ok(node.get("/v1/cluster")?.value)
    }

    /// Takes the `response` to a join or leave request, waits for the change unless `--no-wait` is set, and prints the
    /// outcome.
    fn end(
        &self,
        id: NodeId,
        response: Result<Answer<MemberChange>, Failure>,
        poll: impl Fn() -> Result<Progress, Failure>,
        done: &str,
    ) -> ExitCode {
        self.node().finish(response.and_then(|answer| {
            let mut change = answer.value;
            let goal = match change.standing {
                MembershipStatus::Joining | MembershipStatus::Member => MembershipStatus::Member,
                MembershipStatus::Leaving | MembershipStatus::Removed => MembershipStatus::Removed,
            };
            if change.standing != goal && !self.no_wait {
                wait(poll)?;
                change.standing = goal;
            }
            let url = &self.url;
            let text = match change.standing == goal {
                true => format!("node {id} {done}\n"),
                false => format!("accepted; `phalanx cluster status --url {url}` shows the progress of node {id}\n"),
            };
            Ok(Report::new(text, format!("{:#}", json!(change))))
        }))
    }
}

/// Polls until a change is complete.
fn wait(poll: impl Fn() -> Result<Progress, Failure>) -> Result<(), Failure> {
    let mut progress = ProgressLine::new(WithoutTerminal::EachChange);
    let mut failures = 0;
    let ended = loop {
        match poll() {
            Ok(Progress::Running(words)) => {
                failures = 0;
                progress.show(&words);
            }
            Ok(Progress::Done) => break Ok(()),
            Ok(Progress::Stuck(why)) => break Err(Failure::Incomplete { why, body: None }),
            Err(failure) if failures + 1 >= MAX_FAILURES => break Err(failure),
            Err(_) => failures += 1,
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
        variant_name(member.role),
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
