//! Cuts one node's power under load; `power_cut/all_at_once.rs` does so for a cluster. The file system
//! keeps only synced data. Nothing acknowledged is lost, nothing happens twice, and the nodes recover
//! unaided.
//!
//! Needs root, loop devices, `mkfs.ext4` and `perl`; says `SKIPPED` otherwise. `PHALANX_CUTS` changes
//! the number of power cuts of the one node (default 50), `PHALANX_CLUSTER_CUTS` that of the cluster (8).

mod all_at_once;

use std::time::Duration;

use harness::audit::audit;
use harness::fault::{cut_power, is_there};
use harness::node::NodeSetup;
use harness::scratch_disk::LoopDisk;
use harness::workload::{Workload, open_accounts};
use harness::{is_root, measured, number_from_env, seeded, skipped, temp_dir, wait};
use rand::RngExt as _;

const TEST: &str = "power cuts";
const DISK_BYTES: u64 = 256 * 1024 * 1024;
const WRITERS: i64 = 8;
const ACCOUNTS: usize = 16;
const LEAST_COMMANDS_PER_CUT: u64 = 20;

/// A disk whose power can be cut, or why there is none.
fn disk(directory: &std::path::Path) -> Result<LoopDisk, String> {
    if !is_root() {
        return Err("only root may mount".to_owned());
    }
    if !is_there("perl") {
        return Err("perl is missing".to_owned());
    }
    LoopDisk::create(directory, DISK_BYTES)
}

/// A node on this disk whose small limits let it take snapshots and write tables within a short run.
fn on(disk: &LoopDisk, setup: NodeSetup) -> NodeSetup {
    setup
        .data_in(&disk.path().join("data"))
        .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 16)
        .set("ACTORS__MAX_RESIDENT", 8)
        .set("ACTORS__MAX_CONCURRENT_ACTIVATIONS", 8)
        .set("JOURNAL__WRITE_BUFFER_BYTES", 1024 * 1024)
        .set("JOURNAL__INDEX_WRITE_BUFFER_BYTES", 1024 * 1024)
        .set("JOURNAL__RESERVE_FREE_BYTES", 8 * 1024 * 1024)
}

#[test]
fn after_a_power_cut_everything_acknowledged_is_there_once() {
    let _alone = crate::exclusive();
    let directory = temp_dir();
    let mut disk = match disk(directory.path()) {
        Ok(disk) => disk,
        Err(why) => return skipped(TEST, &why),
    };
    let cuts = number_from_env("PHALANX_CUTS", 50);
    let mut rng = seeded(TEST);
    let setup = on(&disk, NodeSetup::new(directory.path()));
    let mut node = setup.start();
    let accounts = open_accounts(node.address, ACCOUNTS);
    let mut writers = Workload::start_on_failing_disk(WRITERS, node.address, &accounts, &mut rng);
    let mut ended = 0;
    for cut in 1..=cuts {
        writers.progress(LEAST_COMMANDS_PER_CUT);
        wait::let_pass(Duration::from_millis(rng.random_range(0..400)));
        writers.check();
        writers.switch_power();
        cut_power(&[disk.path()]).expect("the power can be cut");
        match node.wait_end(Duration::from_secs(20)) {
            Some(status) => {
                assert!(!status.success(), "cut {cut}: {status}\n{}", node.log());
                ended += 1;
            }
            // The node has not written since the cut, or its disk hangs.
            None => drop(node.kill()),
        }
        disk.unmount().expect("nobody uses the disk any more");
        disk.mount().expect("the disk comes back");
        writers.switch_power();
        node = setup.start();
    }
    let reply_logs = writers.stop();
    let checked = audit(node.address, &accounts, &reply_logs);
    measured(TEST, format!("{cuts} cuts, {checked:?}"));
    measured(
        "nodes that ended by themselves when their disk failed",
        ended,
    );
    assert!(
        ended * 2 > cuts,
        "a node whose writes fail must end by itself: {ended} of {cuts}"
    );
    let least = usize::try_from(cuts * LEAST_COMMANDS_PER_CUT).expect("fits");
    assert!(checked.acks >= least, "too little happened: {checked:?}");
    node.kill();
}
