//! Limits how many nodes the tests of one binary run at a time, so that none starves.
//!
//! A test waits before it sets up its first node, and holds its share until its thread ends. It never waits for
//! more nodes later, so tests cannot block each other.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::{number_from_env, wait};

const NODES_PER_CORE: u64 = 6;
/// After this wait a test starts anyway, because it may hold a lock that running tests need.
const MAX_WAIT: Duration = Duration::from_secs(120);

static RESERVED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARE: Share = const { Share(Cell::new(0)) };
}

struct Share(Cell<usize>);

impl Drop for Share {
    fn drop(&mut self) {
        RESERVED.fetch_sub(self.0.get(), Ordering::SeqCst);
    }
}

/// Reserves at least `nodes` for the calling test. Does nothing on the unnamed threads that tests spawn.
pub(crate) fn reserve(nodes: usize) {
    let held = SHARE.with(|share| share.0.get());
    if nodes <= held || std::thread::current().name().is_none() {
        return;
    }
    if held > 0 || wait::poll(MAX_WAIT, || try_reserve(nodes)).is_none() {
        RESERVED.fetch_add(nodes - held, Ordering::SeqCst);
    }
    SHARE.with(|share| share.0.set(nodes));
}

fn try_reserve(nodes: usize) -> Option<usize> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let limit = number_from_env("PHALANX_MAX_NODES", NODES_PER_CORE * cores as u64) as usize;
    let add = |total: usize| (total == 0 || total + nodes <= limit).then_some(total + nodes);
    RESERVED
        .try_update(Ordering::SeqCst, Ordering::SeqCst, add)
        .ok()
}
