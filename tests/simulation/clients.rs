//! Clients that send one request at a time to any node, retry with the same idempotency key while the outcome
//! is unknown, and record each reply and its time.
//!
//! Times come from one counter, so "completed before the other began" has no ties.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, FailureKind, Precondition};

use phalanx_net::NodeId;
use tokio::time::Instant;

use crate::node::Endpoint;
use crate::seeded_rng::{SeededRng, Trace};

/// What a client wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Open,
    Deposit(i64),
    Withdraw(i64),
    Read,
}

/// The final outcome of a request, as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The request is still running, or the client gave up without learning the outcome.
    Unknown,
    /// Every attempt was refused as not applied.
    NotStored,
    Accepted {
        sequence: u64,
        position: u64,
        shard: u32,
    },
    Rejected {
        code: String,
        /// The balance that the rejection names.
        balance: Option<i64>,
    },
    Mismatch {
        sequence: u64,
    },
    State {
        sequence: u64,
        balance: i64,
    },
    NotFound,
}

/// One request from its first attempt to its end.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) stream: StreamName,
    pub(crate) action: Action,
    pub(crate) key: String,
    pub(crate) precondition: Precondition,
    pub(crate) began: u64,
    /// `u64::MAX` as long as it has no end.
    pub(crate) ended: u64,
    /// The outcome of an attempt was not known.
    pub(crate) tainted: bool,
    pub(crate) outcome: Outcome,
}

/// Everything that clients did.
#[derive(Debug, Default)]
pub(crate) struct OperationLog {
    moment: AtomicU64,
    operations: Mutex<Vec<Operation>>,
}

impl OperationLog {
    fn moment(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::SeqCst)
    }

    fn begin(
        &self,
        stream: &StreamName,
        action: Action,
        key: &str,
        precondition: Precondition,
    ) -> usize {
        let mut operations = self.operations.lock();
        operations.push(Operation {
            stream: stream.clone(),
            action,
            key: key.to_owned(),
            precondition,
            began: self.moment(),
            ended: u64::MAX,
            tainted: false,
            outcome: Outcome::Unknown,
        });
        operations.len() - 1
    }

    fn end(&self, at: usize, tainted: bool, outcome: Outcome) {
        let ended = self.moment();
        let operation = &mut self.operations.lock()[at];
        // A request with an unknown outcome may still take effect, so it never ends.
        if outcome != Outcome::Unknown {
            operation.ended = ended;
        }
        operation.tainted = tainted;
        operation.outcome = outcome;
    }

    pub(crate) fn operations(&self) -> Vec<Operation> {
        self.operations.lock().clone()
    }

    pub(crate) fn count(&self, which: impl Fn(&Operation) -> bool) -> usize {
        self.operations.lock().iter().filter(|o| which(o)).count()
    }
}

/// Client handles to all running nodes.
#[derive(Default)]
pub(crate) struct Endpoints(Mutex<Vec<Endpoint>>);

impl Endpoints {
    pub(crate) fn set(&self, endpoints: Vec<Endpoint>) {
        *self.0.lock() = endpoints;
    }

    pub(crate) fn all(&self) -> Vec<Endpoint> {
        self.0.lock().clone()
    }
}

/// What clients share.
pub(crate) struct ClientContext {
    pub(crate) endpoints: Endpoints,
    pub(crate) operation_log: OperationLog,
    pub(crate) trace: Arc<Trace>,
    pub(crate) streams: Vec<StreamName>,
    pub(crate) closing: AtomicBool,
    /// Aggregates that currently get commands only from the clients started in `plots`.
    pub(crate) quiet: Mutex<Vec<usize>>,
}

/// What a client does, where and for how long.
#[derive(Debug, Clone)]
pub(crate) struct Behaviour {
    /// The only node that it asks; any, if none is named.
    pub(crate) node: Option<NodeId>,
    /// Which aggregates it uses.
    pub(crate) streams: Vec<usize>,
    /// The percentage of requests that are reads.
    pub(crate) reads: u64,
    /// The longest pause between two requests, in milliseconds.
    pub(crate) pause_ms: u64,
    /// The most attempts at a request.
    pub(crate) attempts: u64,
    /// How often it gives a command a precondition, hangs up early, or repeats what was accepted.
    pub(crate) variation_rate: f64,
    /// When to stop. If `None`, runs until `ClientContext::closing` is set.
    pub(crate) until: Option<Instant>,
}

impl Behaviour {
    /// Sends all kinds of requests to all nodes until the run ends.
    pub(crate) fn usual(streams: usize) -> Self {
        Self {
            node: None,
            streams: (0..streams).collect(),
            reads: 30,
            pause_ms: 120,
            attempts: 8,
            variation_rate: 0.1,
            until: None,
        }
    }
}

pub(crate) struct Client {
    pub(crate) number: usize,
    pub(crate) behaviour: Behaviour,
    pub(crate) rng: SeededRng,
    pub(crate) context: Arc<ClientContext>,
    pub(crate) requests: u64,
    /// The last sequence number that it heard of, by stream.
    pub(crate) heard: Vec<u64>,
}

/// What an attempt led to.
enum AttemptResult {
    Settled(Outcome),
    /// The stored reply of another attempt.
    Replayed(Outcome),
    /// The attempt certainly stored nothing.
    Nothing,
    Unknown,
}

impl Client {
    /// Sends requests until `behaviour.until`, or until `context.closing` is set.
    pub(crate) async fn run(mut self) {
        let over = |until: Option<Instant>| until.is_some_and(|until| Instant::now() >= until);
        while !self.context.closing.load(Ordering::SeqCst) && !over(self.behaviour.until) {
            tokio::time::sleep(self.rng.millis(1, self.behaviour.pause_ms)).await;
            let at = *self.rng.pick(&self.behaviour.streams);
            let quiet = self.behaviour.node.is_none() && self.context.quiet.lock().contains(&at);
            let action = if quiet || self.rng.between(0, 99) < self.behaviour.reads {
                Action::Read
            } else {
                self.command()
            };
            let most = self.rng.between(1, self.behaviour.attempts);
            self.ask(at, action, most).await;
        }
    }

    fn command(&self) -> Action {
        match self.rng.between(0, 69) {
            0..=7 => Action::Open,
            8..=47 => Action::Deposit(i64::try_from(self.rng.between(1, 100)).unwrap()),
            _ => Action::Withdraw(i64::try_from(self.rng.between(1, 250)).unwrap()),
        }
    }

    /// The running nodes that this client may use.
    fn endpoints(&self) -> Vec<Endpoint> {
        let mut endpoints = self.context.endpoints.all();
        endpoints.retain(|endpoint| self.behaviour.node.is_none_or(|node| node == endpoint.node));
        endpoints
    }

    /// Sends one request up to `attempts` times, and returns its outcome.
    pub(crate) async fn ask(&mut self, at: usize, action: Action, attempts: u64) -> Outcome {
        let stream = self.context.streams[at].clone();
        self.requests += 1;
        let key = format!("{}-{}", self.number, self.requests);
        let precondition =
            if action != Action::Read && self.rng.happens(self.behaviour.variation_rate) {
                Precondition::AtSequence(self.heard[at])
            } else {
                Precondition::Any
            };
        let context = Arc::clone(&self.context);
        let entry = context
            .operation_log
            .begin(&stream, action, &key, precondition);
        let mut outcome = Outcome::NotStored;
        let mut tainted = false;
        for attempt in 1..=attempts {
            let endpoints = self.endpoints();
            let tried = if endpoints.is_empty() {
                AttemptResult::Nothing
            } else {
                let endpoint = self.rng.pick(&endpoints);
                context.trace.note(&format!(
                    "client {} asks node {}: {key} {action:?} {} {precondition:?}, attempt {attempt}",
                    self.number,
                    endpoint.node,
                    stream.id(),
                ));
                self.attempt(endpoint.clone(), &stream, action, &key, precondition)
                    .await
            };
            match tried {
                AttemptResult::Settled(settled) => {
                    outcome = settled;
                    break;
                }
                AttemptResult::Replayed(settled) => {
                    if !tainted {
                        context
                            .trace
                            .violated(format!("{key} is new, and called a replay"));
                    }
                    outcome = settled;
                    break;
                }
                AttemptResult::Nothing => {}
                AttemptResult::Unknown => {
                    tainted = true;
                    outcome = Outcome::Unknown;
                }
            }
            tokio::time::sleep(self.rng.millis(1, 200)).await;
        }
        context
            .trace
            .note(&format!("client {} hears {key}: {outcome:?}", self.number));
        match &outcome {
            Outcome::Accepted { sequence, .. }
            | Outcome::State { sequence, .. }
            | Outcome::Mismatch { sequence } => self.heard[at] = *sequence,
            _ => {}
        }
        context.operation_log.end(entry, tainted, outcome.clone());
        if matches!(outcome, Outcome::Accepted { .. })
            && self.rng.happens(self.behaviour.variation_rate)
        {
            self.repeat(&stream, action, &key, &outcome).await;
        }
        outcome
    }

    /// Resends an accepted command. Any node must return the first reply, marked as a replay.
    async fn repeat(&self, stream: &StreamName, action: Action, key: &str, first: &Outcome) {
        let endpoints = self.endpoints();
        if endpoints.is_empty() {
            return;
        }
        let endpoint = self.rng.pick(&endpoints).clone();
        match self
            .attempt(endpoint, stream, action, key, Precondition::Any)
            .await
        {
            AttemptResult::Replayed(again) if again == *first => {}
            AttemptResult::Nothing | AttemptResult::Unknown => {}
            AttemptResult::Replayed(again) | AttemptResult::Settled(again) => {
                let what = format!("{key}: {again:?} is no replay of {first:?}");
                self.context.trace.violated(what);
            }
        }
    }

    async fn attempt(
        &self,
        endpoint: Endpoint,
        stream: &StreamName,
        action: Action,
        key: &str,
        precondition: Precondition,
    ) -> AttemptResult {
        let mut gone = endpoint.gone.clone();
        let within = self.rng.millis(300, 4_000);
        // Some clients hang up before their request's timeout.
        let patience = if self.rng.happens(self.behaviour.variation_rate) {
            self.rng.millis(5, 500)
        } else {
            within + Duration::from_secs(1)
        };
        let answer = async {
            match action {
                Action::Read => endpoint.router.read_fresh(stream, within).await.0,
                _ => {
                    let request = command(action, key, precondition);
                    endpoint.router.submit(stream, &request, within).await
                }
            }
        };
        tokio::select! {
            biased;
            _ = gone.wait_for(|gone| *gone) => AttemptResult::Unknown,
            answer = answer => self.understand(answer.unwrap_or_else(Answer::Failed), key),
            () = tokio::time::sleep(patience) => AttemptResult::Unknown,
        }
    }

    fn understand(&self, answer: Answer, key: &str) -> AttemptResult {
        let tried = match &answer {
            Answer::Accepted(accepted) if accepted.replayed => AttemptResult::Replayed,
            _ => AttemptResult::Settled,
        };
        tried(match answer {
            Answer::Accepted(accepted) => Outcome::Accepted {
                sequence: accepted.sequence_number,
                position: accepted.position.number,
                shard: accepted.position.shard,
            },
            Answer::Rejected { code, fields, .. } => Outcome::Rejected {
                code,
                balance: fields.get("balance_cents").and_then(|cents| cents.as_i64()),
            },
            Answer::SequenceMismatch {
                current_sequence_number: sequence,
            } => Outcome::Mismatch { sequence },
            Answer::State(view) => {
                let state: serde_json::Value = serde_json::from_str(view.state.get()).unwrap();
                Outcome::State {
                    sequence: view.sequence_number,
                    balance: state["balance_cents"].as_i64().unwrap(),
                }
            }
            Answer::NotFound => Outcome::NotFound,
            Answer::KeyReused => {
                let what = format!("{key} was said to belong to another command");
                self.context.trace.violated(what);
                return AttemptResult::Unknown;
            }
            Answer::Failed(failure) => {
                self.context.trace.note(&format!(
                    "client {} is told of {key}: {:?}: {}",
                    self.number, failure.kind, failure.detail
                ));
                return match failure.kind {
                    kind if is_not_applied(kind) => AttemptResult::Nothing,
                    FailureKind::OutcomeUnknown => AttemptResult::Unknown,
                    other => {
                        let detail = failure.detail;
                        let what = format!("{key} was answered with {other:?}: {detail}");
                        self.context.trace.violated(what);
                        AttemptResult::Unknown
                    }
                };
            }
        })
    }
}

/// Whether this is one of the failures that say: nothing was stored, try again.
pub(crate) fn is_not_applied(kind: FailureKind) -> bool {
    kind.is_unavailable() || kind == FailureKind::StorageFull
}

fn command(action: Action, key: &str, precondition: Precondition) -> CommandRequest {
    let (name, body) = match action {
        Action::Open => (
            "OpenAccount",
            r#"{"owner":"Ada","currency":"EUR"}"#.to_owned(),
        ),
        Action::Deposit(cents) => ("Deposit", format!(r#"{{"amount_cents":{cents}}}"#)),
        Action::Withdraw(cents) => ("Withdraw", format!(r#"{{"amount_cents":{cents}}}"#)),
        Action::Read => unreachable!("no command"),
    };
    CommandRequest {
        idempotency_key: Some(key.to_owned()),
        precondition,
        ..CommandRequest::new(name, body)
    }
}
