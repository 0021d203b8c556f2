use super::*;

const DAY: i64 = 86_400;

/// The true time and the wall clock's error, in seconds.
#[derive(Debug, Default)]
struct Machine {
    time: AtomicI64,
    error: AtomicI64,
}

impl Machine {
    fn showing(&self, error: i64) -> Timestamp {
        Timestamp::from_second(self.time.load(Ordering::Relaxed) + error).unwrap()
    }
}

impl Clock for Machine {
    fn now(&self) -> Timestamp {
        self.showing(self.error.load(Ordering::Relaxed))
    }

    fn monotonic_ns(&self) -> u64 {
        self.time.load(Ordering::Relaxed).cast_unsigned() * 1_000_000_000
    }
}

/// Each step returns the error of the cluster's time.
struct Member(Arc<Machine>, Arc<ClusterClock>);

impl Member {
    fn starting_with(error: i64) -> Self {
        let machine = Arc::<Machine>::default();
        machine.error.store(error, Ordering::Relaxed);
        Self(machine.clone(), ClusterClock::new(machine))
    }

    fn error(&self) -> i64 {
        self.1.now().duration_since(self.0.showing(0)).as_secs()
    }

    fn step(&self, after: i64, error: i64) -> i64 {
        self.0.time.fetch_add(after, Ordering::Relaxed);
        self.0.error.store(error, Ordering::Relaxed);
        self.error()
    }

    fn hear(&self, peer: NodeId, error: i64) -> i64 {
        let sent_us = self.1.monotonic_us();
        self.1.observe(peer, self.0.showing(error), sent_us);
        self.error()
    }

    fn alone(&self, after: i64, error: i64) -> i64 {
        self.step(after, error);
        self.1.follow_own();
        self.error()
    }
}

#[test]
fn one_clock_moves_nothing_and_a_majority_does() {
    for error in [DAY, -DAY] {
        let member = Member::starting_with(0);
        member.hear(2, 0);
        assert_eq!(member.step(1, error), 0, "before any ping");
        assert_eq!(member.hear(2, 0), 0, "one against one");
        assert_eq!(member.hear(3, 0), 0);
        assert_eq!(member.1.skew().as_secs(), error);
        assert_eq!(member.hear(3, error), error);
    }
}

#[test]
fn the_reading_of_a_silent_peer_expires() {
    let member = Member::starting_with(0);
    assert_eq!([member.hear(2, 0), member.hear(3, DAY)], [0, 0]);
    member.step(60, DAY);
    assert_eq!(member.hear(2, 0), 0);
}

#[test]
fn a_start_waits_for_a_majority_and_meanwhile_takes_the_earlier_time() {
    for (own, peer) in [(DAY, 0), (-DAY, 0), (0, DAY), (0, -DAY)] {
        let member = Member::starting_with(own);
        assert_eq!(member.hear(2, peer), own.min(peer));
        assert!(!member.1.is_synchronized());
        assert_eq!(member.hear(3, 0), 0);
        assert!(member.1.is_synchronized());
    }
}

#[test]
fn a_single_node_holds_each_large_forward_step_for_an_hour() {
    let node = Member::starting_with(0);
    assert_eq!(node.alone(1, 3600), 3600);
    assert_eq!([node.alone(1, DAY), node.alone(3599, DAY)], [3600; 2]);
    assert_eq!(node.alone(1, 2 * DAY), 3600);
    assert_eq!(node.alone(3600, 2 * DAY), 2 * DAY);
}

#[test]
fn a_single_node_never_follows_a_step_that_is_corrected_in_time() {
    let node = Member::starting_with(0);
    assert_eq!([node.alone(1, -DAY), node.alone(60, 0)], [0, 0]);
    assert_eq!([node.alone(1, DAY), node.alone(60, 0)], [0, 0]);
    assert_eq!(node.alone(3600, DAY), 0, "a new step has its own hour");
}

#[test]
fn the_time_of_the_previous_process_breaks_a_tie() {
    for (own, peer) in [(DAY, 0), (-DAY, 0), (0, DAY), (0, -DAY)] {
        let member = Member::starting_with(own);
        member.1.resume(member.0.showing(-60), SignedDuration::ZERO);
        assert_eq!(member.hear(2, peer), 0);
    }
}

#[test]
fn a_hold_outlasts_a_restart_unless_the_clock_was_corrected() {
    for (skew, error) in [(DAY, DAY), (DAY, 0), (-DAY, -DAY), (-DAY, 0)] {
        let node = Member::starting_with(error);
        node.1
            .resume(node.0.showing(-60), SignedDuration::from_secs(skew));
        assert_eq!([node.alone(0, error), node.alone(3600, error)], [0, error]);
    }
}
