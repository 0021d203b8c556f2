//! `phalanx cluster drain`, `undrain` and `transfer`: asks a running cluster to transfer
//! leadership.
//!
//! Invariants: `--json` prints the response verbatim; the exit code is 0 only when the requested
//! state is reached. A drain is not complete while the node still leads a shard.

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use phalanx_net::NodeId;
use phalanx_net::status::{Drained, Moved, Undrained};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::super::{output, refusal};
use crate::cli::client::{RequestError, delete, post};

/// Long enough for a drain, which waits for slightly lagging replicas to catch up.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);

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

#[derive(Debug, Args)]
struct Connection {
    #[arg(from_global)]
    url: String,
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
}

impl Drain {
    pub(super) fn run(self) -> ExitCode {
        let path = format!("/v1/nodes/{}/drain", self.node);
        let response = post(&self.connection.url, &path, "", TRANSFER_TIMEOUT);
        let url = &self.connection.url;
        self.connection
            .end(response, |drained: &Drained| describe_drain(drained, url))
    }
}

impl Undrain {
    pub(super) fn run(self) -> ExitCode {
        let path = format!("/v1/nodes/{}/drain", self.node);
        let response = delete(&self.connection.url, &path, TRANSFER_TIMEOUT);
        self.connection.end(response, |back: &Undrained| {
            let node = back.node;
            let words = if back.was_draining {
                format!("node {node} may lead again and will get its share of shards shortly\n")
            } else {
                format!("node {node} may lead; it was not draining\n")
            };
            (words, !back.draining)
        })
    }
}

impl Transfer {
    pub(super) fn run(self) -> ExitCode {
        let path = format!("/v1/shards/{}/transfer", self.shard);
        let body = json!({ "to": self.to }).to_string();
        let response = post(&self.connection.url, &path, &body, TRANSFER_TIMEOUT);
        self.connection.end(response, |moved: &Moved| {
            let Moved {
                shard,
                from,
                to,
                term,
            } = moved;
            let words = if from == to {
                format!("node {to} leads shard {shard} already, in term {term}\n")
            } else {
                format!("node {to} leads shard {shard} in term {term}; the previous leader was node {from}\n")
            };
            (words, true)
        })
    }
}

impl Connection {
    /// Prints a node's response and returns the exit code. `render` returns the text to print and whether the
    /// requested state was reached.
    fn end<T: DeserializeOwned>(
        &self,
        response: Result<Vec<u8>, RequestError>,
        render: impl Fn(&T) -> (String, bool),
    ) -> ExitCode {
        let answer = match response {
            Ok(answer) => answer,
            Err(error) => {
                return refusal::show(&error, refusal::Subject::Node(&self.url), self.json);
            }
        };
        let read = serde_json::from_slice(&answer)
            .and_then(|value: Value| Ok((T::deserialize(&value)?, value)));
        let (parsed, value) = match read {
            Ok(read) => read,
            Err(error) => {
                let url = &self.url;
                return output::failed(&format_args!(
                    "failed to parse the response from {url}: {error}"
                ));
            }
        };
        let (words, is_done) = render(&parsed);
        let printed = if self.json {
            output::result(format!("{value:#}\n").as_bytes())
        } else {
            output::result(words.as_bytes())
        };
        if is_done { printed } else { ExitCode::FAILURE }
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
