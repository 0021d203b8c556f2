//! Cross-checks the histories with a third-party linearizability tester.
//!
//! `checks.rs` takes the order of commands from the log. This check uses only the clients' replies,
//! and searches for any order that explains them. The search is slow, so it gets only a prefix of
//! each history; a prefix of a linearizable history is linearizable.

use std::collections::BTreeMap;

use phalanx_actors::names::StreamName;
use phalanx_actors::request::Precondition;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use crate::clients::{Action, Operation, Outcome};
use crate::seeded_rng::Trace;

/// How many requests of each history are checked.
const MOST_REQUESTS: usize = 16;
/// The most checked requests with an unknown outcome. Each doubles the search.
const MOST_OPEN: usize = 4;

/// A sequential model of an account.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Account {
    sequence: u64,
    open: bool,
    balance: i64,
}

impl Account {
    fn happened(&mut self) -> Outcome {
        self.sequence += 1;
        accepted(self.sequence)
    }
}

fn accepted(sequence: u64) -> Outcome {
    // The model does not know positions or shards.
    Outcome::Accepted {
        sequence,
        position: 0,
        shard: 0,
    }
}

fn rejected(code: &str, balance: Option<i64>) -> Outcome {
    Outcome::Rejected {
        code: code.to_owned(),
        balance,
    }
}

impl SequentialSpec for Account {
    type Op = (Action, Precondition);
    type Ret = Outcome;

    fn invoke(&mut self, (action, precondition): &Self::Op) -> Outcome {
        let sequence = self.sequence;
        if *action == Action::Read {
            let balance = self.balance;
            return match sequence {
                0 => Outcome::NotFound,
                _ => Outcome::State { sequence, balance },
            };
        }
        let holds = match precondition {
            Precondition::Any => true,
            Precondition::AtSequence(at) => *at == sequence,
            Precondition::Exists => sequence > 0,
            Precondition::Absent => sequence == 0,
            Precondition::Never => false,
        };
        if !holds {
            return Outcome::Mismatch { sequence };
        }
        match action {
            Action::Open if self.open => rejected("account-already-open", None),
            Action::Open => {
                self.open = true;
                self.happened()
            }
            _ if !self.open => rejected("account-not-open", None),
            Action::Withdraw(cents) if *cents > self.balance => {
                rejected("insufficient-funds", Some(self.balance))
            }
            Action::Withdraw(cents) => {
                self.balance -= cents;
                self.happened()
            }
            Action::Deposit(cents) => {
                self.balance += cents;
                self.happened()
            }
            Action::Read => unreachable!("answered above"),
        }
    }
}

/// Whether some order explains the beginning of a history. An operation is a thread of its own.
fn is_linearizable(operations: &[&Operation]) -> bool {
    let mut moments: BTreeMap<u64, (usize, bool)> = BTreeMap::new();
    for (at, operation) in operations.iter().enumerate() {
        moments.insert(operation.began, (at, true));
        moments.insert(operation.ended, (at, false));
    }
    moments.remove(&u64::MAX);
    let mut tester = LinearizabilityTester::new(Account::default());
    let (mut begun, mut open) = (0, 0);
    for (at, begins) in moments.into_values() {
        let operation = operations[at];
        let request = (operation.action, operation.precondition);
        let has_end = !matches!(operation.outcome, Outcome::Unknown | Outcome::NotStored);
        // An unanswered attempt may still be stored, whatever the last attempt's reply.
        let lingers = operation.action != Action::Read
            && (operation.outcome == Outcome::Unknown
                || operation.tainted && !matches!(operation.outcome, Outcome::Accepted { .. }));
        if begins {
            begun += 1;
            open += usize::from(lingers);
            if begun > MOST_REQUESTS || open > MOST_OPEN {
                break;
            }
            if has_end {
                tester.on_invoke((at, 0), request).expect("it begins once");
            }
            if lingers {
                tester.on_invoke((at, 1), request).expect("it begins once");
            }
        } else if has_end {
            let outcome = match &operation.outcome {
                Outcome::Accepted { sequence, .. } => accepted(*sequence),
                other => other.clone(),
            };
            tester.on_return((at, 0), outcome).expect("it has begun");
        }
    }
    tester.is_consistent()
}

/// What clients heard of one account must be explained by some order.
pub(crate) fn agrees(trace: &Trace, stream: &StreamName, operations: &[&Operation]) {
    if !is_linearizable(operations) {
        let id = stream.id();
        trace.violated(format!("{id}: no order explains what clients heard of it"));
    }
}

/// Histories that the tester must and must not believe.
#[test]
fn the_tester_believes_what_can_be_and_nothing_else() {
    let operation = |began, ended, action, outcome| Operation {
        stream: StreamName::new("account", "a").unwrap(),
        action,
        key: format!("k{began}"),
        precondition: Precondition::Any,
        began,
        ended,
        tainted: false,
        outcome,
    };
    let state = |sequence, balance| Outcome::State { sequence, balance };
    let open = operation(0, 1, Action::Open, accepted(1));
    let deposit = operation(2, 5, Action::Deposit(7), accepted(2));
    let early = operation(3, 4, Action::Read, state(1, 0));
    let late = operation(6, 7, Action::Read, state(2, 7));
    assert!(is_linearizable(&[&open, &deposit, &early, &late]));
    let stale = operation(6, 7, Action::Read, state(1, 0));
    assert!(!is_linearizable(&[&open, &deposit, &stale]), "a stale read");
    let back = [
        operation(2, 9, Action::Deposit(7), accepted(2)),
        operation(3, 4, Action::Read, state(2, 7)),
        operation(5, 6, Action::Read, state(1, 0)),
    ];
    assert!(
        !is_linearizable(&[&open, &back[0], &back[1], &back[2]]),
        "back in time"
    );
    let mut lost = operation(2, u64::MAX, Action::Deposit(7), Outcome::Unknown);
    assert!(
        is_linearizable(&[&open, &lost, &late]),
        "unknown, and it came through"
    );
    assert!(
        is_linearizable(&[&open, &lost, &stale]),
        "unknown, and it did not"
    );
    lost.outcome = Outcome::NotStored;
    assert!(
        !is_linearizable(&[&open, &lost, &late]),
        "refused, and it came through"
    );
    lost.tainted = true;
    lost.outcome = rejected("account-not-open", None);
    lost.ended = 3;
    assert!(
        !is_linearizable(&[&open, &lost]),
        "a rejection without a reason"
    );
}
