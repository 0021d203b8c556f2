//! Clients follow a view's changes at each node while the view's writer and the leaders are killed.
//!
//! A `Follower` reads the change stream of one node, or of each in turn, and resumes where it was cut off.
//! One also disconnects regularly. Resets are allowed, but no row may be missed. So each row changes once,
//! and must be reported at or after its position, or be covered by a later reset.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use harness::client;
use harness::http::{Client, Request};
use harness::sse::{Message, Stream};
use harness::{measured, wait};

use super::{BACK_WITHIN, started, writer_of};
use crate::network::net::NODES;
use crate::network::testbed::Testbed;

const TARGET: &str = "/v1/views/accounts/changes";
const KILLS: usize = 4;
const CALM: Duration = Duration::from_secs(2);
const PACE: Duration = Duration::from_millis(15);
/// How long the intermittent client stays connected, and then disconnected: about a node's downtime.
const AWAY: Duration = Duration::from_millis(2_300);
const LEAVES: &str = "that goes away";

type Position = (u64, u64);

fn position(text: &str) -> Position {
    let (shard, number) = text.split_once(':').expect("shard:number");
    let number = number.parse().expect("a number");
    (shard.parse().expect("a number"), number)
}

/// The changes and resets that a `Follower` received.
#[derive(Debug, Default)]
struct ReceivedChanges {
    /// By key, the last position.
    told: BTreeMap<String, Position>,
    /// By shard, the position that resets have covered.
    read: BTreeMap<u64, u64>,
    /// The number of resets by reason.
    resets: BTreeMap<String, usize>,
    streams: usize,
}

impl ReceivedChanges {
    fn take(&mut self, message: &Message) {
        if message.data.is_empty() {
            return;
        }
        let data = message.json();
        let text = |name: &str| data[name].as_str().expect("a text").to_owned();
        match &*message.kind {
            "change" => {
                let at = position(&text("position"));
                for row in data["rows"].as_array().expect("rows") {
                    let key = row["key"].as_str().expect("a key").to_owned();
                    self.told.insert(key, at);
                }
            }
            "reset" => {
                *self.resets.entry(text("reason")).or_default() += 1;
                let positions = text("positions");
                let positions = positions.split(',').filter(|text| !text.is_empty());
                for (shard, number) in positions.map(position) {
                    let read = self.read.entry(shard).or_default();
                    *read = number.max(*read);
                }
            }
            other => panic!("{other}: {data}"),
        }
    }

    fn was_told(&self, key: &str, (shard, number): Position) -> bool {
        let told = self.told.get(key);
        told.is_some_and(|told| told.0 == shard && told.1 >= number)
    }

    fn knows(&self, key: &str, at: Position) -> bool {
        let (shard, number) = at;
        let read = self.read.get(&shard).is_some_and(|read| *read >= number);
        read || self.was_told(key, at)
    }
}

struct Follower {
    what: String,
    received: Arc<Mutex<ReceivedChanges>>,
    thread: JoinHandle<()>,
}

impl Follower {
    fn start(what: String, plan: ConnectionPlan, stop: &Arc<AtomicBool>) -> Self {
        let received = Arc::<Mutex<ReceivedChanges>>::default();
        let (kept, stop) = (Arc::clone(&received), Arc::clone(stop));
        let thread = std::thread::spawn(move || follow(&plan, &kept, &stop));
        Self {
            what,
            received,
            thread,
        }
    }

    /// Waits until changes or resets cover all rows. Returns how many came as individual changes.
    fn settle(&self, opened: &[(String, Position)]) -> usize {
        let missing = || {
            let received = self.received.lock().expect("no follower panics");
            let missing = opened.iter().filter(|(key, at)| !received.knows(key, *at));
            missing.cloned().collect::<Vec<_>>()
        };
        let settled = wait::poll(BACK_WITHIN, || missing().is_empty().then_some(()));
        let received = self.received.lock().expect("no follower panics");
        assert!(
            settled.is_some(),
            "the follower {} never heard of {:?}; {:?} {:?}",
            self.what,
            missing_of(opened, &received),
            received.read,
            received.resets
        );
        let told = opened
            .iter()
            .filter(|(key, at)| received.was_told(key, *at));
        let told = told.count();
        measured(
            &format!("changes while nodes die, follower {}", self.what),
            format!(
                "{told} of {} rows told one by one, over {} streams, resets {:?}",
                opened.len(),
                received.streams,
                received.resets
            ),
        );
        told
    }
}

fn missing_of<'a>(
    opened: &'a [(String, Position)],
    received: &ReceivedChanges,
) -> Vec<&'a (String, Position)> {
    let missing = opened.iter().filter(|(key, at)| !received.knows(key, *at));
    missing.take(20).collect()
}

/// How a `Follower` connects.
struct ConnectionPlan {
    /// The nodes to use in turn.
    addresses: Vec<SocketAddr>,
    /// How long to stay connected, and then disconnected. `None` stays connected.
    leaves: Option<Duration>,
}

/// Follows until it is stopped and its stream has ended.
fn follow(plan: &ConnectionPlan, received: &Mutex<ReceivedChanges>, stop: &AtomicBool) {
    let mut last: Option<String> = None;
    for address in plan.addresses.iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let came = Instant::now();
        let Ok(mut stream) = Stream::try_open(*address, TARGET, last.as_deref()) else {
            wait::let_pass(Duration::from_millis(50));
            continue;
        };
        received.lock().expect("nobody panics").streams += 1;
        while let Some(message) = stream.try_message() {
            received.lock().expect("nobody panics").take(&message);
            last = Some(stream.last_id.clone()).filter(|id| !id.is_empty());
            if plan.leaves.is_some_and(|leaves| came.elapsed() > leaves) {
                break;
            }
        }
        drop(stream);
        if let Some(leaves) = plan.leaves.filter(|_| !stop.load(Ordering::Relaxed)) {
            wait::let_pass(leaves);
        }
    }
}

/// Opens accounts, each once, until it is stopped; returns them with their positions.
fn open(addresses: &[SocketAddr], stop: &AtomicBool) -> Vec<(String, Position)> {
    let mut http = Client::anywhere(addresses).patient_for(Duration::from_secs(5));
    let mut opened = Vec::new();
    while opened.len() <= 80 || !stop.load(Ordering::Relaxed) {
        let id = format!("once-{}", opened.len());
        let at = position(&client::store(&mut http, &client::open(&id)));
        opened.push((id, at));
        wait::let_pass(PACE);
    }
    opened
}

/// Kills and restarts the views' writer in even rounds, and the busiest leader in odd ones.
fn kill(testbed: &mut Testbed, round: usize) {
    let victim = match round % 2 {
        0 => writer_of(testbed),
        _ => testbed.busiest().0,
    };
    let moment = testbed.random_ms(50..600);
    wait::let_pass(moment);
    testbed.cluster.kill(victim);
    wait::let_pass(CALM);
    let next = writer_of(testbed);
    assert_ne!(next, victim, "it is dead");
    testbed.cluster.start(victim);
    testbed.wait_whole();
    wait::let_pass(CALM);
}

#[test]
fn changes_at_any_node_are_told_or_called_lost_while_writers_and_leaders_die() {
    let _alone = crate::exclusive();
    let Some((mut testbed, _server, _port)) = started("changes while nodes die", None) else {
        return;
    };
    let mut load = testbed.load();
    let addresses = testbed.cluster.addresses();
    writer_of(&testbed);
    wait::until("changes are told at each node", BACK_WITHIN, || {
        let told = |address: &SocketAddr| {
            let head = Request::new("HEAD", TARGET);
            let answer = Client::new(*address).try_send(&head);
            answer.is_ok_and(|answer| answer.status == 200)
        };
        addresses.iter().all(told).then_some(())
    });
    let stop = Arc::<AtomicBool>::default();
    let plan = |addresses: &[SocketAddr], leaves| ConnectionPlan {
        addresses: addresses.to_vec(),
        leaves,
    };
    let ways = [
        ("anywhere", plan(&addresses, None)),
        (LEAVES, plan(&addresses, Some(AWAY))),
    ];
    let ways = ways.map(|(what, plan)| (what.to_owned(), plan));
    let followers: Vec<Follower> = NODES
        .map(|node| {
            (
                format!("at node {node}"),
                plan(&[testbed.cluster.address(node)], None),
            )
        })
        .into_iter()
        .chain(ways)
        .map(|(what, plan)| Follower::start(what, plan, &stop))
        .collect();
    let written = Arc::<AtomicBool>::default();
    let opener = {
        let (addresses, written) = (addresses, Arc::clone(&written));
        std::thread::spawn(move || open(&addresses, &written))
    };
    for round in 0..KILLS {
        kill(&mut testbed, round);
        load.check();
    }
    written.store(true, Ordering::Relaxed);
    let opened = opener.join().expect("accounts are opened");
    assert!(opened.len() > 80, "{}", opened.len());
    for follower in &followers {
        let told = follower.settle(&opened);
        assert!(
            told * 2 > opened.len() || follower.what == LEAVES,
            "{}: {told} rows were told of one by one",
            follower.what
        );
    }
    stop.store(true, Ordering::Relaxed);
    // This kills the nodes, which ends the streams.
    testbed.finish(load);
    for follower in followers {
        follower
            .thread
            .join()
            .expect("no follower was told nonsense");
    }
}
