//! `/readyz` under partitions, kills and restarts. Only a node that cannot serve may be unready, or a
//! load balancer would have no node left.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::{measured, skipped, wait};

use super::net::{LinkFault, NODES};
use super::testbed::Testbed;

const PACE: Duration = Duration::from_millis(40);
/// Two seconds until a silent connection is given up, two election timeouts on top, and what a busy
/// machine takes.
const SAID_WITHIN: Duration = Duration::from_secs(20);
const BACK_WITHIN: Duration = Duration::from_secs(20);

/// Asks one node again and again.
#[derive(Debug)]
struct Probe {
    stop: Arc<AtomicBool>,
    asking: JoinHandle<Vec<(Instant, u16)>>,
}

impl Probe {
    fn start(testbed: &Testbed, node: u64) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let (told, address) = (Arc::clone(&stop), testbed.cluster.address(node));
        let asking = std::thread::spawn(move || {
            let mut seen = Vec::new();
            while !told.load(Ordering::Acquire) {
                let mut http = Client::new(address).patient_for(Duration::from_secs(3));
                let began = Instant::now();
                let answer = http.try_send(&Request::get("/readyz"));
                seen.push((began, answer.map_or(0, |answer| answer.status)));
                wait::let_pass(PACE);
            }
            seen
        });
        Self { stop, asking }
    }

    /// The statuses since then, without repeats; 0 for no answer.
    fn stop(self, since: Instant) -> Vec<u16> {
        self.stop.store(true, Ordering::Release);
        let seen = self.asking.join().expect("the probe does not panic");
        let counted = seen.into_iter().filter(|(began, _)| *began >= since);
        let mut statuses: Vec<u16> = counted.map(|(_, status)| status).collect();
        assert!(!statuses.is_empty(), "it was asked");
        statuses.dedup();
        statuses
    }
}

fn readiness(testbed: &Testbed, node: u64) -> Option<u16> {
    let mut http = Client::new(testbed.cluster.address(node)).patient_for(Duration::from_secs(3));
    Some(http.try_send(&Request::get("/readyz")).ok()?.status)
}

/// Waits for a status and returns the time that it took.
fn wait_says(testbed: &Testbed, node: u64, status: u16, within: Duration) -> Duration {
    let began = Instant::now();
    let said = wait::poll(within, || {
        (readiness(testbed, node) == Some(status)).then_some(())
    });
    assert!(
        said.is_some(),
        "node {node} does not say {status}\n{}",
        testbed.logs()
    );
    began.elapsed()
}

#[test]
fn a_node_that_is_cut_off_is_not_ready_and_the_others_are_all_the_while() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("readiness of a node that is cut off") else {
        return;
    };
    // A leader notices the partition through its followers; other nodes, through their connections.
    for leads in [true, false] {
        let (busiest, _) = testbed.busiest();
        let victim = if leads {
            busiest
        } else {
            Testbed::others(busiest)[0]
        };
        if !leads {
            testbed.cluster.drain(victim, victim);
        }
        let began = Instant::now();
        let others = Testbed::others(victim);
        let probes: Vec<(u64, Probe)> = others
            .iter()
            .map(|node| (*node, Probe::start(&testbed, *node)))
            .collect();
        let own = Probe::start(&testbed, victim);
        wait::let_pass(Duration::from_millis(500));
        testbed.net.harm(&Testbed::ways_of(victim), LinkFault::Cut);
        let unready = wait_says(&testbed, victim, 503, SAID_WITHIN);
        wait::let_pass(Duration::from_secs(2));
        testbed.net.mend();
        let ready = wait_says(&testbed, victim, 200, BACK_WITHIN);
        wait::let_pass(Duration::from_secs(2));
        let what = if leads { "leads" } else { "follows" };
        measured(
            &format!("a node that {what} is cut off"),
            format!("not ready after {unready:?}, ready {ready:?} after the end"),
        );
        let own = own.stop(began);
        let others = probes.into_iter().map(|(_, probe)| probe.stop(began));
        let others: Vec<Vec<u16>> = others.collect();
        if !testbed.stall_detector.held(began, Instant::now()) {
            // A stall expires leases and connections on all nodes.
            skipped("readiness, all the while", "the machine stood still");
            continue;
        }
        assert_eq!(own, [200, 503, 200], "the node that was cut off");
        assert_eq!(others, [[200], [200]], "they reach a majority");
    }
}

#[test]
fn a_node_that_is_cut_off_does_not_call_its_views_up_to_date() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("lag of a node that is cut off") else {
        return;
    };
    let address = testbed.cluster.address(1);
    let lag = || {
        let page = Client::new(address).send(&Request::get("/v1/views/accounts"));
        let seconds = page.json()["lag"]["seconds"].as_f64();
        Duration::from_secs_f64(seconds.expect("a page says its lag"))
    };
    wait::until("the view is up to date", SOON, || {
        lag().is_zero().then_some(())
    });
    testbed.net.harm(&Testbed::ways_of(1), LinkFault::Cut);
    let cut = Instant::now();
    // The node may not have noticed the cut yet.
    testbed
        .cluster
        .store_at(2, &harness::client::open("behind-the-cut"));
    let bounded = Request::get("/v1/views/accounts").header("Phalanx-Max-Lag", "0s");
    assert_eq!(testbed.cluster.send_once(1, &bounded).code(), "view-behind");
    wait_says(&testbed, 1, 503, SAID_WITHIN);
    let (since, said) = (cut.elapsed(), lag());
    if testbed.stall_detector.held(cut, Instant::now()) {
        assert!(said >= since, "{said:?}, and cut off for {since:?}");
    } else {
        skipped(
            "the lag of a node that is cut off",
            "the machine stood still",
        );
    }
    assert!(!said.is_zero());
    testbed.mend();
    wait::until("it is again", BACK_WITHIN, || lag().is_zero().then_some(()));
}

#[test]
fn the_others_stay_ready_while_one_dies_or_is_restarted() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("readiness of the others") else {
        return;
    };
    for orderly in [false, true] {
        for victim in NODES {
            testbed.wait_whole();
            let began = Instant::now();
            let probes: Vec<(u64, Probe)> = Testbed::others(victim)
                .into_iter()
                .map(|node| (node, Probe::start(&testbed, node)))
                .collect();
            wait::let_pass(Duration::from_millis(300));
            if orderly {
                let at = usize::try_from(victim - 1).expect("fits");
                let mut stopped = testbed.cluster.nodes[at].take().expect("the node runs");
                stopped.stop();
            } else {
                testbed.cluster.kill(victim);
                wait::let_pass(Duration::from_secs(2));
            }
            testbed.cluster.start(victim);
            wait_says(&testbed, victim, 200, SOON);
            wait::let_pass(Duration::from_millis(500));
            let calm = testbed.stall_detector.held(began, Instant::now());
            for (node, probe) in probes {
                let said = probe.stop(began);
                if !calm {
                    skipped("readiness of the others", "the machine stood still");
                    continue;
                }
                assert_eq!(
                    said,
                    [200],
                    "node {node}, {victim} orderly: {orderly}\n{}",
                    testbed.logs()
                );
            }
        }
    }
}
