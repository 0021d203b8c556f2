//! The messages by which nodes that share a database divide the work on a scoped view. A helper node announces the
//! views that it can project in an `Offer`. The writing node delegates shards to the helper in a `Loan`, and the helper
//! describes each of its commits in a `Report`.
//!
//! All three are stored as JSON: never rename a field. See `control::lender` for how they are used.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use phalanx_actors::names::ShardId;
use phalanx_actors::views::ProjectionDefinition;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::build::BuildId;
use super::changes::Noted;
use super::notes::Note;
use super::purges::Purges;
use super::sample::{Pick, Slot};
use super::stored::OffsetMove;

/// A random id for the database session through which a node writes. Shards are delegated to a session rather than to a
/// node, because a node that reconnects may not know whether its last commit succeeded.
pub(crate) type SessionId = i64;

/// Identifies a view's code. Nodes with equal `ViewCode`s produce the same rows from the same events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ViewCode {
    program: u64,
    version: u32,
    code: Option<u64>,
}

impl ViewCode {
    pub(crate) fn of(definition: &ProjectionDefinition, program: u64) -> Self {
        Self {
            program,
            version: definition.version,
            code: definition.code(),
        }
    }
}

/// The views that a node can project. Each non-writer node renews its offer regularly, as a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) node: String,
    /// The shards with a replica on the node.
    pub(crate) replicas: BTreeSet<ShardId>,
    /// The node's scoped views (those in which each row belongs to one aggregate), by name.
    pub(crate) views: BTreeMap<String, ViewCode>,
}

/// The shards of one view build that the writer delegates to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Loan {
    /// A random id, which each commit checks so that a node cannot write to a shard that it has lost.
    pub(crate) id: u64,
    pub(crate) code: ViewCode,
    /// The indexes of the columns that the view's change streams filter on.
    pub(crate) tracked: Vec<usize>,
    pub(crate) holders: Vec<Holder>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) node: String,
    pub(crate) session: SessionId,
    pub(crate) shards: BTreeSet<ShardId>,
}

impl Loan {
    pub(crate) fn holder(&self, shard: ShardId) -> Option<&Holder> {
        self.holders.iter().find(|it| it.shards.contains(&shard))
    }
}

/// Identifies the delegation that lets a node without the writer lock commit to some shards of a view build.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Borrowed {
    pub(crate) loan: u64,
    pub(crate) session: SessionId,
}

/// What this node knows about how a view build's shards are divided among nodes.
#[derive(Debug, Default)]
pub(crate) struct Sharing {
    loan: Mutex<Option<Arc<Loan>>>,
    /// Set if this `Build` is used to project shards that the writing node has delegated to this node. Queries use a
    /// separate `Build`.
    pub(crate) borrowed: Option<Borrowed>,
    /// Set when a commit finds that the writing node has taken back this node's shards.
    pub(crate) is_recalled: AtomicBool,
    /// The number of in-flight requests to this build's projectors, such as dead-letter retries. While there are any,
    /// no shards are delegated, because that would interrupt them.
    pub(crate) calls: watch::Sender<usize>,
}

impl Sharing {
    pub(crate) fn loan(&self) -> Option<Arc<Loan>> {
        self.loan.lock().clone()
    }

    pub(crate) fn set_loan(&self, loan: Option<Loan>) {
        *self.loan.lock() = loan.map(Arc::new);
    }

    /// Whether `shard` is assigned to this node. Meaningful only on the writing node, or on a node to which the writing
    /// node has delegated shards.
    pub(crate) fn holds(&self, shard: ShardId) -> bool {
        let holder = self
            .loan()
            .and_then(|loan| Some(loan.holder(shard)?.session));
        holder == self.borrowed.map(|it| it.session)
    }
}

/// Tells the writing node what another node has committed for a delegated shard. It is stored in the transaction that
/// it describes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) build: BuildId,
    pub(crate) moves: Vec<OffsetMove>,
    pub(crate) rows: Vec<Noted>,
    /// The number of updates that changed rows without moving an offset.
    pub(crate) out_of_turn: u64,
    /// The change in the total number of dead letters, and in the number of those whose events are too new to read.
    pub(crate) letters: [i64; 2],
    pub(crate) notes: Vec<Note>,
    /// Stands for a [`Note::Skipped`], which release 0.6.0 could not read.
    #[serde(default, skip_serializing_if = "super::notes::is_zero")]
    pub(crate) skipped: u64,
    pub(crate) picks: Vec<(Slot, Pick)>,
    pub(crate) purges: Purges,
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn assert_round_trip<T: Serialize + DeserializeOwned>(stored: &str) {
        let read: T = serde_json::from_str(stored).expect("it is readable");
        assert_eq!(serde_json::to_string(&read).expect("it is JSON"), stored);
    }

    #[test]
    fn the_stored_forms_stay_readable() {
        assert_round_trip::<Offer>(
            r#"{"node":"2","replicas":[1],"views":{"v":{"program":1,"version":2,"code":3}}}"#,
        );
        assert_round_trip::<Loan>(
            r#"{"id":9,"code":{"program":1,"version":2,"code":3},"tracked":[1],"holders":[{"node":"2","session":-4,"shards":[1]}]}"#,
        );
        assert_round_trip::<Report>(concat!(
            r#"{"build":1,"moves":[{"build":1,"shard":2,"from":3,"to":4,"last":{"position":4,"time_us":5}}],"#,
            r#""rows":[{"position":{"shard":2,"number":4},"key":{"Text":"a"},"removed":false,"#,
            r#""transitions":[{"column":1,"before":"Null","after":{"Integer":7}}]}],"out_of_turn":0,"letters":[-1,0],"#,
            r#""notes":["HasRetries",{"Forget":"t\u0000a"}],"picks":[],"purges":{"noted":{},"by_type":{},"done":{}}}"#
        ));
    }
}
