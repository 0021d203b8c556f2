//! `modules/examples/account.js` answers as the account in Rust does.

use std::collections::{BTreeMap, BTreeSet};

use harness::http::{Client, Request};
use harness::{number_from_env, seeded};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::{Modules as _, command, example, post, text, two_shards};
use crate::cases::Fixture;

/// Fields that differ between any two nodes, or that only a module has.
const VOLATILE: [&str; 8] = [
    "position",
    "time",
    "trace_id",
    "causationid",
    "correlationid",
    "moduleversion",
    "lag",
    "next_cursor",
];
const COMMANDS_PER_ACCOUNT: u64 = 25;
const RATES: [&str; 7] = [
    "1",
    "0.25",
    "1.50",
    "12.5",
    "0.00000000000000001",
    "0",
    "-0.5",
];

fn without_volatile(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|name, _| !VOLATILE.contains(&name.as_str()));
            members.values_mut().for_each(without_volatile);
        }
        Value::Array(items) => items.iter_mut().for_each(without_volatile),
        _ => {}
    }
}

/// Two nodes: one runs the Rust account, the other the module.
struct Pair {
    clients: [Client; 2],
    /// The newest position of each shard, on each node.
    ends: [BTreeMap<String, String>; 2],
}

impl Pair {
    /// Sends a request to both, and returns their common answer.
    #[track_caller]
    fn ask(&mut self, request: &Request) -> Value {
        let [rust, module] = [0, 1].map(|side| {
            let response = self.clients[side].send(request);
            if let Some(position) = response.header("Phalanx-Position") {
                let (shard, number) = position.split_once(':').unwrap();
                let end = self.ends[side].entry(shard.to_owned()).or_default();
                if (number.len(), number) > (end.len(), end.as_str()) {
                    number.clone_into(end);
                }
            }
            let mut body = response.json();
            without_volatile(&mut body);
            if response.code() == "malformed-body" {
                // The two parsers word their errors differently.
                body = json!({"code": body["code"]});
            }
            let headers = ["ETag", "Idempotent-Replay"].map(|name| response.header(name));
            json!({"status": response.status, "headers": headers, "body": body})
        });
        assert_eq!(
            rust,
            module,
            "{}",
            String::from_utf8_lossy(&request.to_bytes(([127, 0, 0, 1], 0).into()))
        );
        rust["body"].clone()
    }

    fn rows(&mut self, view: &str) -> [Vec<Value>; 2] {
        [0, 1].map(|side| {
            let ends = self.ends[side]
                .iter()
                .map(|(shard, number)| format!("{shard}:{number}"));
            harness::views::rows(&mut self.clients[side], view, &ends.collect::<Vec<_>>())
        })
    }
}

fn random_command(random: &mut StdRng, balance: i64) -> (&'static str, Value) {
    let amounts = [
        0,
        -1,
        balance,
        balance + 1,
        random.random_range(1..200),
        random.random_range(1..1_000_000_000),
    ];
    let cents = *amounts.choose(random).unwrap();
    let words = *["ada", "", "Zoë \"Z\" 😀\n"].choose(random).unwrap();
    match random.random_range(0..20) {
        0..3 => (
            "OpenAccount",
            json!({"owner": words, "currency": (["EUR", "USD"].choose(random))}),
        ),
        3..5 => ("Deposit", json!({"amount_cents": cents})),
        5..7 => (
            "Deposit",
            json!({"amount_cents": cents, "reference": ([None, Some(words)].choose(random))}),
        ),
        7..10 => ("Withdraw", json!({"amount_cents": cents})),
        10..12 => ("ReceivePremium", json!({"amount_cents": cents})),
        12..15 => (
            "CreditInterest",
            json!({"rate_percent": RATES.choose(random)}),
        ),
        15..18 => {
            let cents = if random.random() { cents } else { -cents };
            (
                "Correct",
                json!({"amount_cents": cents, "reason": words, "refers_to": random.random_range(0..6)}),
            )
        }
        18 => ("CloseAccount", json!({})),
        _ => {
            let malformed = [
                ("Deposit", json!({})),
                ("Deposit", json!({"amount_cents": 1.5})),
                ("Withdraw", json!({"amount_cents": 1, "reference": words})),
                ("CreditInterest", json!({"rate_percent": "01"})),
                (
                    "CreditInterest",
                    json!({"rate_percent": "0.123456789012345678"}),
                ),
                (
                    "Correct",
                    json!({"amount_cents": 1, "reason": words, "refers_to": -1}),
                ),
            ];
            malformed.choose(random).unwrap().clone()
        }
    }
}

#[test]
fn both_accounts_give_the_same_answers_to_random_commands() {
    let mut random = seeded("the account in JavaScript and in Rust");
    let count = number_from_env("PHALANX_PARITY_COMMANDS", 10_000);
    let rust = Fixture::with(two_shards);
    let module = Fixture::with(|setup| two_shards(setup).set("MODULES__SAMPLES", false));
    module.deploy("account", &example("account"));
    let mut pair = Pair {
        clients: [rust.node.client(), module.node.client()],
        ends: Default::default(),
    };

    let mut seen = BTreeSet::new();
    for account in 0..count.div_ceil(COMMANDS_PER_ACCOUNT) {
        let id = format!("account/a-{account}");
        let mut balance = 0;
        let mut earlier: Vec<Request> = Vec::new();
        for step in 0..COMMANDS_PER_ACCOUNT {
            let (name, body) = random_command(&mut random, balance);
            let query = if random.random_ratio(1, 10) {
                "dry_run"
            } else {
                "state"
            };
            let request = command(&id, &format!("{name}?{query}=true"), body);
            let request = request
                .header("Prefer", "return=representation")
                .key(&step.to_string());
            let answer = pair.ask(&request);
            balance = answer["state"]["balance_cents"].as_i64().unwrap_or(balance);
            let outcomes = [
                &answer["events"][0]["type"],
                &answer["rejection"],
                &answer["code"],
            ];
            seen.insert(text(outcomes.into_iter().find(|it| it.is_string()).unwrap()).to_owned());
            earlier.push(request);
        }
        pair.ask(earlier.choose(&mut random).unwrap());
        let base = format!("/v1/aggregates/{id}");
        pair.ask(&Request::get(&format!("{base}/events")));
        pair.ask(&Request::get(&format!(
            "{base}?at_sequence={}",
            random.random_range(1..9)
        )));
        // The inserted withdrawal may overdraw the account.
        let insert = json!({"after_sequence": 1, "type": "MoneyWithdrawn", "data": {"amount_cents": random.random_range(1..100_000)}});
        pair.ask(&post(
            &format!("{base}/what-if"),
            json!({"insert": [insert]}),
        ));
        if random.random() {
            pair.ask(&harness::erasure::erase_request(&id));
        }
    }
    // Seven events, six rejections and `malformed-body`. A short run may miss a few.
    assert!(
        seen.len() >= if count >= 5000 { 14 } else { 10 },
        "only {seen:?}"
    );

    let [rust, module] = pair.rows("accounts");
    assert!(!rust.is_empty());
    assert_eq!(rust, module);
    let [rust, mut module] = pair.rows("account_totals");
    module.retain(|row| row["accounts"] != 0);
    assert_eq!(rust, module);
}
