//! `phalanx erase`, `purge` and `claims`: erase an aggregate, remove the erased data, and release its claims.
//!
//! Invariant: with `--status` or `--wait`, the exit code is 0 only if the node says that the data is purged.

mod claims;
mod erase;
mod letters;
mod purge;

use clap::Args;
use phalanx_answers::erasure::Obstacle;

pub(super) use self::claims::Claims;
pub(super) use self::erase::Erase;
pub(super) use self::purge::Purge;
use super::ask::Node;
use super::client::NodeUrl;

/// Exit code for data that is erased and not purged yet.
const EXIT_NOT_PURGED: u8 = 3;
const EXIT_CODES: &str =
    "Exit codes: 0 done, 1 failed or refused, 2 wrong arguments, 3 with --status: not purged yet.";

/// The node to ask, and the form of the output.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
struct Connection {
    /// Print the node's response as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeUrl,
}

impl Connection {
    fn node(&self) -> Node<'_> {
        Node::new(&self.node.url, self.json)
    }
}

/// Formats the list of things that a purge is waiting for, adding advice for those that may need an operator.
fn obstacles(waiting_for: &[Obstacle]) -> String {
    let explain = |name: &Obstacle| match name {
        Obstacle::Effects => {
            "effects (check `phalanx effects list` for parked or paused ones)".to_owned()
        }
        Obstacle::Timeline(_) => format!(
            "{name} (another cluster's backup: delete that folder only if that cluster is gone for good)"
        ),
        Obstacle::Standby(_) => format!(
            "{name} (`phalanx standby status` shows the standby's name; if the standby is gone for good, run \
             `phalanx standby forget NAME`)"
        ),
        _ => name.to_string(),
    };
    let names: Vec<String> = waiting_for.iter().map(explain).collect();
    names.join(", ")
}

/// `1 aggregate`, `2 aggregates`.
fn aggregates(count: u64) -> String {
    format!("{count} aggregate{}", if count == 1 { "" } else { "s" })
}
