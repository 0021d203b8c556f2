//! `Aggregate::present` in the test kit, on one node, and in a cluster where some nodes lack it.

mod failures;
mod sweep;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::sse::Stream;
use harness::{client, temp_dir, wait};
use phalanx::domain::{Account, AccountCommand, AccountEvent, AccountRejection, AccountState};
use phalanx::prelude::*;
use phalanx_actors::testkit::{Identity, given, world};
use serde_json::json;

use crate::program;

/// The sample account, whose balance only its owner and tellers see.
#[derive(Debug)]
pub(crate) struct PrivateAccount;

#[derive(Serialize, JsonSchema)]
struct Public {
    currency: String,
    balance: Option<i64>,
}

impl Aggregate for PrivateAccount {
    const TYPE: &'static str = Account::TYPE;
    const DESCRIPTION: &'static str = Account::DESCRIPTION;
    const STATE_SCHEMA_VERSION: u16 = Account::STATE_SCHEMA_VERSION;
    type State = AccountState;
    type Command = AccountCommand;
    type Event = AccountEvent;
    type Rejection = AccountRejection;

    fn decide(
        state: &AccountState,
        command: AccountCommand,
        context: &Context<'_>,
    ) -> Result<Vec<AccountEvent>, AccountRejection> {
        let is_doomed = context.aggregate_id == "doomed" && context.sequence_number > 0;
        assert!(!is_doomed, "{state:?}");
        Account::decide(state, command, context)
    }

    fn evolve(state: &mut AccountState, event: &AccountEvent) {
        Account::evolve(state, event);
    }

    fn upcasters() -> Upcasters<AccountEvent> {
        Account::upcasters()
    }

    fn justifications() -> Vec<Justification> {
        Account::justifications()
    }

    fn present() -> Option<Presenter<AccountState>> {
        Some(Presenter::new(|state: &AccountState, caller| {
            assert_ne!(caller.principal(), Some("unlucky"), "{state:?}");
            let may_see = caller.principal() == Some(caller.id()) || caller.has_role("teller");
            Public {
                currency: state.currency.clone(),
                balance: may_see.then_some(state.balance_cents),
            }
        }))
    }
}

pub(crate) const OPEN: &str = r#"{"owner":"Lovelace","currency":"EUR"}"#;

#[test]
fn the_kit_presents_by_caller() {
    let account = given::<PrivateAccount>([]).id("ada");
    assert_eq!(account.presented(&Identity::named("ada"))["balance"], 0);
    assert_eq!(
        account.presented(&Identity::default()),
        json!({"currency": "", "balance": null})
    );
    let teller = Identity::named("bob").role("teller");
    let bank = world().aggregate::<PrivateAccount>();
    assert_eq!(
        bank.presented::<PrivateAccount>("ada", &teller)["balance"],
        0
    );
}

#[test]
fn a_kept_state_is_presented_anew_for_each_caller() {
    let node = TestNode::start_with(Node::builder().aggregate::<PrivateAccount>(), |settings| {
        settings.http.principal_header = "X-User".into();
    });
    assert_eq!(
        node.command("account", "ada", "OpenAccount", OPEN)
            .send()
            .status,
        201
    );
    let read = |user: &str| {
        let request = node
            .get("/v1/aggregates/account/ada")
            .header("X-User", user);
        request
            .header("Phalanx-Justification", "fraud-check")
            .send()
    };
    let client = node.client();
    for cents in [0, 5] {
        for user in ["unlucky", "ada", "bob", "unlucky", "ada"] {
            let answer = read(user);
            assert!(!answer.body.contains("Lovelace"), "{}", answer.body);
            if user == "unlucky" {
                assert_eq!(answer.json()["code"], "internal");
            } else {
                let balance = (user == "ada").then_some(cents);
                assert_eq!(
                    answer.json()["state"],
                    json!({"currency": "EUR", "balance": balance})
                );
            }
        }
        let real = client
            .state::<PrivateAccount>("ada")
            .justified("fraud-check");
        assert_eq!(node.block_on(real).unwrap().owner, "Lovelace");
        let deposit = node.command("account", "ada", "Deposit", r#"{"amount_cents":5}"#);
        assert_eq!(deposit.send().status, 200);
    }
}

#[test]
fn a_panic_in_a_command_shows_nothing_of_the_state() {
    let node = TestNode::start(Node::builder().aggregate::<PrivateAccount>());
    let send = |name: &str, body: &str| node.command("account", "doomed", name, body).send();
    assert_eq!(send("OpenAccount", OPEN).status, 201);
    // The second command finds the aggregate quarantined.
    for cents in [1, 2] {
        let answer = send("Deposit", &json!({"amount_cents": cents}).to_string());
        assert_eq!(answer.json()["code"], "aggregate-quarantined");
        assert!(!answer.body.contains("Lovelace"), "{}", answer.body);
    }
}

#[test]
#[ignore = "not a test: the program that a test of this module starts"]
fn presenting_program() {
    program::run("presenting", || {
        Node::builder().aggregate::<PrivateAccount>()
    });
}

/// Only node 3 is a build with `present`.
#[test]
fn no_real_state_passes_a_node_that_has_present() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("HTTP__REQUEST_TIMEOUT_MS", 3_000)
            .set("PROJECTIONS__ENABLED", false)
    });
    cluster.setups[2] = program::node(
        cluster.setups[2].clone(),
        "presentation::presenting_program",
    );
    cluster.start_all();
    let open = Request::command("account", "ada", "OpenAccount", OPEN).key("k");
    let position = client::store(&mut cluster.anywhere(), &open);
    let read = Request::get(&format!("/v1/aggregates/account/ada?after={position}"));
    for (asked, leader, words) in [(2, 3, r#""balance":null"#), (3, 2, "without `present`")] {
        wait::until(words, SOON, || {
            cluster.transfer(0, leader);
            cluster
                .send_once(asked, &read)
                .text()
                .contains(words)
                .then_some(())
        });
    }
}

/// Node 2 lacks `present`, so its watchers share their reads while it knows no better.
#[test]
fn watchers_share_no_state_that_a_newer_leader_presents() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("HTTP__PRINCIPAL_HEADER", "X-User")
            .set("PROJECTIONS__ENABLED", false)
    });
    cluster.setups[2] = program::node(
        cluster.setups[2].clone(),
        "presentation::presenting_program",
    );
    cluster.start_all();
    let open = Request::command("account", "ada", "OpenAccount", OPEN).key("k");
    client::store(&mut cluster.anywhere(), &open);
    let mut watches = ["ada", "bob"].map(|user| {
        let watch = Request::get("/v1/aggregates/account/ada/watch").header("X-User", user);
        let opened = || Stream::try_send(cluster.address(2), &watch).ok();
        let mut stream = wait::until("the watch opens", SOON, opened);
        assert_eq!(stream.told().kind, "state");
        stream
    });
    let mut balance = 0;
    wait::until("node 3 presents a change", SOON, || {
        cluster.transfer(0, 3);
        balance += 1;
        let deposit = client::deposit("ada", 1).key(&balance.to_string());
        client::store(&mut cluster.anywhere(), &deposit);
        let [ada, bob] = watches.each_mut().map(|it| it.event()["state"].take());
        // Another node may have become the leader again.
        (ada["owner"].is_null() && bob["owner"].is_null()).then(|| {
            assert_eq!(ada, json!({"currency": "EUR", "balance": balance}));
            assert_eq!(bob, json!({"currency": "EUR", "balance": null}));
        })
    });
}
