//! Writers: clients that deposit money, retry each command with its idempotency key until it is
//! answered, and record the replies.
//!
//! Each amount is unique in a run, so a history shows which commands took effect and how often. Only
//! complete responses are recorded.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::client;
use crate::http::{Client, Request, Response};
use crate::wait;

/// Amounts are `writer * AMOUNTS_PER_WRITER + n`.
pub const AMOUNTS_PER_WRITER: i64 = 10_000_000;

/// An acknowledged command.
#[derive(Debug, Clone)]
pub struct Ack {
    pub account: usize,
    pub amount: i64,
    pub key: String,
    pub sequence: u64,
    pub reply: Response,
}

/// A balance that a node showed, in a fresh read or in a rejection.
#[derive(Debug, Clone)]
pub struct Observation {
    pub account: usize,
    /// The sequence number it was shown for; a rejection does not say.
    pub sequence: Option<u64>,
    /// The account's highest sequence number that any client had seen before this request.
    pub known: u64,
    pub balance: i64,
}

/// The replies that one `Writer` recorded.
#[derive(Debug, Clone, Default)]
pub struct ReplyLog {
    pub writer: i64,
    /// How many commands were issued: amounts 1 to this.
    pub issued: i64,
    pub acks: Vec<Ack>,
    pub observations: Vec<Observation>,
    /// Attempts that got no answer or a retryable refusal.
    pub retries: u64,
    /// Answers that were marked as the stored reply of an earlier attempt.
    pub replays: u64,
}

/// Each account's highest sequence number seen by any client. Later requests must not see an older
/// state.
#[derive(Debug, Clone)]
pub struct KnownSequences(Arc<[AtomicU64]>);

impl KnownSequences {
    /// Starts every account at 0.
    pub fn new(accounts: usize) -> Self {
        Self((0..accounts).map(|_| AtomicU64::new(0)).collect())
    }

    /// The account's highest sequence number seen so far.
    pub fn of(&self, account: usize) -> u64 {
        self.0[account].load(Ordering::SeqCst)
    }

    /// Records a sequence number from a reply.
    pub fn learn(&self, account: usize, sequence: u64) {
        self.0[account].fetch_max(sequence, Ordering::SeqCst);
    }
}

#[derive(Debug)]
pub struct Writer {
    /// Each attempt picks one at random.
    nodes: Vec<Client>,
    rng: StdRng,
    accounts: Arc<[String]>,
    known: KnownSequences,
    retry_timeout: Duration,
    /// The pause between requests.
    pace: Duration,
    /// Whether the node's disk will fail, so that `internal` errors are expected.
    disk_fails: bool,
    /// How often the node's power was switched; it is off when this is odd.
    switched: Arc<AtomicU64>,
    /// How many commands of all writers were answered.
    answered: Arc<AtomicU64>,
    /// Set when the `Workload` is dropped.
    abandoned: Arc<AtomicBool>,
    log: ReplyLog,
}

impl Writer {
    /// `number` starts at 1 and selects the writer's range of amounts.
    pub fn new(number: i64, address: SocketAddr, accounts: Arc<[String]>, seed: u64) -> Self {
        assert!(number >= 1);
        Self {
            nodes: vec![Client::new(address)],
            rng: StdRng::seed_from_u64(seed),
            known: KnownSequences::new(accounts.len()),
            accounts,
            retry_timeout: Duration::from_secs(180),
            pace: Duration::ZERO,
            disk_fails: false,
            switched: Arc::default(),
            answered: Arc::default(),
            abandoned: Arc::default(),
            log: ReplyLog {
                writer: number,
                ..ReplyLog::default()
            },
        }
    }

    /// A writer that uses any node that can serve it, and pauses for `pace` between requests.
    fn anywhere(
        number: i64,
        addresses: &[SocketAddr],
        accounts: &Arc<[String]>,
        pace: Duration,
        seed: u64,
    ) -> Self {
        Self {
            nodes: vec![Client::anywhere(addresses).patient_for(Duration::from_secs(5))],
            pace,
            ..Self::new(number, addresses[0], Arc::clone(accounts), seed)
        }
    }

    /// Works in a thread of its own until told to stop; its last command is answered before it
    /// ends.
    pub fn work(mut self, stop: Arc<AtomicBool>) -> JoinHandle<ReplyLog> {
        std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                match self.rng.random_range(0..10) {
                    0 => self.read(),
                    1 => self.overdraw(),
                    _ => self.deposit(),
                }
                if !self.pace.is_zero() {
                    wait::let_pass(self.pace);
                }
            }
            self.log
        })
    }

    fn deposit(&mut self) {
        let account = self.rng.random_range(0..self.accounts.len());
        self.log.issued += 1;
        let amount = self.log.writer * AMOUNTS_PER_WRITER + self.log.issued;
        let key = format!("writer-{}-{}", self.log.writer, self.log.issued);
        let request = client::deposit(&self.accounts[account], amount).key(&key);
        let reply = self.until_answered(&request);
        if reply.header("Idempotent-Replay") == Some("true") {
            self.log.replays += 1;
        }
        let sequence = reply.json()["sequence_number"]
            .as_u64()
            .expect("a success has a sequence number");
        self.known.learn(account, sequence);
        self.log.acks.push(Ack {
            account,
            amount,
            key,
            sequence,
            reply,
        });
        self.answered.fetch_add(1, Ordering::Relaxed);
    }

    /// Sends once. Discards an answer that overlaps a simulated power cut: the process survives the
    /// cut briefly, which a real one would not.
    fn ask(&mut self, request: &Request) -> io::Result<Response> {
        let before = self.switched.load(Ordering::SeqCst);
        let node = self.rng.random_range(0..self.nodes.len());
        let response = self.nodes[node].try_send(request)?;
        let same_period = before == self.switched.load(Ordering::SeqCst);
        if !(same_period && before.is_multiple_of(2)) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(response)
    }

    fn until_answered(&mut self, request: &Request) -> Response {
        let deadline = Instant::now() + self.retry_timeout;
        loop {
            let answer = self.ask(request);
            match &answer {
                Ok(response) if matches!(response.status, 200 | 201) => return response.clone(),
                Ok(response) if self.may_refuse(response) => {}
                Ok(response) => panic!(
                    "{request:?} was answered {}: {}",
                    response.status,
                    response.text()
                ),
                Err(_) => {}
            }
            assert!(
                Instant::now() < deadline,
                "{request:?} had no answer in {:?}; the last attempt: {answer:?}",
                self.retry_timeout
            );
            // The nodes of another test may have these addresses by now.
            assert!(
                !self.abandoned.load(Ordering::Relaxed),
                "the test has failed"
            );
            self.log.retries += 1;
            wait::let_pass(Duration::from_millis(3));
        }
    }

    /// Whether this refusal is acceptable at any time.
    fn may_refuse(&self, response: &Response) -> bool {
        client::may_come_again(response) || self.disk_fails && response.code() == "internal"
    }

    fn read(&mut self) {
        let account = self.rng.random_range(0..self.accounts.len());
        let known = self.known.of(account);
        let Ok(response) = self.ask(&client::fresh(&self.accounts[account])) else {
            return;
        };
        if response.status == 200 {
            let body = response.json();
            let sequence = body["sequence_number"].as_u64();
            let balance = body["state"]["balance_cents"].as_i64();
            self.saw(account, known, sequence, balance);
        }
        assert!(
            response.status == 200 || self.may_refuse(&response),
            "a fresh read was answered {}: {}",
            response.status,
            response.text()
        );
    }

    fn overdraw(&mut self) {
        let account = self.rng.random_range(0..self.accounts.len());
        let known = self.known.of(account);
        let Ok(response) = self.ask(&client::overdraw(&self.accounts[account])) else {
            return;
        };
        match response.status {
            422 => {
                let balance = response.json()["balance_cents"].as_i64();
                self.saw(account, known, None, balance);
            }
            _ if self.may_refuse(&response) => {}
            status => panic!("an overdraft was answered {status}: {}", response.text()),
        }
    }

    fn saw(&mut self, account: usize, known: u64, sequence: Option<u64>, balance: Option<i64>) {
        let balance = balance.expect("the answer names the balance");
        if let Some(sequence) = sequence {
            self.known.learn(account, sequence);
        }
        self.log.observations.push(Observation {
            account,
            sequence,
            known,
            balance,
        });
    }
}

/// Several writers at work on the same accounts.
#[derive(Debug)]
pub struct Workload {
    stop: Arc<AtomicBool>,
    switched: Arc<AtomicU64>,
    answered: Arc<AtomicU64>,
    abandoned: Arc<AtomicBool>,
    threads: Vec<JoinHandle<ReplyLog>>,
}

impl Workload {
    /// Starts `count` clients of one node.
    pub fn start(
        count: i64,
        address: SocketAddr,
        accounts: &Arc<[String]>,
        rng: &mut StdRng,
    ) -> Self {
        Self::start_each(count, rng, |number, seed| {
            Writer::new(number, address, Arc::clone(accounts), seed)
        })
    }

    /// Starts this many clients of a node whose disk is going to fail.
    pub fn start_on_failing_disk(
        count: i64,
        address: SocketAddr,
        accounts: &Arc<[String]>,
        rng: &mut StdRng,
    ) -> Self {
        Self::start_each(count, rng, |number, seed| Writer {
            disk_fails: true,
            ..Writer::new(number, address, Arc::clone(accounts), seed)
        })
    }

    /// Like `start_paced`, but tolerates `internal` errors from damaged files.
    pub fn start_on_damaged_files(
        count: i64,
        addresses: &[SocketAddr],
        accounts: &Arc<[String]>,
        pace: Duration,
        rng: &mut StdRng,
    ) -> Self {
        Self::start_each(count, rng, |number, seed| Writer {
            disk_fails: true,
            ..Writer::anywhere(number, addresses, accounts, pace, seed)
        })
    }

    /// Starts this many clients of a cluster: each goes to whichever node can serve it.
    pub fn start_anywhere(
        count: i64,
        addresses: &[SocketAddr],
        accounts: &Arc<[String]>,
        rng: &mut StdRng,
    ) -> Self {
        Self::start_paced(count, addresses, accounts, Duration::ZERO, rng)
    }

    /// Like `start_anywhere`, with a pause of `pace` between requests.
    pub fn start_paced(
        count: i64,
        addresses: &[SocketAddr],
        accounts: &Arc<[String]>,
        pace: Duration,
        rng: &mut StdRng,
    ) -> Self {
        Self::start_each(count, rng, |number, seed| {
            Writer::anywhere(number, addresses, accounts, pace, seed)
        })
    }

    /// Starts `count` clients that pick a random node for each attempt, including retries.
    pub fn start_everywhere(
        count: i64,
        addresses: &[SocketAddr],
        accounts: &Arc<[String]>,
        pace: Duration,
        rng: &mut StdRng,
    ) -> Self {
        Self::start_each(count, rng, |number, seed| {
            let patient = |address| Client::new(address).patient_for(Duration::from_secs(5));
            Writer {
                nodes: addresses.iter().copied().map(patient).collect(),
                pace,
                ..Writer::new(number, addresses[0], Arc::clone(accounts), seed)
            }
        })
    }

    fn start_each(count: i64, rng: &mut StdRng, writer: impl Fn(i64, u64) -> Writer) -> Self {
        let (stop, switched, answered) = (Arc::default(), Arc::default(), Arc::default());
        let abandoned = Arc::default();
        let mut known = None;
        let threads = (1..=count)
            .map(|number| {
                let mut writer = writer(number, rng.random());
                writer.switched = Arc::clone(&switched);
                writer.answered = Arc::clone(&answered);
                writer.abandoned = Arc::clone(&abandoned);
                writer.known = known.get_or_insert_with(|| writer.known.clone()).clone();
                writer.work(Arc::clone(&stop))
            })
            .collect();
        Self {
            stop,
            switched,
            answered,
            abandoned,
            threads,
        }
    }

    /// Waits for `more` further answers, so that faults hit a busy node even on a slow machine.
    pub fn progress(&mut self, more: u64) {
        let goal = self.answered.load(Ordering::Relaxed) + more;
        wait::until("writers are answered", Duration::from_secs(180), || {
            self.check();
            (self.answered.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }

    /// Says that the power is about to fail, or that it is back.
    pub fn switch_power(&self) {
        self.switched.fetch_add(1, Ordering::SeqCst);
    }

    /// Panics if a writer has given up, so that a long run fails early.
    pub fn check(&mut self) {
        if let Some(at) = self.threads.iter().position(JoinHandle::is_finished) {
            drop(join(self.threads.swap_remove(at)));
            panic!("a writer stopped before its time");
        }
    }

    /// Lets each writer finish its command, and returns the recorded replies.
    pub fn stop(mut self) -> Vec<ReplyLog> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(join).collect()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.abandoned.store(true, Ordering::Relaxed);
    }
}

fn join(thread: JoinHandle<ReplyLog>) -> ReplyLog {
    match thread.join() {
        Ok(log) => log,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Opens accounts named `a-0`, `a-1`, ...
pub fn open_accounts(address: SocketAddr, count: usize) -> Arc<[String]> {
    let mut http = Client::new(address);
    (0..count)
        .map(|n| {
            let id = format!("a-{n}");
            client::expect_success(&mut http, &client::open(&id));
            id
        })
        .collect()
}
