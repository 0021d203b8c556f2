//! `phalanx cluster drain`, `undrain` and `transfer`: asks a running cluster to transfer
//! leadership.
//!
//! Invariants: `--json` prints the response verbatim; the exit code is 0 only when the requested
//! state is reached. A drain is not complete while the node still leads a shard.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;
use phalanx_answers::cluster::TransferBody;
use phalanx_net::NodeId;
use phalanx_net::status::{Drained, Moved, Undrained};
use serde_json::json;

use crate::cli::ask::Connection;

#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// The `node.id` of the member
    node: NodeId,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
pub(crate) struct Undrain {
    /// The `node.id` of the member
    node: NodeId,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Args)]
pub(crate) struct Transfer {
    /// Shard number
    shard: u32,
    /// The `node.id` of the new leader
    #[arg(long, value_name = "ID")]
    to: NodeId,
    #[command(flatten)]
    connection: Connection,
}

impl Drain {
    pub(super) fn run(self) -> ExitCode {
        let node = self.connection.node();
        let answer = node.post::<Drained>(&format!("/v1/nodes/{}/drain", self.node), "");
        node.finish(answer.map(|drained| {
            let (text, is_done) = describe_drain(&drained, node.url);
            drained.report(text).exit_if(!is_done, 1)
        }))
    }
}

impl Undrain {
    pub(super) fn run(self) -> ExitCode {
        let (node, id) = (self.connection.node(), self.node);
        let answer = node.delete::<Undrained>(&format!("/v1/nodes/{id}/drain"));
        node.finish(answer.map(|back| {
            let text = if back.was_draining {
                format!("node {id} may lead again and will get its share of shards shortly\n")
            } else {
                format!("node {id} may lead; it was not draining\n")
            };
            back.report(text).exit_if(back.draining, 1)
        }))
    }
}

impl Transfer {
    pub(super) fn run(self) -> ExitCode {
        let (node, shard) = (self.connection.node(), self.shard);
        let path = format!("/v1/shards/{shard}/transfer");
        let answer = node.post::<Moved>(&path, json!(TransferBody { to: self.to }));
        node.finish(answer.map(|moved| {
            let Moved { from, to, term, .. } = *moved;
            moved.report(if from == to {
                format!("node {to} leads shard {shard} already, in term {term}\n")
            } else {
                format!("node {to} leads shard {shard} in term {term}; the previous leader was node {from}\n")
            })
        }))
    }
}

/// Returns the text that reports a drain, and whether the drain is complete: the node is still draining and leads no
/// shard.
fn describe_drain(drained: &Drained, url: &str) -> (String, bool) {
    let (node, moved, kept) = (drained.node, drained.moved.len(), &drained.kept);
    let mut text = if !drained.draining {
        format!("node {node} was undrained meanwhile; {moved} shards had been handed over\n")
    } else if kept.is_empty() {
        format!("node {node} is drained: {moved} shards were handed over\n")
    } else {
        format!("node {node} is draining, {moved} shards were handed over, and it still leads:\n")
    };
    for kept in kept {
        // Writing to a string cannot fail.
        writeln!(text, "  shard {}: {}", kept.shard, kept.reason).ok();
    }
    if drained.draining {
        if !kept.is_empty() {
            text.push_str(
                "it will hand these shards over automatically as soon as another member can lead them\n",
            );
        }
        writeln!(
            text,
            "it will lead only shards that no other member can lead, until you run `phalanx cluster undrain \
             {node} --url {url}` or restart it"
        )
        .ok();
    }
    (text, drained.draining && kept.is_empty())
}

#[cfg(test)]
mod tests {
    use phalanx_net::status::UndrainedShard;

    use super::*;

    #[test]
    fn a_drain_is_done_when_the_node_leads_nothing() {
        let drained = |draining, kept: &[u32]| Drained {
            node: 2,
            draining,
            moved: Vec::new(),
            kept: kept
                .iter()
                .map(|shard| UndrainedShard {
                    shard: *shard,
                    reason: "there is no other member".to_owned(),
                })
                .collect(),
        };
        let (text, done) = describe_drain(&drained(true, &[]), "http://n:1");
        assert!(
            done && text.contains("phalanx cluster undrain 2 --url http://n:1"),
            "{text}"
        );
        let (text, done) = describe_drain(&drained(true, &[3]), "http://n:1");
        assert!(
            !done && text.contains("\n  shard 3: there is no other member\n"),
            "{text}"
        );
        let (text, done) = describe_drain(&drained(false, &[]), "http://n:1");
        assert!(!done && !text.contains("cluster undrain"), "{text}");
    }
}
