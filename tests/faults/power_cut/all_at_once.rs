//! Cuts the power of all three nodes at once, so that no replica keeps unsynced data, while clients
//! write and retry through all of them.
//!
//! A run fails if too little was acknowledged between cuts, or if the disks kept unsynced data.
//! Invariant: the nodes are dropped before their disks.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::audit::audit_by;
use harness::cluster::Cluster;
use harness::fault::cut_power;
use harness::scratch_disk::LoopDisk;
use harness::workload::Workload;
use harness::{measured, number_from_env, seeded, skipped, temp_dir, wait};
use rand::RngExt as _;
use tempfile::TempDir;

const TEST: &str = "power cuts of a whole cluster";
const SHARDS: usize = harness::node::SHARDS as usize;
const WRITERS: i64 = 8;
const ACCOUNTS: usize = 16;
/// The pause between requests of a writer.
const PACE: Duration = Duration::from_millis(2);
/// Answers to wait for before each power cut, so that it hits a busy cluster.
const LEAST_COMMANDS_PER_CUT: u64 = 100;
/// Every this many cuts, the power fails again during startup.
const TWICE_EVERY: u64 = 3;
/// For an election and what is left of the leases before, with room for a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Three members, each on a disk of its own. Fields are dropped in this order.
struct PoweredCluster {
    cluster: Cluster,
    disks: Vec<LoopDisk>,
    _directory: TempDir,
    cuts: usize,
    /// How often a disk forgot what was not synced.
    forgot: usize,
}

impl PoweredCluster {
    /// Members that are not started yet, or why there can be none.
    fn create() -> Result<Self, String> {
        let directory = temp_dir();
        let mut cluster = Cluster::new(directory.path());
        let mut disks = Vec::new();
        for (id, setup) in (1..).zip(&mut cluster.setups) {
            let disk = crate::power_cut::disk(&directory.path().join(format!("node-{id}")))?;
            *setup = crate::power_cut::on(&disk, setup.clone().production_timers());
            disks.push(disk);
        }
        Ok(Self {
            cluster,
            disks,
            _directory: directory,
            cuts: 0,
            forgot: 0,
        })
    }

    fn spawn(&mut self) {
        (1..=3).for_each(|node| self.cluster.start(node));
    }

    fn wait_ready(&mut self) {
        for at in 0..self.cluster.nodes.len() {
            let node = self.cluster.nodes[at].as_mut().expect("it was started");
            if let Err(why) = node.wait_ready(READY_WITHIN) {
                let logs = self.cluster.logs();
                panic!("after {} cuts, node {}: {why:?}\n{logs}", self.cuts, at + 1);
            }
        }
    }

    /// Cuts the power of all, and gives it back when no process is left.
    fn cut(&mut self, writers: &Workload) {
        self.cuts += 1;
        // If this unsynced file survives, the cut lost nothing on that disk.
        let unsynced = format!("unsynced-{}", self.cuts);
        let paths: Vec<_> = self.disks.iter().map(LoopDisk::path).collect();
        for path in &paths {
            fs::write(path.join(&unsynced), "nobody syncs this").expect("a disk takes a file");
        }
        writers.switch_power();
        cut_power(&paths).expect("the power can be cut");
        for node in &mut self.cluster.nodes {
            node.take().expect("it was started").kill();
        }
        for disk in &mut self.disks {
            disk.unmount().expect("nobody uses the disk any more");
            disk.mount().expect("the disk comes back");
            // Check the content, because another sync may have persisted the directory entry.
            let kept = fs::read(disk.path().join(&unsynced)).unwrap_or_default();
            self.forgot += usize::from(kept.is_empty());
        }
        writers.switch_power();
    }
}

#[test]
fn after_a_power_cut_of_all_nodes_everything_acknowledged_is_there_once() {
    let _alone = crate::exclusive();
    let mut powered = match PoweredCluster::create() {
        Ok(powered) => powered,
        Err(why) => return skipped(TEST, &why),
    };
    let cuts = number_from_env("PHALANX_CLUSTER_CUTS", 8);
    let mut rng = seeded(TEST);
    let began = Instant::now();
    powered.spawn();
    powered.wait_ready();
    let opened = powered.cluster.open_accounts(ACCOUNTS);
    let accounts: Arc<[String]> = opened.into_iter().map(|(id, _)| id).collect();
    let addresses = powered.cluster.addresses();
    let mut writers = Workload::start_everywhere(WRITERS, &addresses, &accounts, PACE, &mut rng);
    for cut in 1..=cuts {
        writers.progress(LEAST_COMMANDS_PER_CUT);
        wait::let_pass(Duration::from_millis(rng.random_range(0..400)));
        writers.check();
        powered.cut(&writers);
        powered.spawn();
        if cut % TWICE_EVERY == 0 {
            wait::let_pass(Duration::from_millis(rng.random_range(0..1_500)));
            powered.cut(&writers);
            powered.spawn();
        }
        powered.wait_ready();
    }
    writers.progress(LEAST_COMMANDS_PER_CUT);
    let reply_logs = writers.stop();
    powered.cluster.wait_same_logs();
    let checked = audit_by(powered.cluster.anywhere(), &accounts, &reply_logs);
    powered.cluster.assert_copies_agree(SHARDS, accounts.iter());
    let (all, forgot, lasted) = (powered.cuts, powered.forgot, began.elapsed());
    measured(TEST, format!("{all} in {lasted:.0?}, {checked:?}"));
    measured("disks that forgot what was not synced", forgot);
    let disks = all * powered.disks.len();
    assert!(
        forgot * 2 > disks,
        "the power was not really cut: {forgot} of {disks} disks lost something"
    );
    let least = usize::try_from(cuts * LEAST_COMMANDS_PER_CUT / 2).expect("fits");
    assert!(
        checked.acks >= least && checked.replays > 0,
        "too little happened: {checked:?}"
    );
}
