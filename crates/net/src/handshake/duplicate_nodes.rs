//! Detects two processes running under one node id.
//!
//! A lock stops two processes from using one data directory, but not from using two copies of it,
//! as on a restored backup or a cloned machine. Such processes acknowledge log entries
//! independently, so two quorums that both include the node id may have no process in common. Each
//! process therefore generates a number and sends it in the handshake. This module tracks which
//! process of each peer is connected, and whether a peer has reported a duplicate of this node.
//! Choosing the right process is left to the operator.
//!
//! Invariant: while one process of a node is connected, in either direction, no message from
//! another process of that node is accepted. A restarted node therefore waits until its previous
//! process's connections have closed. The operating system closes them when a process exits, and
//! the keepalive closes them when a machine is gone.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::NodeId;

/// Tracks which process of each peer is connected, and whether peers report a second process with this node's id.
#[derive(Debug)]
pub(crate) struct DuplicateDetector {
    me: u64,
    connected: Mutex<HashMap<NodeId, (u64, Weak<()>)>>,
    /// The number of peer connections whose last attempt was refused because another process is using this node's id.
    reported: watch::Sender<usize>,
}

/// Marks a peer's process as connected until dropped.
#[derive(Debug)]
pub(crate) struct PresenceGuard {
    _present: Arc<()>,
}

impl DuplicateDetector {
    /// `me` is this process's number: nonzero, and unique among the node's processes.
    pub(crate) fn new(me: u64) -> Self {
        Self {
            me,
            connected: Mutex::default(),
            reported: watch::Sender::new(0),
        }
    }

    pub(crate) fn me(&self) -> u64 {
        self.me
    }

    /// Registers a peer's process; `None` if another process with that node id is connected.
    pub(crate) fn register(&self, node: NodeId, process: u64) -> Option<PresenceGuard> {
        let mut connected = self.connected.lock();
        let now = connected.get(&node).and_then(|(other, present)| {
            let present = present.upgrade()?;
            Some((*other, present))
        });
        let present = match now {
            Some((other, _)) if other != process => return None,
            Some((_, present)) => present,
            None => {
                let present = Arc::new(());
                connected.insert(node, (process, Arc::downgrade(&present)));
                present
            }
        };
        Some(PresenceGuard { _present: present })
    }

    /// Creates a `DuplicateFlag` for one peer connection. It starts unset.
    pub(crate) fn lane(self: &Arc<Self>) -> DuplicateFlag {
        DuplicateFlag {
            duplicates: Arc::clone(self),
            reported: AtomicBool::new(false),
        }
    }

    /// Whether a peer says that another process of this node is connected to it.
    pub(crate) fn is_reported(&self) -> bool {
        *self.reported.borrow() > 0
    }

    /// Returns once peers have continuously reported, for `max_wait`, that another process is using this node's id.
    /// Safe to cancel.
    pub(crate) async fn displaced(&self, max_wait: Duration) {
        let mut reported = self.reported.subscribe();
        loop {
            // Waiting cannot fail: `self` owns the sender.
            drop(reported.wait_for(|lanes| *lanes > 0).await);
            let taken_back = reported.wait_for(|lanes| *lanes == 0);
            if tokio::time::timeout(max_wait, taken_back).await.is_err() {
                return;
            }
        }
    }
}

/// Whether a peer refused the last connection attempt because another process is using this node's id.
#[derive(Debug)]
pub(crate) struct DuplicateFlag {
    duplicates: Arc<DuplicateDetector>,
    reported: AtomicBool,
}

impl DuplicateFlag {
    pub(crate) fn set(&self, reported: bool) {
        if self.reported.swap(reported, Ordering::AcqRel) == reported {
            return;
        }
        self.duplicates.reported.send_modify(|lanes| {
            *lanes = if reported { *lanes + 1 } else { *lanes - 1 };
        });
    }
}

impl Drop for DuplicateFlag {
    fn drop(&mut self) {
        self.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_of_a_node_is_connected_at_a_time() {
        let duplicates = DuplicateDetector::new(1);
        let first = duplicates.register(2, 7).unwrap();
        let second = duplicates.register(2, 7).unwrap();
        assert!(duplicates.register(2, 8).is_none());
        assert!(duplicates.register(3, 8).is_some(), "another node");
        drop(first);
        assert!(
            duplicates.register(2, 8).is_none(),
            "one connection is left"
        );
        drop(second);
        let other = duplicates.register(2, 8).unwrap();
        assert!(duplicates.register(2, 7).is_none());
        drop(other);
    }

    #[tokio::test(start_paused = true)]
    async fn only_what_is_said_all_along_counts() {
        let second = Duration::from_secs(1);
        let duplicates = Arc::new(DuplicateDetector::new(1));
        let lanes = [duplicates.lane(), duplicates.lane()];
        let displaced = duplicates.displaced(10 * second);
        tokio::pin!(displaced);
        let mut is_displaced = async |wait: Duration| {
            let ended = tokio::time::timeout(wait, &mut displaced).await;
            ended.is_ok()
        };
        assert!(!is_displaced(60 * second).await);
        lanes[0].set(true);
        assert!(duplicates.is_reported());
        assert!(!is_displaced(9 * second).await);
        lanes[0].set(false);
        assert!(!duplicates.is_reported());
        assert!(!is_displaced(60 * second).await);
        lanes[0].set(true);
        assert!(!is_displaced(6 * second).await);
        lanes[1].set(true);
        lanes[0].set(false);
        assert!(duplicates.is_reported());
        assert!(is_displaced(5 * second).await);
        drop(lanes);
        assert!(!duplicates.is_reported());
    }
}
