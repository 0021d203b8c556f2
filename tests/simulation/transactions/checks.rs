//! What must hold for transactions, checked against the logs and the clients' replies.
//!
//! A partition lies in one log, which gives it one series of versions: one more for each transaction or command.
//! Each answer must be explained by a version, and by none older than what any client had been shown before it began.
//! That is strict serializability, and rules out a read of half a transaction.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use phalanx::domain::{Account, AccountEvent};
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::group;
use phalanx_actors::format::record::{Record, RecordView};
use phalanx_actors::names::ShardId;
use phalanx_journal::{LogEntry, LogPayload};

use super::request::{AccountAt, Form, Leg, MISMATCH, OUTSIDE, Outcome, Rejection, Step};
use super::{ACCOUNTS, Operation, PARTITIONS, TransactionLog, owns};
use crate::seeded_rng::Trace;

/// Counts of what a run exercised.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct TransactionTally {
    /// Stored transactions that moved money.
    pub(crate) committed: u32,
    /// Committed transactions that had an attempt with an unknown outcome.
    pub(crate) in_doubt: u32,
    /// Transactions that failed after their first item was decided.
    pub(crate) rolled_back: u32,
    pub(crate) replays: u64,
}

type Accounts = [AccountAt; ACCOUNTS];

/// Where a request is stored, and what its reply must be.
#[derive(Debug)]
struct Commit {
    version: usize,
    reply: Outcome,
}

/// One partition, as its log tells it.
struct History<'a> {
    trace: &'a Trace,
    operations: Vec<&'a Operation>,
    /// Begins with the version in which no account is open.
    versions: Vec<Accounts>,
    /// By idempotency key.
    commits: BTreeMap<&'a str, Commit>,
}

/// A log entry may change a partition's total only through `PayIn`, and must not end inside a transaction.
pub(crate) fn every_entry_conserves_money(trace: &Trace, node: u64, log: &[LogEntry]) {
    for entry in log {
        let index = entry.index;
        let records = records_of(entry);
        if group::whole(records) != records.len() {
            trace.violated(format!("node {node}: entry {index} ends inside a group"));
        }
        let mut changes: BTreeMap<Option<&str>, i64> = BTreeMap::new();
        for record in records.iter().filter(|record| owns(&record.stream)) {
            *changes.entry(record.stream.partition()).or_default() += match leg_of(record).1 {
                Step::Deposit(cents) => cents,
                Step::Withdraw(cents) => -cents,
                Step::Open | Step::PayIn(_) | Step::IfMatch(_) => 0,
            };
        }
        if changes.values().any(|cents| *cents != 0) {
            trace.violated(format!(
                "a commit changes the total: node {node}, entry {index}, by {changes:?}"
            ));
        }
    }
}

/// Each request is stored whole and at most once, as its client was told, and all answers fit one order.
pub(crate) fn transactions_fit(
    trace: &Trace,
    logs: &BTreeMap<ShardId, Vec<LogEntry>>,
    transaction_log: &TransactionLog,
) -> TransactionTally {
    let operations = transaction_log.operations.lock();
    let mut tally = TransactionTally {
        replays: transaction_log.replays.load(Ordering::Relaxed),
        ..TransactionTally::default()
    };
    for (partition, name) in PARTITIONS.into_iter().enumerate() {
        let own = operations.iter();
        let mut history = History {
            trace,
            operations: own.filter(|it| it.request.partition == partition).collect(),
            versions: vec![Accounts::default()],
            commits: BTreeMap::new(),
        };
        for entry in logs.values().flatten() {
            let records = records_of(entry).iter();
            let records: Vec<&Record> = records
                .filter(|record| record.stream.partition() == Some(name))
                .collect();
            for records in records.chunk_by(|a, b| key_of(a) == key_of(b)) {
                history.push(records);
            }
        }
        history.answers_fit();
        history.count(&mut tally);
    }
    tally
}

impl History<'_> {
    /// Appends the version that results from one request's records.
    fn push(&mut self, records: &[&Record]) {
        let key = key_of(records[0]);
        let mut operations = self.operations.iter().copied();
        let Some(operation) = operations.find(|it| it.request.key == key) else {
            return self.trace.violated(format!("nobody sent {key}"));
        };
        let request = &operation.request;
        let wrong = |what: &str| self.trace.violated(format!("{what}: {operation:?}"));
        let mut accounts = *self.versions.last().unwrap();
        let sequences = match apply(&mut accounts, &request.legs) {
            Ok(sequences) => sequences,
            Err(rejection) => return wrong(&format!("stored in spite of {rejection:?}")),
        };
        let due = request.legs.iter().copied().zip(sequences.iter().copied());
        let due = due.filter(|((_, step), _)| !matches!(step, Step::IfMatch(_)));
        let stored = records.iter().map(|it| (leg_of(it), it.first_sequence));
        if !stored.clone().eq(due) {
            wrong(&format!("stored as {:?}", stored.collect::<Vec<_>>()));
        }
        if records.iter().any(|it| it.time_us != records[0].time_us) {
            wrong("its events have different times");
        }
        let commit = Commit {
            version: self.versions.len(),
            reply: Outcome::Stored {
                position: records[records.len() - 1].last_position(),
                sequences,
            },
        };
        if let Some(before) = self.commits.insert(&request.key, commit) {
            wrong(&format!("stored twice, first as {before:?}"));
        }
        self.versions.push(accounts);
    }

    /// Checks operations by end time, so that each follows all that ended before it began.
    fn answers_fit(&self) {
        let mut operations = self.operations.clone();
        operations.sort_by_key(|operation| operation.ended);
        let mut shown: Vec<(u64, usize)> = Vec::new();
        for operation in operations {
            let earlier = shown.iter().filter(|(ended, _)| *ended < operation.began);
            let known = earlier.map(|(_, version)| *version).max().unwrap_or(0);
            match self.shown(operation, known) {
                Ok(version) => shown.push((operation.ended, version)),
                Err(what) => self.trace.violated(format!(
                    "{what}; version {known} was known: {operation:?}, stored as {:?}",
                    self.commits.get(operation.request.key.as_str())
                )),
            }
        }
    }

    /// The oldest version from `known` on that explains the answer.
    fn shown(&self, operation: &Operation, known: usize) -> Result<usize, &'static str> {
        let (request, outcome) = (&operation.request, &operation.outcome);
        let commit = self.commits.get(request.key.as_str());
        // An attempt with an unknown outcome may be stored after a refusal.
        let may_be_stored = request.form != Form::DryRun
            && (operation.tainted || matches!(outcome, Outcome::Stored { .. }));
        match commit {
            Some(_) if !may_be_stored => return Err("stored, and the client was told otherwise"),
            Some(commit) if commit.version <= known => return Err("stored before it was sent"),
            _ => {}
        }
        let mut versions = known..self.versions.len();
        match (outcome, request.form) {
            (Outcome::Unknown | Outcome::NotStored, _) => Ok(known),
            (Outcome::Stored { .. }, _) => commit
                .filter(|commit| commit.reply == *outcome)
                .map(|commit| commit.version)
                .ok_or("acknowledged, and not there as promised"),
            (Outcome::State(state), Form::Read(account)) => versions
                .find(|version| self.versions[*version][account] == *state)
                .ok_or("a read is stale or shows a state that never was"),
            (Outcome::State(_), _) => Err("a state answers what is no read"),
            (Outcome::Rejected(rejection), _) => versions
                .find(|version| {
                    let mut accounts = self.versions[*version];
                    apply(&mut accounts, &request.legs).as_ref() == Err(rejection)
                })
                .ok_or("no version explains a rejection"),
        }
    }

    fn count(&self, tally: &mut TransactionTally) {
        for operation in &self.operations {
            let request = &operation.request;
            let withdraws = |(_, step): &Leg| matches!(step, Step::Withdraw(_));
            if request.legs.iter().any(withdraws) && self.commits.contains_key(request.key.as_str())
            {
                tally.committed += 1;
                tally.in_doubt += u32::from(operation.tainted);
            }
            tally.rolled_back +=
                u32::from(matches!(&operation.outcome, Outcome::Rejected(it) if it.leg > 0));
        }
    }
}

/// The accounts' rules. Returns the sequence number of each leg's account after that leg.
fn apply(accounts: &mut Accounts, legs: &[Leg]) -> Result<Vec<u64>, Rejection> {
    let mut sequences = Vec::new();
    for (leg, &(account, step)) in legs.iter().enumerate() {
        let AccountAt { sequence, balance } = &mut accounts[account];
        let reject = |code: &str, figure| {
            let code = code.to_owned();
            Err(Rejection { leg, code, figure })
        };
        match step {
            Step::IfMatch(expected) if expected != *sequence => {
                return reject(MISMATCH, Some(sequence.cast_signed()));
            }
            Step::Open if *sequence > 0 => return reject("account-already-open", None),
            Step::IfMatch(_) | Step::Open => {}
            _ if *sequence == 0 => return reject("account-not-open", None),
            Step::Withdraw(cents) if cents > *balance => {
                return reject("insufficient-funds", Some(*balance));
            }
            Step::Withdraw(cents) => *balance -= cents,
            Step::PayIn(cents) | Step::Deposit(cents) => *balance += cents,
        }
        *sequence += u64::from(!matches!(step, Step::IfMatch(_)));
        sequences.push(*sequence);
    }
    Ok(sequences)
}

fn records_of(entry: &LogEntry) -> &[Record] {
    match &entry.payload {
        LogPayload::Records(records) => &records[..],
        LogPayload::Other(_) => &[],
    }
}

fn key_of(record: &Record) -> &str {
    RecordView::open(&record.bytes).unwrap().head.key
}

/// The leg that a record stores.
fn leg_of(record: &Record) -> Leg {
    let view = RecordView::open(&record.bytes).unwrap();
    let stored = schema_of::<Account>().decode_all(&view).unwrap();
    let events: Vec<&AccountEvent> = stored.iter().flat_map(|it| it.events()).collect();
    let step = match events[..] {
        [AccountEvent::AccountOpened { .. }] => Step::Open,
        [AccountEvent::MoneyWithdrawn { amount_cents }] => Step::Withdraw(*amount_cents),
        [
            AccountEvent::MoneyDeposited {
                amount_cents,
                reference,
            },
        ] => match reference.as_deref() {
            Some(OUTSIDE) => Step::PayIn(*amount_cents),
            _ => Step::Deposit(*amount_cents),
        },
        _ => panic!("{}: no client asks for {events:?}", record.stream),
    };
    let (_, account) = record.stream.id().split_once('!').unwrap();
    (account.parse().unwrap(), step)
}
