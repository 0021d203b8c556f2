//! A purge forgets which values an aggregate had. A seed draws commands that contend for a few unique values and
//! claims, with erasures, purges, kills, a joining member, restores and a standby. It checks that:
//!
//! 1. each command has the outcome that a plain model predicts, so no value has two holders, and a free one can be taken;
//! 2. erased ids answer 410, and lasting keys keep their answers;
//! 3. positions, stream ids and backup points from before a purge stay valid;
//! 4. after a purge, no file holds a payload or an ordinary key of a purged aggregate, or links its id to a value's hash.
//!    The hash itself is gone if only purged aggregates have used the value, and none left it claimed.
//!
//! `PHALANX_FORGET_SEEDS` (default 6) says how many seeds run, and `PHALANX_FIRST_SEED` (default 1) where they begin. A
//! seed repeats the choices, but not the timing.

mod feed;
mod files;
mod model;
mod people;
mod run;

use std::thread;

use harness::{number_from_env, report};
use parking_lot::Mutex;

use self::run::Run;

/// The harness starts fewer at once on a machine with few cores.
const CONCURRENT_SEEDS: usize = 4;

#[test]
fn no_file_links_a_purged_aggregate_to_a_value() {
    let first = number_from_env("PHALANX_FIRST_SEED", 1);
    let count = number_from_env("PHALANX_FORGET_SEEDS", 6);
    report(&format!(
        "SEED: forgetting: PHALANX_FIRST_SEED={first} PHALANX_FORGET_SEEDS={count}"
    ));
    let seeds = Mutex::new(first..first + count);
    let failed = Mutex::new(Vec::<u64>::new());
    let next_seed = || seeds.lock().next().filter(|_| failed.lock().is_empty());
    thread::scope(|scope| {
        for _ in 0..CONCURRENT_SEEDS {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    if !passes(seed) {
                        failed.lock().push(seed);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

/// The thread's name, which a panic prints, says how to repeat the seed.
fn passes(seed: u64) -> bool {
    let name = format!("PHALANX_FIRST_SEED={seed} PHALANX_FORGET_SEEDS=1");
    let thread = thread::Builder::new().name(name);
    let running = thread.spawn(move || Run::start(seed).run());
    running.expect("a thread starts").join().is_ok()
}
