//! Real nodes under kills, power cuts, damaged and full disks, broken networks and heavy load.
//!
//! These tests measure time or memory, or saturate the machine, so they run one at a time: each begins by
//! calling [`exclusive`].

mod bit_flips;
mod crash;
mod disk_full;
mod hot_aggregate;
mod network;
mod power_cut;
mod purge_cost;
mod residency;
mod slow_clients;
mod write_error;

use std::fs;
use std::sync::{Mutex, MutexGuard, PoisonError};

use harness::http::{Client, Request, Response};
use harness::repository;

/// Keeps every other test of this binary waiting until the guard is dropped.
fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sends a request whose first answer must be a success, as a retry would hide an overloaded node.
#[track_caller]
fn expect_first_success(http: &mut Client, request: &Request) -> Response {
    let response = http.send_once(request);
    assert!(response.status < 300, "{request:?}: {}", response.text());
    response
}

#[test]
fn every_test_here_takes_the_lock_first() {
    let _alone = crate::exclusive();
    let mut paths = vec![repository().join("tests/faults")];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(&path).expect("the directory can be listed");
            paths.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).expect("the source can be read");
            for test in source.split("#[test]\n").skip(1) {
                let (head, body) = test.split_once("{\n").expect("a function body");
                let locks = body
                    .trim_start()
                    .starts_with("let _alone = crate::exclusive();");
                assert!(locks, "{}: {head}does not take the lock", path.display());
            }
        }
    }
}
