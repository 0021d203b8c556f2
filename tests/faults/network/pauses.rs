//! Freezes a leader past its lease, under load. `tests/cluster` checks its first answers after
//! resuming more closely.

use std::time::Duration;

use harness::wait;
use rustix::process::Signal;

use super::testbed::{FaultTime, Testbed, assert_short};

/// Well past any lease but within the probers' timeout, so that the resumed process answers their
/// pending requests.
const STANDS_STILL: Duration = Duration::from_millis(2_200);
const ROUNDS: usize = 2;

#[test]
fn a_leader_that_stands_still_is_replaced_and_answers_nothing_old_when_it_goes_on() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("paused leader") else {
        return;
    };
    let mut load = testbed.load();
    let mut outages = Vec::new();
    for _ in 0..ROUNDS {
        let moment = testbed.random_ms(300..800);
        wait::let_pass(moment);
        let (victim, led) = testbed.busiest();
        let frozen = FaultTime::of(|| testbed.cluster.node(victim).freeze());
        outages.extend(testbed.outages(&load, &led, &Testbed::others(victim), frozen));
        wait::let_pass(STANDS_STILL.saturating_sub(frozen.done.elapsed()));
        testbed.cluster.node(victim).signal(Signal::CONT);
        testbed.wait_whole();
        load.check();
    }
    assert_short("paused leader", &outages);
    testbed.finish(load);
}
