//! `phalanx cluster ...`: shows cluster status, transfers leadership or changes membership through
//! a running node.
//!
//! The status only renders the responses of `GET /v1/cluster` and `GET /v1/shards`; `--json` prints
//! both verbatim.

pub(super) mod demo;
pub(super) mod doctor;
mod leaders;
mod members;
mod plan;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use phalanx_actors::layout::Layout;
use phalanx_base::settings::NodeSettings;
use phalanx_base::settings::values::roles::Role;
use phalanx_cluster::membership::advice::ClusterStatus;
use phalanx_net::NodeId;
use phalanx_net::status::{ClusterView, MemberView, ShardList, ShardView};
use serde_json::{Value, json};

use super::ask::{Answer, Failure, Node, Report};
use super::table::{table, variant_name};
use super::{output, standby};
use crate::cli::client::NodeUrl;

/// How long a node may take to answer. This includes the time that it needs to query its peers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done, 1 failed, refused or incomplete (a drained node still leads a \
                  shard), 2 wrong arguments."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    _url: NodeUrl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the members, the shards and their leaders
    Status(StatusArguments),
    /// Print which aggregate types must share a shard (cluster.boundaries) for transactions to work with
    /// another number of shards
    Plan(plan::Arguments),
    /// Add a node that was started with `cluster.bootstrap = false`
    Join(members::Join),
    /// Remove a member, dead or alive; its replicas are rebuilt elsewhere first
    Leave(members::Leave),
    /// Move all shard leadership off a member; it keeps serving requests
    Drain(leaders::Drain),
    /// Let a drained member lead shards again
    Undrain(leaders::Undrain),
    /// Cancel a switch to a standby: let the sealed cluster serve again, unless the standby has taken over
    Unseal(standby::Unseal),
    /// Transfer a shard's leadership to another member
    Transfer(leaders::Transfer),
}

#[derive(Debug, Args)]
struct StatusArguments {
    #[arg(from_global)]
    url: String,
    /// Print the status as JSON
    #[arg(long)]
    json: bool,
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        match self.command {
            Command::Status(arguments) => arguments.run(),
            Command::Plan(arguments) => arguments.run(),
            Command::Join(arguments) => arguments.run(),
            Command::Leave(arguments) => arguments.run(),
            Command::Drain(arguments) => arguments.run(),
            Command::Undrain(arguments) => arguments.run(),
            Command::Unseal(arguments) => arguments.run(),
            Command::Transfer(arguments) => arguments.run(),
        }
    }
}

impl StatusArguments {
    fn run(self) -> ExitCode {
        let node = Node {
            timeout: REQUEST_TIMEOUT,
            ..Node::new(&self.url, self.json)
        };
        node.finish(status(node))
    }
}

fn status(node: Node<'_>) -> Result<Report, Failure> {
    let cluster: Answer<ClusterStatus> = node.get("/v1/cluster")?;
    let shards: Answer<ShardList> = node.get("/v1/shards")?;
    let text = show(cluster.value, &shards.shards);
    let (cluster, shards) = (
        node.parse::<Value>(cluster.body)?,
        node.parse::<Value>(shards.body)?,
    );
    let both = json!({"cluster": cluster.value, "shards": shards["shards"]});
    Ok(Report::new(text, format!("{both:#}")))
}

fn show(cluster: ClusterStatus, shards: &[ShardView]) -> String {
    let ClusterStatus {
        view,
        advice,
        boundaries,
        ..
    } = cluster;
    let zones = zones(&view);
    let mut text = format!(
        "{}{zones}\n{}",
        members(&view),
        shard_table(shards, view.node)
    );
    let layout = Layout::with_boundaries(view.shards, boundaries);
    for (name, types) in layout.boundaries() {
        let shard = types.first().and_then(|it| layout.shard_of_type(it));
        let types: Vec<&str> = types.iter().map(String::as_str).collect();
        let line = format!(
            "boundary {name} is in shard {}, with the aggregate types {}",
            shard.unwrap_or(0),
            types.join(", ")
        );
        writeln!(text, "{}", output::printable(&line)).ok();
    }
    for advice in &advice {
        writeln!(text, "\nadvice: {}", output::printable(advice)).ok();
    }
    text
}

/// A line for each member that has set its zone.
fn zones(cluster: &ClusterView) -> String {
    let unset = NodeSettings::default().zone;
    let line = |member: &MemberView| {
        let zone = member.zone.as_deref().filter(|zone| *zone != unset)?;
        Some(format!(
            "node {} is in zone {}\n",
            member.id,
            output::printable(zone)
        ))
    };
    cluster.members.iter().filter_map(line).collect()
}

fn members(cluster: &ClusterView) -> String {
    let mut text = format!(
        "cluster {}, {} shards, as node {} sees it\n\n",
        cluster.name, cluster.shards, cluster.node
    );
    let header = [
        "NODE",
        "ADDRESS",
        "STATE",
        "ROLE",
        "LEADS",
        "FOLLOWS",
        "INCARNATION",
    ];
    let row = |member: &MemberView| {
        let incarnation = member.incarnation.as_deref().unwrap_or("-");
        vec![
            member.id.to_string(),
            member.address.clone(),
            variant_name(member.state),
            variant_name(member.role),
            member.leads.to_string(),
            member.follows.to_string(),
            incarnation.to_owned(),
        ]
    };
    table(
        &mut text,
        &header,
        cluster.members.iter().map(row).collect(),
    );
    for member in &cluster.members {
        let roles: Vec<&str> = member.roles.iter().map(|role| role.name()).collect();
        if !roles.is_empty() && roles.len() < Role::ALL.len() {
            writeln!(
                text,
                "node {} has only these roles: {}",
                member.id,
                roles.join(", ")
            )
            .ok();
        }
        if let Some(reason) = &member.reason {
            // Writing to a string cannot fail.
            writeln!(text, "node {}: {reason}", member.id).ok();
        }
    }
    for member in cluster.members.iter().filter(|m| m.disk_full) {
        let id = member.id;
        writeln!(
            text,
            "node {id}: its disk is full, so it will lead a shard only if the other candidates are also out of space"
        )
        .ok();
    }
    if cluster.pending_moves > 0 {
        let count = cluster.pending_moves;
        writeln!(text, "{count} shard replicas are still to be moved").ok();
    }
    text
}

/// The reporting node's role in a shard.
fn local_role(shard: &ShardView, node: NodeId) -> &'static str {
    let has_replica = || shard.voters.contains(&node) || shard.learners.contains(&node);
    match (&shard.refusal, shard.serving) {
        (Some(_), _) => "refused",
        (None, true) => "serves",
        // This node is the leader but does not serve: it was only just elected, or cannot reach a majority.
        (None, false) if shard.leader == Some(node) => "waits",
        (None, false) if has_replica() => "follows",
        (None, false) => "-",
    }
}

fn shard_table(shards: &[ShardView], node: NodeId) -> String {
    let mut text = String::new();
    let header = [
        "SHARD", "LEADER", "TERM", "VOTERS", "LOG", "APPLIED", "LAG", "HERE",
    ];
    let or_dash = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
    let row = |shard: &ShardView| {
        // A plus marks a learner.
        let learners = shard.learners.iter().map(|learner| format!("+{learner}"));
        let voters = shard.voters.iter().map(u64::to_string);
        let voters: Vec<String> = voters.chain(learners).collect();
        let lag: Vec<String> = shard
            .followers
            .iter()
            .map(|follower| format!("{}:{}", follower.node, follower.lag))
            .collect();
        vec![
            shard.shard.to_string(),
            or_dash(shard.leader),
            shard.term.to_string(),
            voters.join(","),
            or_dash(shard.last_log_index),
            or_dash(shard.applied_index),
            if lag.is_empty() {
                "-".to_owned()
            } else {
                lag.join(" ")
            },
            local_role(shard, node).to_owned(),
        ]
    };
    table(&mut text, &header, shards.iter().map(row).collect());
    for shard in shards {
        if let Some(reason) = &shard.refusal {
            writeln!(text, "shard {}: {reason}", shard.shard).ok();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = r#"{"name":"phalanx","node":2,"shards":1,"members":[
        {"id":1,"address":"127.0.0.1:7081","incarnation":null,"state":"unreachable",
         "reason":"connection refused (for 3 s)","role":"unknown","leads":0,"follows":1},
        {"id":2,"address":"127.0.0.1:7082","incarnation":"6f9d","state":"this","reason":null,
         "role":"draining","leads":1,"follows":0,"disk_full":true}]}"#;
    const SHARDS: &str = r#"{"shards":[{"shard":0,"voters":[1,2],"leader":2,"term":7,
        "last_log_index":41,"applied_index":40,
        "followers":[{"node":1,"matched_index":30,"lag":11}],
        "serving":true,"refusal":null}]}"#;

    #[test]
    fn the_tables_line_up_and_name_what_is_wrong() {
        let ShardList { shards } = serde_json::from_str(SHARDS).unwrap();
        let text = show(serde_json::from_str(CLUSTER).unwrap(), &shards);
        assert_eq!(
            text,
            "cluster phalanx, 1 shards, as node 2 sees it\n\
             \n\
             NODE  ADDRESS         STATE        ROLE      LEADS  FOLLOWS  INCARNATION\n\
             1     127.0.0.1:7081  unreachable  unknown   0      1        -\n\
             2     127.0.0.1:7082  this         draining  1      0        6f9d\n\
             node 1: connection refused (for 3 s)\n\
             node 2: its disk is full, so it will lead a shard only if the other candidates are also out of space\n\
             \n\
             SHARD  LEADER  TERM  VOTERS  LOG  APPLIED  LAG   HERE\n\
             0      2       7     1,2     41   40       1:11  serves\n"
        );
    }

    #[test]
    fn a_node_is_said_to_serve_to_follow_to_wait_or_to_have_no_copy() {
        let shards: ShardList = serde_json::from_str(SHARDS).unwrap();
        let mut shard = shards.shards.into_iter().next().unwrap();
        assert_eq!(local_role(&shard, 2), "serves");
        shard.serving = false;
        let seen = [1, 2, 3].map(|node| local_role(&shard, node));
        assert_eq!(seen, ["follows", "waits", "-"]);
        shard.learners = vec![3];
        assert_eq!(local_role(&shard, 3), "follows");
        shard.refusal = Some("it is damaged".to_owned());
        assert_eq!(local_role(&shard, 2), "refused");
    }
}
