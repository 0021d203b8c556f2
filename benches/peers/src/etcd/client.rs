//! An etcd client: its request loop and balance check.
//!
//! Optimistic concurrency gives one round trip per command: the client decides on a cached account
//! and writes by compare-and-put. A conflict returns the current state, and the client decides
//! again. That is the cheapest way to check a rule over etcd. All clients share the cache, as they
//! would in one server.

use std::sync::{Arc, Mutex, PoisonError};

use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, KvClient, ResponseHeader, Txn, TxnOp, TxnOpResponse,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::time::Instant;

use crate::account::record;
use crate::driver::{Choices, ClientStats, Next, Window, event_type};

/// Attempts per command. Each conflict means that another client succeeded.
const ATTEMPTS: usize = 100;

/// Why a client gave up.
#[derive(Debug, Error)]
pub(crate) enum ClientError {
    /// A call failed.
    #[error(transparent)]
    Call(Box<etcd_client::Error>),
    #[error("a stored account cannot be read: {0}")]
    Account(#[from] serde_json::Error),
    /// An account is gone.
    #[error("account {0} does not exist")]
    Missing(u64),
    /// Every attempt conflicted.
    #[error("account {0} was changed by others {ATTEMPTS} times in a row")]
    Contended(u64),
    /// A histogram cannot be made.
    #[error(transparent)]
    Histogram(#[from] hdrhistogram::CreationError),
}

impl From<etcd_client::Error> for ClientError {
    fn from(error: etcd_client::Error) -> Self {
        Self::Call(Box::new(error))
    }
}

/// An account as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) owner: String,
    pub(super) currency: String,
    pub(super) balance_cents: i64,
    pub(super) sequence_number: i64,
}

impl Account {
    /// The initial state, matching the other systems' accounts after setup.
    pub(super) fn opened() -> Self {
        Self {
            owner: "x".repeat(16),
            currency: "EUR".to_owned(),
            balance_cents: 1_000,
            sequence_number: 2,
        }
    }

    /// The account after a change; `None` when the balance does not cover it.
    fn changed(&self, delta_cents: i64) -> Option<Self> {
        let balance = self.balance_cents.checked_add(delta_cents);
        Some(Self {
            balance_cents: balance.filter(|&balance| balance >= 0)?,
            sequence_number: self.sequence_number + 1,
            ..self.clone()
        })
    }
}

/// A cached account: its state and the revision that wrote it.
#[derive(Debug, Clone)]
struct Version {
    account: Account,
    revision: i64,
}

/// The clients' shared account cache.
#[derive(Debug)]
pub(super) struct AccountCache(Mutex<Vec<Option<Version>>>);

impl AccountCache {
    pub(super) fn new(accounts: usize) -> Self {
        Self(Mutex::new(vec![None; accounts]))
    }

    /// Caches an account, unless a newer revision is cached.
    pub(super) fn learn(&self, number: u64, account: Account, revision: i64) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = usize::try_from(number).ok().and_then(|at| all.get_mut(at));
        if let Some(slot) = slot
            && slot.as_ref().is_none_or(|known| known.revision < revision)
        {
            *slot = Some(Version { account, revision });
        }
    }

    fn get(&self, number: u64) -> Option<Version> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = usize::try_from(number).ok().and_then(|at| all.get(at))?;
        slot.clone()
    }
}

pub(super) fn account_key(number: u64) -> String {
    format!("account/{number:08}")
}

/// The number in the key of an account.
pub(super) fn account_number(key: &[u8]) -> Option<u64> {
    let digits = key.strip_prefix(b"account/")?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The result of a compare-and-put transaction on an account.
enum Changed {
    /// It took effect in this revision.
    Done { revision: i64 },
    /// Another client changed the account after it was cached. `current` is what etcd holds now.
    Stale { current: Option<KeyValue> },
}

pub(super) struct Client {
    channel: KvClient,
    known: Arc<AccountCache>,
    choices: Choices,
}

impl Client {
    pub(super) fn new(channel: KvClient, known: Arc<AccountCache>, choices: Choices) -> Self {
        Self {
            channel,
            known,
            choices,
        }
    }

    /// Sends the next request when the last one is answered, until the window ends.
    pub(super) async fn run(mut self, window: Window) -> Result<ClientStats, ClientError> {
        let mut seen = ClientStats::new()?;
        let mut now = Instant::now();
        while now < window.end {
            let begun = now;
            let next = self.choices.next();
            match next {
                Next::Read(number) => self.read(number).await?,
                Next::Change(number, delta_cents) => self.change(number, delta_cents).await?,
            }
            now = Instant::now();
            if begun >= window.from {
                seen.answer(next, now.duration_since(begun));
            }
        }
        Ok(seen)
    }

    /// A linearizable read.
    async fn read(&mut self, number: u64) -> Result<(), ClientError> {
        let page = self.channel.get(account_key(number), None).await?;
        match page.kvs().first() {
            Some(_) => Ok(()),
            None => Err(ClientError::Missing(number)),
        }
    }

    /// Decides a command on the cached state, and retries on conflict.
    async fn change(&mut self, number: u64, delta_cents: i64) -> Result<(), ClientError> {
        for _ in 0..ATTEMPTS {
            let known = self.known.get(number);
            let known = known.ok_or(ClientError::Missing(number))?;
            let Some(account) = known.account.changed(delta_cents) else {
                // The cached balance is too low, but it may be stale. A real server would have to read the
                // account before rejecting the command, so measure that read too.
                return self.read(number).await;
            };
            match self
                .store(number, &account, known.revision, delta_cents)
                .await?
            {
                Changed::Done { revision } => {
                    self.known.learn(number, account, revision);
                    return Ok(());
                }
                Changed::Stale { current } => {
                    let current = current.ok_or(ClientError::Missing(number))?;
                    let account = serde_json::from_slice(current.value())?;
                    self.known.learn(number, account, current.mod_revision());
                }
            }
        }
        Err(ClientError::Contended(number))
    }

    /// Opens an account, unless it is there.
    pub(super) async fn open(&mut self, number: u64) -> Result<(), ClientError> {
        self.store(number, &Account::opened(), 0, 1_000).await?;
        Ok(())
    }

    /// Writes the account and its event in one transaction, if the stored account is still at `revision`.
    async fn store(
        &mut self,
        number: u64,
        account: &Account,
        revision: i64,
        delta_cents: i64,
    ) -> Result<Changed, ClientError> {
        let sequence = account.sequence_number;
        let name = format!("bench-{number:08}");
        let key = account_key(number);
        let event_key = format!("event/{number:08}/{sequence:010}");
        let event = record(&name, event_type(delta_cents), sequence, delta_cents);
        // A key that does not exist has revision 0.
        let txn = Txn::new()
            .when([Compare::mod_revision(
                key.as_str(),
                CompareOp::Equal,
                revision,
            )])
            .and_then([
                TxnOp::put(key.as_str(), serde_json::to_vec(account)?, None),
                TxnOp::put(event_key, event, None),
            ])
            .or_else([TxnOp::get(key, None)]);
        let answer = self.channel.txn(txn).await?;
        if answer.succeeded() {
            let revision = answer.header().map_or(0, ResponseHeader::revision);
            return Ok(Changed::Done { revision });
        }
        let current = match answer.op_responses().pop() {
            Some(TxnOpResponse::Get(mut read)) => read.take_kvs().pop(),
            _ => None,
        };
        Ok(Changed::Stale { current })
    }
}

/// Caches every account that is stored, a page at a time.
pub(super) async fn learn_all(
    channel: &mut KvClient,
    known: &AccountCache,
) -> Result<u64, ClientError> {
    // `0` follows `/` in ASCII, so the range from `account/` to `account0` covers all account keys.
    let (mut from, end) = (b"account/".to_vec(), "account0");
    let mut learned = 0;
    loop {
        let options = GetOptions::new().with_range(end).with_limit(1_000);
        let page = channel.get(from, Some(options)).await?;
        for pair in page.kvs() {
            if let Some(number) = account_number(pair.key()) {
                known.learn(
                    number,
                    serde_json::from_slice(pair.value())?,
                    pair.mod_revision(),
                );
                learned += 1;
            }
        }
        match page.kvs().last() {
            Some(last) if page.more() => {
                from = last.key().to_vec();
                from.push(0);
            }
            _ => return Ok(learned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_is_checked() {
        let account = Account::opened();
        let more = account.changed(5).unwrap();
        assert_eq!((more.balance_cents, more.sequence_number), (1_005, 3));
        assert_eq!(account.changed(-1_000).unwrap().balance_cents, 0);
        assert_eq!(account.changed(-1_001), None);
        assert_eq!(account.changed(i64::MIN), None);
    }

    #[test]
    fn only_newer_knowledge_replaces_older() {
        let known = AccountCache::new(2);
        known.learn(1, Account::opened(), 5);
        known.learn(1, Account::opened().changed(7).unwrap(), 4);
        assert_eq!(known.get(1).unwrap().account, Account::opened());
        known.learn(1, Account::opened().changed(7).unwrap(), 6);
        assert_eq!(known.get(1).unwrap().revision, 6);
        assert!(known.get(0).is_none());
        assert_eq!(account_number(account_key(42).as_bytes()), Some(42));
        assert!(account_key(99_999_999).as_str() < "account0");
    }
}
