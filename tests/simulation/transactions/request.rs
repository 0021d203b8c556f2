//! What a client of transactions asks, how that is sent, and what the answers mean.

use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, FailureKind};
use phalanx_actors::runtime::transaction::TransactionAnswer;
use serde_json::{Value, json};

use super::PARTITIONS;
use crate::clients::is_not_applied;
use crate::effects;
use crate::seeded_rng::Trace;

/// The reference of a deposit whose money comes from outside its partition.
pub(super) const OUTSIDE: &str = "outside";
/// The code of a [`Rejection`] for a failed `IfMatch`.
pub(super) const MISMATCH: &str = "sequence-mismatch";

/// What is asked of one account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Open,
    /// A deposit of money from outside.
    PayIn(i64),
    /// A deposit of money that the same transaction withdraws.
    Deposit(i64),
    Withdraw(i64),
    /// Only a condition on the sequence number.
    IfMatch(u64),
}

/// An account's number in its partition, and what is asked of it.
pub(super) type Leg = (usize, Step);

/// How a request is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The sample transaction, for a withdrawal and its deposit.
    MoveMoney,
    /// `MoveMoney` as a dry run.
    DryRun,
    List,
    /// A single command, for one leg.
    Command,
    /// A fresh read of this account, without legs.
    Read(usize),
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) partition: usize,
    pub(super) form: Form,
    pub(super) legs: Vec<Leg>,
    pub(super) key: String,
}

/// An account after `sequence` events; it is open after the first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AccountAt {
    pub(super) sequence: u64,
    pub(super) balance: i64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rejection {
    pub(super) leg: usize,
    pub(super) code: String,
    /// The balance or the sequence number that it names.
    pub(super) figure: Option<i64>,
}

/// The final outcome of a request, as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The client gave up without learning the outcome.
    Unknown,
    NotStored,
    Stored {
        position: u64,
        /// The sequence number of each leg's account after that leg.
        sequences: Vec<u64>,
    },
    Rejected(Rejection),
    State(AccountAt),
}

/// What an attempt led to.
#[derive(Debug)]
pub(super) enum AttemptOutcome {
    Decided(Outcome),
    /// The stored reply of another attempt.
    Replayed(Outcome),
    NotApplied,
    Unknown,
}

impl Step {
    /// The command's name and body.
    fn command(self) -> (&'static str, Value) {
        match self {
            Self::Open => ("OpenAccount", json!({"owner": "Ada", "currency": "EUR"})),
            Self::PayIn(cents) => (
                "Deposit",
                json!({"amount_cents": cents, "reference": OUTSIDE}),
            ),
            Self::Deposit(cents) => ("Deposit", json!({"amount_cents": cents})),
            Self::Withdraw(cents) => ("Withdraw", json!({"amount_cents": cents})),
            Self::IfMatch(_) => unreachable!("no command"),
        }
    }
}

impl Request {
    pub(super) fn stream(&self, account: usize) -> StreamName {
        let id = format!("{}!{account}", PARTITIONS[self.partition]);
        StreamName::new("account", &id).unwrap()
    }

    /// The command or transaction.
    pub(super) fn command(&self) -> CommandRequest {
        let id = |account: usize| self.stream(account).id().to_owned();
        let item = |&(account, step): &Leg| {
            let mut item = json!({"aggregate_type": "account", "aggregate_id": id(account)});
            if let Step::IfMatch(sequence) = step {
                item["if_match"] = sequence.into();
            } else {
                let (name, body) = step.command();
                item["command"] = name.into();
                item["body"] = body;
            }
            item
        };
        let (name, body) = match (self.form, self.legs.as_slice()) {
            (Form::Command, [(_, step)]) => step.command(),
            (Form::MoveMoney | Form::DryRun, &[(from, Step::Withdraw(cents)), (to, _)]) => (
                "MoveMoney",
                json!({"from": id(from), "to": id(to), "amount_cents": cents}),
            ),
            (Form::List, legs) => {
                let items: Vec<Value> = legs.iter().map(item).collect();
                ("", json!({"commands": items}))
            }
            _ => unreachable!("{self:?} cannot be sent"),
        };
        CommandRequest {
            dry_run: self.form == Form::DryRun,
            ..effects::request(name, body.to_string(), self.key.clone())
        }
    }

    pub(super) fn understand_transaction(
        &self,
        answer: TransactionAnswer,
        trace: &Trace,
    ) -> AttemptOutcome {
        match answer {
            TransactionAnswer::Accepted {
                position,
                replayed,
                results,
            } => {
                let sequences = results.iter().map(|result| result.sequence_number);
                self.accepted(position.number, sequences.collect(), replayed)
            }
            TransactionAnswer::Aborted {
                item: Some((leg, _)),
                answer: answer @ (Answer::Rejected { .. } | Answer::SequenceMismatch { .. }),
            } => rejected(leg, answer),
            TransactionAnswer::Failed(failure) => self.understand(Answer::Failed(failure), trace),
            other => self.unexpected(&other, trace),
        }
    }

    /// The answer to a single command or a read.
    pub(super) fn understand(&self, answer: Answer, trace: &Trace) -> AttemptOutcome {
        match answer {
            Answer::Accepted(it) => {
                self.accepted(it.position.number, vec![it.sequence_number], it.replayed)
            }
            answer @ Answer::Rejected { .. } => rejected(0, answer),
            Answer::State(view) => {
                let state: Value = serde_json::from_str(view.state.get()).unwrap();
                AttemptOutcome::Decided(Outcome::State(AccountAt {
                    sequence: view.sequence_number,
                    balance: state["balance_cents"].as_i64().unwrap(),
                }))
            }
            Answer::NotFound => AttemptOutcome::Decided(Outcome::State(AccountAt::default())),
            Answer::Failed(failure) if is_not_applied(failure.kind) => AttemptOutcome::NotApplied,
            Answer::Failed(failure) if failure.kind == FailureKind::OutcomeUnknown => {
                AttemptOutcome::Unknown
            }
            other => self.unexpected(&other, trace),
        }
    }

    fn accepted(&self, position: u64, sequences: Vec<u64>, replayed: bool) -> AttemptOutcome {
        let stored = Outcome::Stored {
            position,
            sequences,
        };
        match (replayed, self.form) {
            (true, _) => AttemptOutcome::Replayed(stored),
            (false, Form::DryRun) => AttemptOutcome::Decided(Outcome::NotStored),
            (false, _) => AttemptOutcome::Decided(stored),
        }
    }

    fn unexpected(&self, answer: &dyn std::fmt::Debug, trace: &Trace) -> AttemptOutcome {
        trace.violated(format!("{self:?} was answered with {answer:?}"));
        AttemptOutcome::Unknown
    }
}

fn rejected(leg: usize, answer: Answer) -> AttemptOutcome {
    let (code, figure) = match answer {
        Answer::Rejected { code, fields, .. } => {
            (code, fields.get("balance_cents").and_then(Value::as_i64))
        }
        Answer::SequenceMismatch {
            current_sequence_number: sequence,
        } => (MISMATCH.to_owned(), Some(sequence.cast_signed())),
        other => unreachable!("{other:?} is no rejection"),
    };
    AttemptOutcome::Decided(Outcome::Rejected(Rejection { leg, code, figure }))
}
