//! What an undamaged node says, recorded once and compared with what a damaged one says.
//!
//! Each answer must be correct or a 5xx problem. A 404 fails just like a wrong balance.

use std::time::{Duration, Instant};

use harness::client;
use harness::http::{Client, Request, Response};
use harness::node::{Node, NodeSetup};
use harness::wait;
use serde_json::{Value, json};

use crate::bit_flips::views::Lists;

const ACCOUNTS: usize = 40;
const DEPOSITS: i64 = 9;
/// Long enough that a few dozen accounts fill an SST file.
const OWNER_BYTES: usize = 12_000;
/// A damaged shard may need a moment until it is refused.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long read models may take to be built again.
const REBUILT_WITHIN: Duration = Duration::from_secs(20);

/// The answers of the undamaged node.
#[derive(Debug)]
pub(crate) struct ExpectedData {
    accounts: Vec<Account>,
    lists: Lists,
}

#[derive(Debug)]
struct Account {
    id: String,
    position: String,
    deposit_reply: Response,
    history: Value,
    state: Value,
}

/// The acceptable results of a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckResult {
    /// Every answer was right.
    AllRight,
    /// Some were a 5xx problem, the rest right.
    SomeRefused,
}

impl ExpectedData {
    /// Fills a new node so that every kind of file exists, and kills it with records in its log.
    pub(crate) fn record(setup: &NodeSetup) -> Self {
        let mut accounts: Vec<Account> = Vec::new();
        let mut lists = None;
        // An orderly stop flushes the first third to SST files, crash recovery flushes the second, and
        // the last stays in the WAL.
        for (third, orderly) in [(0, true), (1, false), (2, false)] {
            let mut node = setup.start();
            let numbers = (0..ACCOUNTS).filter(|n| n * 3 / ACCOUNTS == third);
            accounts.extend(numbers.map(|n| fill(&mut node.client(), n)));
            let positions = accounts.iter().map(|account| account.position.as_str());
            lists = Some(Lists::record(&mut node.client(), positions));
            if orderly {
                node.stop();
            } else {
                node.kill();
            }
        }
        Self {
            accounts,
            lists: lists.expect("it was filled"),
        }
    }

    /// Asks for every history, state and stored reply, then writes to every account.
    pub(crate) fn compare(&self, node: &Node) -> Result<CheckResult, String> {
        let mut all = self.compare_without_writing(node)?;
        let mut http = node.client();
        // Beside a damaged shard the views may never catch up, and the outcome does not depend on them.
        let patience = match all {
            CheckResult::AllRight => REBUILT_WITHIN,
            CheckResult::SomeRefused => PATIENCE,
        };
        if self.lists.compare(&mut http, patience)? {
            all = CheckResult::SomeRefused;
        }
        for account in &self.accounts {
            let request = client::deposit(&account.id, 1).key("new");
            let refused = check(&mut http, &request, |reply| {
                reply.status == 200
                    && reply.json()["sequence_number"] == json!(DEPOSITS + 2)
                    && reply.header("Idempotent-Replay").is_none()
            })?;
            if refused {
                all = CheckResult::SomeRefused;
            }
        }
        Ok(all)
    }

    fn compare_without_writing(&self, node: &Node) -> Result<CheckResult, String> {
        let mut http = node.client();
        let mut seen = CheckResult::AllRight;
        for account in &self.accounts {
            if account.compare(&mut http)? {
                seen = CheckResult::SomeRefused;
            }
        }
        Ok(seen)
    }
}

impl Account {
    /// Whether anything was refused.
    fn compare(&self, http: &mut Client) -> Result<bool, String> {
        let id = &self.id;
        let history = Request::get(&history_target(id));
        let fresh = client::fresh_after(id, &self.position);
        let replay = client::deposit(id, DEPOSITS).key(&format!("deposit-{DEPOSITS}"));
        let old = Request::get(&format!("{}?at_sequence=2", client::account_target(id)));
        let wrong_history = check(http, &history, |reply| {
            reply.status == 200 && reply.json() == self.history
        })?;
        let wrong_state = check(http, &fresh, |reply| {
            reply.status == 200 && state_of(reply) == self.state
        })?;
        let wrong_past = check(http, &old, |reply| {
            reply.status == 200 && reply.json()["state"]["balance_cents"] == json!(1)
        })?;
        let wrong_reply = check(http, &replay, |reply| {
            reply.status == self.deposit_reply.status && reply.body == self.deposit_reply.body
        })?;
        Ok(wrong_history || wrong_state || wrong_past || wrong_reply)
    }
}

/// Whether the node refused; an error when its answer is neither right nor a refusal.
fn check(
    http: &mut Client,
    request: &Request,
    right: impl Fn(&Response) -> bool,
) -> Result<bool, String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let reply = http
            .try_send(request)
            .map_err(|error| format!("no answer to {request:?}: {error}"))?;
        if right(&reply) {
            return Ok(false);
        }
        if !matches!(reply.status, 429 | 500 | 503 | 504) || reply.code().is_empty() {
            return Err(format!(
                "a wrong answer to {request:?}: {} {}",
                reply.status,
                reply.text()
            ));
        }
        let may_come_right = matches!(reply.code().as_str(), "no-leader" | "rate-limited");
        if !may_come_right || Instant::now() > deadline {
            return Ok(true);
        }
        wait::let_pass(Duration::from_millis(20));
    }
}

fn history_target(id: &str) -> String {
    format!("{}/events?limit=1000", client::account_target(id))
}

/// The reply without the term, which grows with every start.
fn state_of(reply: &Response) -> Value {
    let mut body = reply.json();
    body["served_by"] = Value::Null;
    body
}

fn fill(http: &mut Client, n: usize) -> Account {
    let id = format!("flip-{n}");
    let owner: String = (0..OWNER_BYTES)
        .map(|at| char::from(b'a' + ((at * at + at / 7 + n * 31) % 26) as u8))
        .collect();
    client::expect_success(http, &client::open_for(&id, &owner));
    let replies: Vec<Response> = (1..=DEPOSITS)
        .map(|amount| {
            let request = client::deposit(&id, amount).key(&format!("deposit-{amount}"));
            client::expect_success(http, &request)
        })
        .collect();
    let deposit_reply = replies.last().expect("there are deposits").clone();
    let position = deposit_reply.json()["position"]
        .as_str()
        .expect("a position")
        .to_owned();
    let history = client::expect_success(http, &Request::get(&history_target(&id))).json();
    let fresh = client::expect_success(http, &client::fresh_after(&id, &position));
    Account {
        id,
        position,
        deposit_reply,
        history,
        state: state_of(&fresh),
    }
}
