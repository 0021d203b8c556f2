//! Checks that all replicas have applied the same log and serve the same histories from their own disks.
//!
//! Clients must have stopped writing. A lagging replica gets time to catch up.

use std::time::Duration;

use serde_json::Value;

use crate::client::{self, Entry};
use crate::cluster::{Cluster, SOON};
use crate::http::{Client, Request};
use crate::node::Node;
use crate::wait;

const NODES: [u64; 3] = [1, 2, 3];

impl Cluster {
    /// The shards as a node sees them; `None` when it does not answer.
    pub fn shards(&self, node: u64) -> Option<Vec<Value>> {
        let mut http = Client::new(self.address(node)).patient_for(Duration::from_secs(3));
        let answer = http.try_send(&Request::get("/v1/shards")).ok()?;
        answer.json()["shards"].as_array().cloned()
    }

    /// Transfers a shard's leadership, retrying until it succeeds.
    pub fn transfer(&self, shard: usize, to: u64) {
        wait::until("a shard is moved", SOON, || {
            self.try_transfer(shard, to).then_some(())
        });
    }

    /// Asks for a shard to be handed to a node; says whether it was.
    pub fn try_transfer(&self, shard: usize, to: u64) -> bool {
        let target = format!("/v1/shards/{shard}/transfer");
        let request = Request::post(&target, format!("{{\"to\":{to}}}"));
        let answer = self.anywhere().try_send(&request);
        answer.is_ok_and(|answer| answer.status == 200)
    }

    /// Waits until all nodes report the same last and applied log indexes.
    pub fn wait_same_logs(&self) {
        let ends = |node| -> Option<Vec<(u64, u64)>> {
            let shards = self.shards(node)?;
            let end = |shard: &Value| {
                let (last, applied) = (&shard["last_log_index"], &shard["applied_index"]);
                Some((last.as_u64()?, applied.as_u64()?))
            };
            shards.iter().map(end).collect()
        };
        let same = wait::poll(SOON, || {
            let first = ends(1)?;
            let applied = first.iter().all(|(last, applied)| last == applied);
            let same = ends(2).as_ref() == Some(&first) && ends(3).as_ref() == Some(&first);
            (applied && same).then_some(())
        });
        let seen = NODES.map(ends);
        assert!(same.is_some(), "the logs differ: {seen:?}\n{}", self.logs());
    }

    /// Compares these accounts' histories across nodes. Each node leads in turn, so that it reads its own
    /// disk.
    pub fn assert_copies_agree<'a>(
        &self,
        shards: usize,
        accounts: impl Iterator<Item = &'a String> + Clone,
    ) {
        let mut first: Option<Vec<Vec<Entry>>> = None;
        for node in NODES {
            let told = accounts
                .clone()
                .map(|id| self.own_history(node, shards, id));
            let told: Vec<_> = told.collect();
            let first = first.get_or_insert_with(|| told.clone());
            assert!(*first == told, "the copy of node {node} differs");
        }
    }

    /// Reads one history while `node` leads all shards. Transfers them for each account, because the balancer
    /// soon moves some back.
    fn own_history(&self, node: u64, shards: usize, id: &str) -> Vec<Entry> {
        wait::until("a node leads all while it is asked", SOON, || {
            for shard in 0..shards {
                self.transfer(shard, node);
            }
            let told = client::history(&mut Client::new(self.address(node)), id).ok()?;
            let seen = self.shards(node)?;
            let led = seen.len() == shards && seen.iter().all(|s| s["serving"] == true);
            led.then_some(told)
        })
    }

    /// What every node wrote, for a failure's message.
    pub fn logs(&self) -> String {
        let log = |(node, running): (u64, &Option<Node>)| match running {
            Some(running) => format!("--- node {node}\n{}", running.log()),
            None => format!("--- node {node} does not run"),
        };
        let logs: Vec<String> = (1..).zip(&self.nodes).map(log).collect();
        logs.join("\n")
    }
}
