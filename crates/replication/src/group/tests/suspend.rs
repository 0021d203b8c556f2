//! A leader whose machine is suspended.

use phalanx_actors::replay::ports::Clock;

use super::late::{Script, first_of_three, journal_with_clock, wait_until_confirmed};
use super::*;

/// A node's clock, which counts a suspend although `Instant` does not. It follows a test's paused time.
#[derive(Debug)]
pub(super) struct BootClock {
    started: Instant,
    suspended_ns: AtomicU64,
}

impl Default for BootClock {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            suspended_ns: AtomicU64::new(0),
        }
    }
}

impl Clock for BootClock {
    fn now(&self) -> jiff::Timestamp {
        jiff::Timestamp::now()
    }

    fn monotonic_ns(&self) -> u64 {
        let running_ns = u64::try_from(self.started.elapsed().as_nanos()).unwrap();
        running_ns + self.suspended_ns.load(Ordering::Acquire)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_during_a_suspend() {
    let (script, clock) = (Script::new([2, 3]), Arc::<BootClock>::default());
    let dir = tempfile::tempdir().unwrap();
    let journal = journal_with_clock(&MemoryDisk::default(), dir.path(), Arc::clone(&clock) as _);
    let options = GroupOptions {
        election_timeout_max_ms: 60_000,
        ..first_of_three(ReadMode::Lease)
    };
    let group = Group::start(SHARD, journal, Arc::new(script.clone()), options);
    let group = group.await.unwrap();
    let term = eventually("a leader", || term_led(&group)).await;
    wait_until_confirmed(&group, term).await;
    script.0.values().for_each(|follower| follower.hold());
    assert!(group.holds_lease(term));

    (clock.suspended_ns).store(61_000_000_000, Ordering::Release);
    assert!(!group.holds_lease(term));
    assert!(!group.confirm_leadership(term).await);
    script.0.values().for_each(|follower| follower.let_all_go());
    wait_until_confirmed(&group, term).await;
    group.shutdown().await;
}
