//! A three-node cluster in this process, for tests with custom aggregates.

use std::net::SocketAddr;

use harness::{ports, temp_dir};
use phalanx::node::NodeBuilder;
use phalanx::prelude::*;
use phalanx::settings::Peer;
use tempfile::TempDir;

/// Three nodes with the harness's long election timeouts, and without leader balancing.
pub(crate) struct Members {
    directory: TempDir,
    addresses: [SocketAddr; 3],
    program: fn() -> NodeBuilder,
}

impl Members {
    pub(crate) fn new(program: fn() -> NodeBuilder) -> Self {
        Self {
            directory: temp_dir(),
            addresses: [(); 3].map(|()| ports::free_address()),
            program,
        }
    }

    /// Starts the nodes concurrently, because none becomes ready alone.
    pub(crate) fn start_all(&self) -> [TestNode; 3] {
        self.start_all_with(|_| {})
    }

    pub(crate) fn start_all_with(
        &self,
        configure: impl Fn(&mut Settings) + Copy + Send,
    ) -> [TestNode; 3] {
        self.start_all_as([self.program; 3], configure)
    }

    /// Starts each node from its own builder, as during a rolling deployment.
    pub(crate) fn start_all_as(
        &self,
        programs: [fn() -> NodeBuilder; 3],
        configure: impl Fn(&mut Settings) + Copy + Send,
    ) -> [TestNode; 3] {
        std::thread::scope(|scope| {
            let starting = [1_u8, 2, 3].map(|id| {
                let program = programs[usize::from(id) - 1];
                scope.spawn(move || self.start_with(id, program(), configure))
            });
            starting.map(|node| node.join().unwrap())
        })
    }

    /// Starts member `id` (from 1) on its existing data.
    pub(crate) fn start(&self, id: u8) -> TestNode {
        self.start_with(id, (self.program)(), |_| {})
    }

    fn start_with(
        &self,
        id: u8,
        builder: NodeBuilder,
        configure: impl Fn(&mut Settings),
    ) -> TestNode {
        let peer = |(id, address): (u64, &SocketAddr)| Peer {
            id,
            address: address.to_string(),
        };
        TestNode::start_with(builder, |settings| {
            settings.node.id = id.into();
            settings.node.data_dir = self.directory.path().join(id.to_string());
            settings.cluster.shards = 4;
            settings.cluster.listen = self.addresses[usize::from(id) - 1];
            settings.cluster.peers = (1..).zip(&self.addresses).map(peer).collect();
            settings
                .cluster
                .peers
                .retain(|peer| peer.id != u64::from(id));
            settings.raft.election_timeout_min_ms = 1_000;
            settings.raft.election_timeout_max_ms = 2_000;
            settings.transport.keepalive_timeout_ms = 3_000;
            settings.cluster.balance_interval_ms = 0;
            // A test node's requests are not retried, so they must outlast an election.
            settings.cluster.leader_wait_ms = 9_000;
            configure(settings);
        })
    }
}
