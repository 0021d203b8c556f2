//! Checks the stored histories against the replies that the clients (`Writer`s) recorded.
//!
//! Every acknowledged command must be stored exactly once, at its acknowledged sequence number, and every
//! balance shown must have existed.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::client::{self, Entry};
use crate::http::{Client, Response};
use crate::wait;
use crate::workload::{AMOUNTS_PER_WRITER, Ack, Observation, ReplyLog};

#[derive(Debug, Clone, Copy, Default)]
pub struct Checked {
    /// Acknowledged commands, each found once.
    pub acks: usize,
    /// Events in all histories.
    pub events: usize,
    /// Balances that were shown and found in a history.
    pub observations: usize,
    /// Attempts that got an idempotent replay.
    pub replays: u64,
    /// Attempts that had to be repeated.
    pub retries: u64,
}

/// Checks the replies recorded in `reply_logs` against these accounts' histories.
///
/// # Panics
/// At the first violation.
pub fn audit(address: SocketAddr, accounts: &[String], reply_logs: &[ReplyLog]) -> Checked {
    audit_by(Client::new(address), accounts, reply_logs)
}

/// Like `audit`, through the given client.
///
/// # Panics
/// At the first violation.
pub fn audit_by(mut http: Client, accounts: &[String], reply_logs: &[ReplyLog]) -> Checked {
    let mut checked = Checked::default();
    for (account, id) in accounts.iter().enumerate() {
        let entries = client::history(&mut http, id)
            .unwrap_or_else(|refused| panic!("history of {id}: {}", refused.text()));
        check_order(id, &entries);
        check_state(&mut http, id, &entries);
        check_deposits(id, account, &entries, reply_logs);
        let balances = client::balances(&entries);
        for observation in all_observations(reply_logs).filter(|seen| seen.account == account) {
            check_observation(id, &balances, observation);
            checked.observations += 1;
        }
        checked.events += entries.len();
    }
    for ack in reply_logs.iter().flat_map(|log| &log.acks) {
        check_replay(&mut http, &accounts[ack.account], ack);
        checked.acks += 1;
    }
    checked.replays = reply_logs.iter().map(|log| log.replays).sum();
    checked.retries = reply_logs.iter().map(|log| log.retries).sum();
    checked
}

fn all_observations(reply_logs: &[ReplyLog]) -> impl Iterator<Item = &Observation> {
    reply_logs.iter().flat_map(|log| &log.observations)
}

/// Sequence numbers must count up from 1, and positions must grow within one shard.
fn check_order(id: &str, entries: &[Entry]) {
    let place = |entry: &Entry| {
        let (shard, number) = entry
            .position
            .split_once(':')
            .expect("a position has two parts");
        (
            shard.to_owned(),
            number.parse::<u64>().expect("a position ends in a number"),
        )
    };
    let mut before: Option<(String, u64)> = None;
    for (entry, expected) in entries.iter().zip(1..) {
        assert_eq!(
            entry.sequence, expected,
            "{id}: a gap or a repeat: {entries:?}"
        );
        let place = place(entry);
        if let Some((shard, number)) = before {
            assert_eq!(shard, place.0, "{id}: an aggregate lives in one shard");
            assert!(number < place.1, "{id}: positions must grow: {entry:?}");
        }
        before = Some(place);
    }
    let opened = entries
        .iter()
        .filter(|entry| entry.kind == "AccountOpened")
        .count();
    assert_eq!(opened, 1, "{id}: opened once");
}

/// The state in memory must equal a replay of the history.
fn check_state(http: &mut Client, id: &str, entries: &[Entry]) {
    let last = entries.last().expect("an opened account has a history");
    let request = client::fresh_after(id, &last.position);
    let state = client::expect_success(http, &request).json();
    assert_eq!(
        state["sequence_number"].as_u64(),
        Some(last.sequence),
        "{id}"
    );
    let balance = entries.iter().map(Entry::balance_change).sum::<i64>();
    assert_eq!(
        state["state"]["balance_cents"].as_i64(),
        Some(balance),
        "{id}"
    );
}

/// Every event belongs to an issued command, no command took effect twice, and acknowledged commands have
/// the sequence number in their reply.
fn check_deposits(id: &str, account: usize, entries: &[Entry], reply_logs: &[ReplyLog]) {
    let deposits = client::deposits(entries);
    for (amount, sequences) in &deposits {
        assert_eq!(
            sequences.len(),
            1,
            "{id}: {amount} was paid in twice: {sequences:?}"
        );
        let (writer, n) = (amount / AMOUNTS_PER_WRITER, amount % AMOUNTS_PER_WRITER);
        let issued = reply_logs
            .iter()
            .any(|log| log.writer == writer && n >= 1 && n <= log.issued);
        assert!(issued, "{id}: nobody ever paid in {amount}");
    }
    let mut acknowledged = HashSet::new();
    for ack in reply_logs
        .iter()
        .flat_map(|log| &log.acks)
        .filter(|ack| ack.account == account)
    {
        let found = deposits.get(&ack.amount);
        assert_eq!(
            found,
            Some(&vec![ack.sequence]),
            "{id}: an acknowledged deposit is lost or moved: {ack:?}"
        );
        acknowledged.insert(ack.amount);
    }
    let unasked = deposits
        .keys()
        .find(|amount| !acknowledged.contains(amount));
    assert_eq!(unasked, None, "{id}: writers retry until they are answered");
}

/// A balance that was shown existed, and was not older than what its reader knew.
fn check_observation(id: &str, balances: &[i64], seen: &Observation) {
    let known = usize::try_from(seen.known).expect("fits");
    match seen.sequence {
        Some(sequence) => {
            let at = usize::try_from(sequence).expect("fits");
            assert_eq!(
                balances.get(at),
                Some(&seen.balance),
                "{id}: never existed: {seen:?}"
            );
            assert!(at >= known, "{id}: a stale read: {seen:?}");
        }
        None => assert!(
            balances
                .iter()
                .skip(known)
                .any(|balance| *balance == seen.balance),
            "{id}: a rejection tells of a balance that never was, or no longer: {seen:?}"
        ),
    }
}

/// A retry must get the original reply, byte for byte.
fn check_replay(http: &mut Client, id: &str, ack: &Ack) {
    let request = client::deposit(id, ack.amount).key(&ack.key);
    // A node without a replica may retry its forward internally, and then cannot tell that the reply is a
    // replay. So ask again.
    let what = format!("{id}: a reply that says it is a replay: {ack:?}");
    wait::until(&what, Duration::from_secs(20), || {
        let again = http.send(&request);
        assert_same_reply(&ack.reply, &again);
        (again.header("Idempotent-Replay") == Some("true")).then_some(())
    });
}

/// The sequence number in a response's `ETag`. Each member adds the timeline from when it sees the format gate open.
pub fn tagged_sequence_number(response: &Response) -> Option<u64> {
    let tag = response.header("ETag")?.trim_matches('"');
    tag.split('.').next()?.parse().ok()
}

/// Status, body, `Phalanx-Position` and the `ETag`'s sequence number are those of the first reply.
pub fn assert_same_reply(first: &Response, again: &Response) {
    assert_eq!(first.text(), again.text(), "the body of the stored reply");
    assert_eq!(
        first.body, again.body,
        "the body of the stored reply, byte for byte"
    );
    assert_eq!(first.status, again.status, "the status of the stored reply");
    let tags = [first, again].map(tagged_sequence_number);
    assert_eq!(tags[0], tags[1], "ETag of the stored reply");
    for name in ["Phalanx-Position", "Content-Type"] {
        assert_eq!(
            first.header(name),
            again.header(name),
            "{name} of the stored reply"
        );
    }
}
