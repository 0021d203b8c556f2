//! A cluster of three nodes in this process, for programs that the stock node is not.

use std::net::SocketAddr;

use harness::{ports, temp_dir};
use phalanx::node::NodeBuilder;
use phalanx::prelude::*;
use phalanx::settings::Peer;
use tempfile::TempDir;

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

    /// None is ready alone, so all start at once.
    pub(crate) fn start_all(&self) -> [TestNode; 3] {
        self.start_all_with(|_| {})
    }

    pub(crate) fn start_all_with(
        &self,
        configure: impl Fn(&mut Settings) + Copy + Send,
    ) -> [TestNode; 3] {
        std::thread::scope(|scope| {
            let starting = [1, 2, 3].map(|id| scope.spawn(move || self.start_with(id, configure)));
            starting.map(|node| node.join().unwrap())
        })
    }

    /// Starts a member, counted from 1, with the data that it had.
    pub(crate) fn start(&self, id: u8) -> TestNode {
        self.start_with(id, |_| {})
    }

    fn start_with(&self, id: u8, configure: impl Fn(&mut Settings)) -> TestNode {
        let peer = |(id, address): (u64, &SocketAddr)| Peer {
            id,
            address: address.to_string(),
        };
        TestNode::start_with((self.program)(), |settings| {
            settings.node.id = id.into();
            settings.node.data_dir = self.directory.path().join(id.to_string());
            settings.cluster.shards = 4;
            settings.cluster.listen = self.addresses[usize::from(id) - 1];
            settings.cluster.peers = (1..).zip(&self.addresses).map(peer).collect();
            settings
                .cluster
                .peers
                .retain(|peer| peer.id != u64::from(id));
            configure(settings);
        })
    }
}
