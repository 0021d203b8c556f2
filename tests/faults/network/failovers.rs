//! How long a shard cannot be written to when its leader dies or is cut off.

use std::time::Duration;

use harness::{number_from_env, wait};

use super::net::LinkFault;
use super::testbed::{FaultTime, Outage, Testbed, assert_short};

#[test]
fn failovers_are_short() {
    let _alone = crate::exclusive();
    let count = number_from_env("PHALANX_FAILOVERS", 10);
    let Some(mut testbed) = Testbed::start("failovers") else {
        return;
    };
    let mut load = testbed.load();
    let (mut kills, mut cuts): (Vec<Outage>, Vec<Outage>) = (Vec::new(), Vec::new());
    for number in 0..count {
        let moment = testbed.random_ms(100..500);
        wait::let_pass(moment);
        let (victim, led) = testbed.busiest();
        let others = Testbed::others(victim);
        if number % 2 == 0 {
            let harmed = FaultTime::of(|| testbed.cluster.kill(victim));
            kills.extend(testbed.outages(&load, &led, &others, harmed));
            testbed.cluster.start(victim);
            testbed.wait_whole();
            // A restarted node refuses to vote for one lease duration.
            wait::let_pass(Duration::from_millis(600));
        } else {
            let harmed =
                FaultTime::of(|| testbed.net.harm(&Testbed::ways_of(victim), LinkFault::Cut));
            cuts.extend(testbed.outages(&load, &led, &others, harmed));
            testbed.net.mend();
            testbed.wait_whole();
        }
        testbed.wait_served(&load);
        load.check();
    }
    assert_short("kill -9 of a leader", &kills);
    assert_short("cut of a leader", &cuts);
    let all: Vec<Outage> = kills.into_iter().chain(cuts).collect();
    assert_short("failover", &all);
    testbed.finish(load);
}
