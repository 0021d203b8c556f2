//! The disk reports an error at a sync: the process ends and says why, acknowledges nothing that it
//! could not sync, and has lost nothing after a restart.
//!
//! `strace` makes the n-th `fdatasync` or `fsync` of a thread fail, so this needs root (or the right
//! to trace) and `strace`; says `SKIPPED` otherwise.

use std::time::Duration;

use harness::audit::audit;
use harness::fault::run;
use harness::node::NodeSetup;
use harness::workload::{Workload, open_accounts};
use harness::{build, measured, number_from_env, seeded, skipped, temp_dir};
use rand::RngExt as _;

const TEST: &str = "sync errors";
const WRITERS: i64 = 4;
const ACCOUNTS: usize = 8;

/// Whether a process can be traced and its system calls made to fail.
fn tracing_works() -> Result<(), String> {
    let inject = "inject=fdatasync:error=EIO:when=1";
    run("strace", &["-f", "-o", "/dev/null", "-e", inject, "true"]).map(drop)
}

/// Otherwise a Raft group that cannot read its log would silently stay down until the next start.
#[test]
fn a_failed_read_of_the_log_ends_the_node_with_a_message_and_loses_nothing_acknowledged() {
    let _alone = crate::exclusive();
    if build::lacks_failpoints("read errors") {
        return;
    }
    let directory = temp_dir();
    let mut rng = seeded("read errors");
    let setup = NodeSetup::new(directory.path());
    let node = setup.start();
    let accounts = open_accounts(node.address, ACCOUNTS);
    let mut writers = Workload::start_on_failing_disk(WRITERS, node.address, &accounts, &mut rng);
    drop(node);
    let fails = "replication::read_log=300*off->1*return->off";
    let mut node = setup.clone().variable("FAILPOINTS", fails).spawn();
    let status = node.wait_end(Duration::from_secs(60));
    let log = node.log();
    assert_eq!(status.and_then(|status| status.code()), Some(70), "{log}");
    let says_why = log.contains("the journal cannot be read") && log.contains("a failpoint");
    assert!(says_why, "{log}");
    let node = setup.start();
    writers.check();
    let reply_logs = writers.stop();
    let checked = audit(node.address, &accounts, &reply_logs);
    assert!(checked.acks > 0, "too little happened: {checked:?}");
}

#[test]
fn a_failed_sync_ends_the_node_with_a_message_and_loses_nothing_acknowledged() {
    let _alone = crate::exclusive();
    if let Err(why) = tracing_works() {
        return skipped(TEST, &why);
    }
    let rounds = number_from_env("PHALANX_SYNC_ERRORS", 10);
    let directory = temp_dir();
    let mut rng = seeded(TEST);
    let setup = NodeSetup::new(directory.path());
    let node = setup.start();
    let accounts = open_accounts(node.address, ACCOUNTS);
    let mut writers = Workload::start_on_failing_disk(WRITERS, node.address, &accounts, &mut rng);
    drop(node);
    for _ in 0..rounds {
        let when = rng.random_range(5..150);
        let inject = format!("inject=fdatasync,fsync:error=EIO:when={when}");
        // -D keeps the node itself as the child, so that it is the one that is killed and waited
        // for; the tracer ends with it.
        let traced = ["strace", "-D", "-f", "-qqq", "-o", "/dev/null"];
        let filter = ["-e", "trace=fdatasync,fsync", "-e", &inject];
        let mut node = setup
            .clone()
            .wrapped_by(&[&traced[..], &filter[..]].concat())
            .spawn();
        let status = node.wait_end(Duration::from_secs(60));
        let log = node.log();
        assert!(
            status.is_some_and(|status| status.code().is_some_and(|code| code != 0)),
            "sync {when} failed, but the node did not end with an error: {status:?}\n{log}"
        );
        let reasons = ["os error 5", "Input/output error"];
        let says_why = reasons.iter().any(|reason| log.contains(reason));
        assert!(
            says_why,
            "sync {when} failed, but the log does not say so:\n{log}"
        );
        writers.check();
    }
    let node = setup.start();
    let reply_logs = writers.stop();
    let checked = audit(node.address, &accounts, &reply_logs);
    measured(TEST, format!("{rounds} errors, {checked:?}"));
    assert!(checked.acks > 0, "too little happened: {checked:?}");
}
