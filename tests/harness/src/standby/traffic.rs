//! Clients that know the nodes of a source and of its standby, and repeat each request until it succeeds.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::Value;

use crate::cluster::{Cluster, SOON};
use crate::http::{Client, Request};
use crate::wait;

/// These clients change the node after every request, so that both clusters are asked all the time.
const ROAMING_CLIENTS: usize = 2;
/// After all nodes have refused a request.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How many times longer the clients pause in [`Traffic::slowed`].
const SLOWDOWN: usize = 10;

/// Makes a fresh read, or a command with the given idempotency key.
pub type Generator = fn(&str, &mut StdRng) -> Request;

/// A request that has succeeded.
#[derive(Debug)]
pub struct Success {
    pub key: String,
    pub reply: Value,
    /// Including all attempts.
    pub took: Duration,
    is_from_standby: bool,
    /// When the last attempt began.
    sent: Instant,
    answered: Instant,
}

#[derive(Default)]
struct Shared {
    successes: AtomicUsize,
    is_slowed: AtomicBool,
    /// Clients begin no new request.
    is_stopping: AtomicBool,
    /// Clients give up their current request too.
    is_dropped: AtomicBool,
}

/// Its threads end when it is dropped.
pub struct Traffic {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<Vec<Success>>>,
}

impl Traffic {
    /// Each client waits for `pause` between its requests.
    pub fn start(
        source: &Cluster,
        standby: &Cluster,
        clients: usize,
        pause: Duration,
        generate: Generator,
    ) -> Self {
        let shared = Arc::<Shared>::default();
        let addresses: Vec<SocketAddr> = [source.addresses(), standby.addresses()].concat();
        let mut threads = Vec::new();
        for number in 0..clients {
            let sender = Sender {
                nodes: addresses.iter().copied().map(Client::new).collect(),
                source_nodes: source.setups.len(),
                turn: number,
                shared: Arc::clone(&shared),
            };
            threads.push(thread::spawn(move || sender.run(number, pause, generate)));
        }
        Self { shared, threads }
    }

    /// How many requests have succeeded so far.
    #[track_caller]
    pub fn successes(&self) -> usize {
        let has_failed = self.threads.iter().any(JoinHandle::is_finished);
        assert!(!has_failed, "a client has panicked");
        self.shared.successes.load(Ordering::Relaxed)
    }

    /// Waits until this many more requests have succeeded.
    #[track_caller]
    pub fn progress(&self, more: usize) {
        let goal = self.successes() + more;
        wait::until("requests succeed", SOON, || {
            (self.successes() >= goal).then_some(())
        });
    }

    /// Sends fewer requests while `work` runs.
    pub fn slowed(&self, work: impl FnOnce()) {
        self.shared.is_slowed.store(true, Ordering::Relaxed);
        work();
        self.shared.is_slowed.store(false, Ordering::Relaxed);
    }

    /// Lets each client finish its request. Asserts that first only the source served, and then only the standby.
    #[track_caller]
    pub fn finish(&mut self) -> Vec<Success> {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        wait::until("the last requests succeed", SOON, || {
            self.threads
                .iter()
                .all(JoinHandle::is_finished)
                .then_some(())
        });
        let mut all: Vec<Success> = Vec::new();
        for thread in self.threads.drain(..) {
            all.extend(thread.join().expect("no client has panicked"));
        }
        let (new, old): (Vec<&Success>, Vec<&Success>) =
            all.iter().partition(|it| it.is_from_standby);
        let first = new
            .iter()
            .min_by_key(|it| it.answered)
            .expect("the standby has served");
        let last = old
            .iter()
            .max_by_key(|it| it.sent)
            .expect("the source has served");
        assert!(
            last.sent < first.answered,
            "the source served {last:?} after the standby had served {first:?}"
        );
        all
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.shared.is_dropped.store(true, Ordering::Relaxed);
    }
}

struct Sender {
    /// The source's nodes, then the standby's.
    nodes: Vec<Client>,
    source_nodes: usize,
    turn: usize,
    shared: Arc<Shared>,
}

impl Sender {
    fn run(mut self, number: usize, pause: Duration, generate: Generator) -> Vec<Success> {
        let mut random = StdRng::seed_from_u64(number as u64);
        let mut done: Vec<Success> = Vec::new();
        while !self.shared.is_stopping.load(Ordering::Relaxed) {
            let key = format!("traffic-{number}-{}", done.len());
            let request = generate(&key, &mut random);
            let Some(success) = self.send(key, &request) else {
                break;
            };
            done.push(success);
            self.shared.successes.fetch_add(1, Ordering::Relaxed);
            self.turn += usize::from(number < ROAMING_CLIENTS);
            for _ in 0..SLOWDOWN {
                wait::let_pass(pause);
                if !self.shared.is_slowed.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
        done
    }

    /// `None` if the traffic is dropped first.
    fn send(&mut self, key: String, request: &Request) -> Option<Success> {
        let (began, first_turn) = (Instant::now(), self.turn);
        while !self.shared.is_dropped.load(Ordering::Relaxed) {
            let (at, sent) = (self.turn % self.nodes.len(), Instant::now());
            let result = self.nodes[at].try_send(request);
            let answered = Instant::now();
            if !request.is_retried_after(&result) {
                let response = result.expect("the request has a key");
                let is_from_standby = at >= self.source_nodes;
                assert!(
                    response.status < 300,
                    "{key}, from the standby: {is_from_standby}: {}",
                    response.text()
                );
                return Some(Success {
                    key,
                    reply: response.json(),
                    took: answered - began,
                    is_from_standby,
                    sent,
                    answered,
                });
            }
            self.turn += 1;
            if (self.turn - first_turn).is_multiple_of(self.nodes.len()) {
                wait::let_pass(RETRY_PAUSE);
            }
        }
        None
    }
}
