//! Transactions: clients that send opposed transfers, lists with conditions, single commands and fresh reads to the
//! accounts of two partitions, retry them under their keys, and record what they hear.
//!
//! They use accounts of their own. `checks` compares the record with the logs.

pub(crate) mod checks;
mod request;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::Answer;
use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use tokio::time::{Instant, sleep};

use self::request::{AttemptOutcome, Form, Leg, Outcome, Request, Step};
use crate::clients::ClientContext;
use crate::seeded_rng::SeededRng;
use crate::world::World;

const PARTITIONS: [&str; 2] = ["north", "south"];
/// Accounts per partition. Opening them all takes more records than `raft.max_batch_commands`.
const ACCOUNTS: usize = 4;
const FUNDS_CENTS: i64 = 150;
/// With this variable set, a transfer is sent as two single commands, which the checks must notice.
pub(crate) const SPLIT_TRANSFERS: &str = "PHALANX_SPLIT_TRANSFERS";

/// Whether the stream is one of this workload.
pub(crate) fn owns(stream: &StreamName) -> bool {
    stream
        .partition()
        .is_some_and(|it| PARTITIONS.contains(&it))
}

/// One request from its first attempt to its end.
#[derive(Debug, Clone)]
struct Operation {
    request: Request,
    /// A logical time that orders all starts and ends of operations.
    began: u64,
    /// `u64::MAX` if it may still take effect.
    ended: u64,
    /// The outcome of an attempt was not known.
    tainted: bool,
    outcome: Outcome,
}

/// Everything that these clients did.
#[derive(Debug, Default)]
pub(crate) struct TransactionLog {
    moment: AtomicU64,
    operations: Mutex<Vec<Operation>>,
    /// Answers that were the stored reply of another attempt.
    replays: AtomicU64,
}

impl TransactionLog {
    fn moment(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::SeqCst)
    }
}

/// Sends transactions.
pub(crate) struct Client {
    rng: SeededRng,
    context: Arc<ClientContext>,
    transaction_log: Arc<TransactionLog>,
}

impl Client {
    pub(crate) fn new(world: &World) -> Self {
        Self {
            rng: world.rng.fork(),
            context: Arc::clone(&world.context),
            transaction_log: Arc::clone(&world.transaction_log),
        }
    }

    /// Sends requests until `context.closing` is set.
    pub(crate) async fn run(self) {
        let mut is_open = [false; PARTITIONS.len()];
        while !self.context.closing.load(Ordering::SeqCst) {
            sleep(self.rng.millis(1, 400)).await;
            let partition = self.below(PARTITIONS.len());
            if is_open[partition] {
                Box::pin(self.ask_anything(partition)).await;
            } else {
                is_open[partition] = self.open(partition).await;
            }
        }
    }

    /// Checks that no account is still locked: a transaction over all accounts of each partition must commit soon.
    pub(crate) async fn probe(&self, within: Duration) {
        let deadline = Instant::now() + within;
        for (partition, name) in PARTITIONS.into_iter().enumerate() {
            loop {
                self.open(partition).await;
                let legs = (0..ACCOUNTS).map(|account| (account, Step::PayIn(1)));
                let outcome = self.ask(partition, Form::List, legs.collect()).await;
                if matches!(outcome, Outcome::Stored { .. }) {
                    break;
                }
                if Instant::now() > deadline {
                    return self.context.trace.violated(format!(
                        "{name} takes no transactions {within:?} after all was mended: {outcome:?}"
                    ));
                }
            }
        }
    }

    /// Opens and funds all accounts at once; returns whether they are known to be open.
    async fn open(&self, partition: usize) -> bool {
        let legs = (0..ACCOUNTS)
            .flat_map(|account| [(account, Step::Open), (account, Step::PayIn(FUNDS_CENTS))]);
        let outcome = self.ask(partition, Form::List, legs.collect()).await;
        matches!(outcome, Outcome::Stored { .. } | Outcome::Rejected(_))
    }

    /// Two transactions that name their accounts in opposite orders, with reads or a command among them.
    async fn ask_anything(&self, partition: usize) {
        let (first, stride) = (self.below(ACCOUNTS), 1 + self.below(ACCOUNTS - 1));
        let second = (first + stride) % ACCOUNTS;
        let bystander = async {
            sleep(self.rng.micros(0, 20_000)).await;
            if self.rng.happens(0.3) {
                let legs = vec![(second, Step::PayIn(self.cents()))];
                self.ask(partition, Form::Command, legs).await;
            } else {
                // Whatever the first read shows of a transaction, the second must show too.
                self.read(partition, first).await;
                self.read(partition, second).await;
            }
        };
        tokio::join!(
            Box::pin(self.transfer(partition, first, second)),
            Box::pin(self.transfer(partition, second, first)),
            Box::pin(bystander),
        );
    }

    async fn transfer(&self, partition: usize, from: usize, to: usize) {
        let cents = self.cents();
        let mut legs = vec![(from, Step::Withdraw(cents)), (to, Step::Deposit(cents))];
        if std::env::var_os(SPLIT_TRANSFERS).is_some() {
            for leg in legs {
                self.ask(partition, Form::Command, vec![leg]).await;
            }
            return;
        }
        let third = self.below(ACCOUNTS);
        let form = match self.rng.between(0, 9) {
            0..=4 => Form::MoveMoney,
            5 => Form::DryRun,
            6 | 7 => {
                // The second transfer may need the first one's money, or fail after the first was decided.
                let more = self.cents();
                legs.extend([(to, Step::Withdraw(more)), (third, Step::Deposit(more))]);
                Form::List
            }
            _ => {
                if let Outcome::State(read) = self.read(partition, third).await {
                    legs.insert(self.below(3), (third, Step::IfMatch(read.sequence)));
                }
                Form::List
            }
        };
        self.ask(partition, form, legs).await;
    }

    async fn read(&self, partition: usize, account: usize) -> Outcome {
        self.ask(partition, Form::Read(account), Vec::new()).await
    }

    fn below(&self, end: usize) -> usize {
        usize::try_from(self.rng.between(0, end as u64 - 1)).unwrap()
    }

    fn cents(&self) -> i64 {
        self.rng.between(1, 160).cast_signed()
    }

    /// Sends one request a few times, until it is decided, and records it.
    async fn ask(&self, partition: usize, form: Form, legs: Vec<Leg>) -> Outcome {
        let began = self.transaction_log.moment();
        let request = Request {
            partition,
            form,
            legs,
            key: format!("t-{began}"),
        };
        let (mut outcome, mut tainted) = (Outcome::NotStored, false);
        for _ in 0..self.rng.between(1, 8) {
            match Box::pin(self.attempt(&request)).await {
                AttemptOutcome::Decided(decided) => {
                    outcome = decided;
                    break;
                }
                AttemptOutcome::Replayed(decided) => {
                    if !tainted {
                        let what = format!("{request:?} is new, and called a replay");
                        self.context.trace.violated(what);
                    }
                    outcome = decided;
                    break;
                }
                AttemptOutcome::NotApplied => {}
                AttemptOutcome::Unknown => (outcome, tainted) = (Outcome::Unknown, true),
            }
            sleep(self.rng.millis(1, 200)).await;
        }
        let ended = match outcome {
            Outcome::Unknown => u64::MAX,
            _ => self.transaction_log.moment(),
        };
        if matches!(outcome, Outcome::Stored { .. }) && self.rng.happens(0.15) {
            Box::pin(self.repeat(&request, &outcome)).await;
        }
        self.transaction_log.operations.lock().push(Operation {
            request,
            began,
            ended,
            tainted,
            outcome: outcome.clone(),
        });
        outcome
    }

    /// Resends an accepted request. Any node must replay the first reply.
    async fn repeat(&self, request: &Request, first: &Outcome) {
        match Box::pin(self.attempt(request)).await {
            AttemptOutcome::Replayed(again) if again == *first => {}
            AttemptOutcome::NotApplied | AttemptOutcome::Unknown => {}
            again => {
                let what = format!("{request:?}: {again:?} is no replay of {first:?}");
                self.context.trace.violated(what);
            }
        }
    }

    async fn attempt(&self, request: &Request) -> AttemptOutcome {
        let (endpoints, trace) = (self.context.endpoints.all(), &self.context.trace);
        if endpoints.is_empty() {
            return AttemptOutcome::NotApplied;
        }
        let endpoint = self.rng.pick(&endpoints);
        let mut gone = endpoint.gone.clone();
        let within = self.rng.millis(300, 4_000);
        // Some clients hang up while the transaction holds their accounts, and retry while it still runs.
        let patience = if self.rng.happens(0.1) {
            self.rng.micros(0, 10_000)
        } else {
            within + Duration::from_secs(1)
        };
        trace.note(&format!("node {} is asked {request:?}", endpoint.node));
        let answer = async {
            match request.form {
                Form::Read(account) => {
                    let (answer, _) = endpoint
                        .router
                        .read_fresh(&request.stream(account), within)
                        .await;
                    request.understand(answer.unwrap_or_else(Answer::Failed), trace)
                }
                Form::Command => {
                    let (stream, command) = (request.stream(request.legs[0].0), request.command());
                    let answer = endpoint.router.submit(&stream, &command, within).await;
                    request.understand(answer.unwrap_or_else(Answer::Failed), trace)
                }
                Form::MoveMoney | Form::DryRun | Form::List => {
                    let transaction = TransactionEnvelope::new(request.command());
                    let answer = endpoint.router.transact(&transaction, within).await;
                    let answer = answer.unwrap_or_else(TransactionAnswer::Failed);
                    request.understand_transaction(answer, trace)
                }
            }
        };
        let heard = tokio::select! {
            biased;
            _ = gone.wait_for(|gone| *gone) => AttemptOutcome::Unknown,
            heard = Box::pin(answer) => heard,
            () = sleep(patience) => AttemptOutcome::Unknown,
        };
        trace.note(&format!("{} is answered: {heard:?}", request.key));
        if matches!(heard, AttemptOutcome::Replayed(_)) {
            self.transaction_log.replays.fetch_add(1, Ordering::Relaxed);
        }
        heard
    }
}
