//! Kill -9 at each named step of a purge, while clients deposit money. After the restart the purge ends by itself,
//! no file holds the erased text or its hash, and nothing else is lost.
//!
//! `PHALANX_PURGE_KILLS` limits the steps of each group; by default all are visited.

use std::process::Command;
use std::time::Duration;

use harness::audit::audit;
use harness::backup::{Ran, point};
use harness::erasure::{
    MARKER, PERSON, PURGED_WITHIN, assert_erased, assert_purged, erase_and_start_purge,
    erase_request, keeping_copies, places, plant, purge_request, wait_for_only, wait_found,
};
use harness::http::{Client, Request};
use harness::node::{NodeSetup, binary, was_killed};
use harness::tables::log_files;
use harness::views::{check_accounts, histories};
use harness::workload::{Workload, open_accounts};
use harness::{build, measured, number_from_env, seeded, temp_dir, wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The steps of the leader, of a replica, of the views and of the backup.
pub(super) const FAILPOINTS: [&[&str]; 4] = [
    &[
        "erasure::requested",
        "erasure::schedules_erased",
        "erasure::before_claims_record",
        "erasure::before_record",
        "erasure::after_record",
        "erasure::ended",
    ],
    &[
        "journal::purge_before_overwrite",
        "journal::purge_overwritten",
        "journal::purge_scanned",
        "journal::purge_flushed",
        "journal::purge_compacted",
        "journal::purge_blob_rewritten",
        "journal::purge_cleaned",
        "journal::purge_done",
    ],
    &[
        "projection::purge_noted",
        "projection::purge_rebuilding",
        "projection::purge_before_compaction",
        "projection::purge_compacted",
        "projection::purge_done",
    ],
    &[
        "backup::erasures_noted",
        "backup::purge_before_replace",
        "backup::purge_replaced",
        "backup::purge_scanned",
    ],
];

const WRITER_PAUSE: Duration = Duration::from_millis(50);

#[test]
fn killed_at_each_step_of_a_purge_it_ends_after_the_restart_and_nothing_else_is_lost() {
    let _alone = crate::exclusive();
    if build::lacks_failpoints("kills in a purge") {
        return;
    }
    let most = usize::try_from(number_from_env("PHALANX_PURGE_KILLS", 8)).expect("fits");
    let mut rng = seeded("kills in a purge");
    // A purge mostly waits, so the groups run beside each other.
    std::thread::scope(|scope| {
        for group in FAILPOINTS {
            let mut rng = StdRng::seed_from_u64(rng.random());
            let steps = group.iter().cycle().skip(rng.random_range(0..group.len()));
            scope.spawn(move || {
                for failpoint in steps.take(most.min(group.len())) {
                    // The thread's name is part of every failure's message.
                    let named = std::thread::Builder::new().name((*failpoint).to_owned());
                    let mut rng = StdRng::seed_from_u64(rng.random());
                    let round = named.spawn(move || survive(failpoint, &mut rng));
                    round.expect("a thread starts").join().expect(failpoint);
                    measured("a purge has survived a kill at", failpoint);
                }
            });
        }
    });
}

fn survive(failpoint: &str, rng: &mut StdRng) {
    let directory = temp_dir();
    let backup = directory.path().join("backup");
    let setup = keeping_copies(NodeSetup::new(directory.path()), &backup);
    // Only a cluster of many shards writes blobs.
    let (setup, log_file) = match failpoint {
        "journal::purge_blob_rewritten" => (setup.set("CLUSTER__SHARDS", 33), ".blob"),
        _ => (setup, ".sst (decompressed)"),
    };
    let mut node = setup.start();
    let mut http = Client::new(setup.address);
    plant(&mut http);
    let accounts = open_accounts(setup.address, 4);
    wait_found(&backup, ".segment");
    wait_found(&setup.data_dir, "views.sqlite");
    // Afterwards the marker shares a file with rows that must stay.
    node.stop();

    let armed = (setup.clone()).variable("FAILPOINTS", &format!("{failpoint}=return"));
    let mut node = armed.start();
    wait::until("the log's own files hold the marker", PURGED_WITHIN, || {
        let mut files = log_files(&setup.data_dir).into_iter();
        files.find(|(path, _)| places(path, MARKER).concat().contains(log_file))
    });
    let mut writers = Workload::start_paced(2, &[setup.address], &accounts, WRITER_PAUSE, rng);
    writers.progress(5);
    let requests: Vec<Request> = (PERSON.into_iter().map(erase_request))
        .chain([purge_request()])
        .collect();
    let mut acknowledged = 0;
    let ended = wait::until(failpoint, PURGED_WITHIN, || {
        if let Some(request) = requests.get(acknowledged) {
            let answer = http.try_send(request);
            acknowledged += usize::from(answer.is_ok_and(|it| matches!(it.status, 200 | 202)));
        }
        node.status()
    });
    assert!(was_killed(ended), "{failpoint}: {ended}\n{}", node.log());

    let mut node = setup.start();
    // What was acknowledged is not asked for again.
    if let Some(rest) = PERSON.get(acknowledged..) {
        erase_and_start_purge(&mut http, rest);
    }
    wait_for_only(&mut http, &PERSON, &[]);
    assert_purged(&backup);
    assert_purged(directory.path());

    assert_erased(&mut http);
    writers.progress(5);
    audit(setup.address, &accounts, &writers.stop());
    let histories = histories(&mut http, &accounts);
    check_accounts(&mut http, &histories);
    point(&mut http, "purged");
    node.stop();
    Ran::of(setup.subcommand(&["backup", "verify"])).ok();
    let mut verify = Command::new(binary());
    verify.args(["verify", "--data-dir"]).arg(&setup.data_dir);
    Ran::of(verify).ok();
}
