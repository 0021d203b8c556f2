//! Tracks damaged replicas and their repair, across all nodes and restarts.
//!
//! Invariants: a replica is refused only if bits were flipped, and is served again only when no
//! flipped bit is left.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx::node::core::Core;
use phalanx_actors::names::ShardId;
use phalanx_journal::{Journal, MemoryDisk};
use phalanx_net::NodeId;
use phalanx_net::status::ShardView;
use tokio::task::JoinHandle;

use crate::seeded_rng::Trace;

/// The polling interval. It is shorter than any refusal of a replica.
const LOOK: Duration = Duration::from_millis(10);
/// Part of the reason for refusing a replica that is discarded after a move.
const MOVED: &str = "it moved to another node";

/// The repair state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RepairState {
    /// Intact, but refused while it is discarded after a move.
    Moved,
    /// Nobody has read what is damaged.
    Hidden,
    /// The node refuses the shard.
    Refused,
    /// It was thrown away, and does not vote.
    Blank,
}

/// How many replicas were refused, and how many of them voted again.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Tally {
    pub(crate) refusals: u32,
    pub(crate) repairs: u32,
}

#[derive(Debug)]
pub(crate) struct DamageTracker {
    trace: Arc<Trace>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    copies: BTreeMap<(NodeId, ShardId), RepairState>,
    tally: Tally,
}

impl DamageTracker {
    pub(crate) fn new(trace: Arc<Trace>) -> Arc<Self> {
        Arc::new(Self {
            trace,
            state: Mutex::default(),
        })
    }

    /// Bits of a replica were flipped.
    pub(crate) fn inflict(&self, node: NodeId, shard: ShardId) {
        let copies = &mut self.state.lock().copies;
        copies.entry((node, shard)).or_insert(RepairState::Hidden);
    }

    /// Whether a node has a replica that holds damage.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        let copies = &self.state.lock().copies;
        let mut own = copies.iter().filter(|((of, _), _)| *of == node);
        own.any(|(_, stage)| *stage != RepairState::Blank)
    }

    /// Waits until a replica is thrown away.
    pub(crate) async fn when_blank(&self, node: NodeId, shard: ShardId) {
        while self.state.lock().copies.get(&(node, shard)) != Some(&RepairState::Blank) {
            tokio::time::sleep(LOOK).await;
        }
    }

    pub(crate) fn tally(&self) -> Tally {
        self.state.lock().tally
    }

    /// Watches a running node. Abort the task when it crashes.
    pub(crate) fn watch(
        self: &Arc<Self>,
        core: &Core,
        journal: &Journal,
        disk: &MemoryDisk,
    ) -> JoinHandle<()> {
        let (damage_tracker, journal, disk) = (Arc::clone(self), journal.clone(), disk.clone());
        let steward = Arc::clone(&core.steward);
        tokio::spawn(async move {
            loop {
                let view = steward.node_view();
                for shard in &view.shards {
                    damage_tracker.look(view.node, shard, &journal, &disk);
                }
                tokio::time::sleep(LOOK).await;
            }
        })
    }

    fn look(&self, node: NodeId, view: &ShardView, journal: &Journal, disk: &MemoryDisk) {
        let shard = view.shard;
        let refused = journal.shard_health(shard);
        let is_whole = !disk.has_flipped_bits(shard);
        // A node without a log only repeats what others said about the voters.
        let votes = view.last_log_index.is_some() && view.voters.contains(&node);
        let mut state = self.state.lock();
        let State { copies, tally } = &mut *state;
        let stage = copies.get(&(node, shard)).copied();
        let next = match (stage, refused) {
            (None, Ok(())) => None,
            (None, Err(reason)) if !votes && reason.to_string().contains(MOVED) => {
                Some(RepairState::Moved)
            }
            (Some(RepairState::Moved), Err(_)) => Some(RepairState::Moved),
            (Some(RepairState::Moved), Ok(())) => None,
            (None, Err(reason)) => {
                self.trace.violated(format!(
                    "node {node} refuses shard {shard}, which nobody damaged: {reason}"
                ));
                None
            }
            (Some(_), Err(_)) => Some(RepairState::Refused),
            // A node that restarts before discarding the replica may not notice the damage again at
            // once.
            (Some(RepairState::Refused), Ok(())) if !is_whole => Some(RepairState::Hidden),
            (Some(RepairState::Refused), Ok(())) => Some(RepairState::Blank),
            // The damaged data was overwritten.
            (Some(RepairState::Hidden), Ok(())) if is_whole => None,
            (Some(RepairState::Blank), Ok(())) if is_whole && votes => {
                tally.repairs += 1;
                None
            }
            (stage, Ok(())) => stage,
        };
        if next == stage {
            return;
        }
        tally.refusals += u32::from(next == Some(RepairState::Refused));
        self.trace.note(&format!(
            "node {node}, shard {shard}: damaged copy {stage:?} -> {next:?}"
        ));
        match next {
            Some(next) => copies.insert((node, shard), next),
            None => copies.remove(&(node, shard)),
        };
    }
}
