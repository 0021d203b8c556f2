//! Rust transactions sent by effects, timers and inboxes, including across releases.

use std::path::Path;

use harness::client::{command, get, store};
use harness::http::{Client, Request};
use harness::inbox::{event, outcomes};
use harness::{temp_dir, wait};
use phalanx::domain::AccountRejection;
use phalanx::prelude::*;
use phalanx::verify::{Progress, VerifyOptions, verify};
use serde_json::json;

use super::SOON;
use super::deployment::{client, fields, post, rest};

#[derive(Debug)]
struct Till<const TAKES_REPLIES: bool = true>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
enum Step {
    Send {},
    SetTimer {},
    Book { cents: u32 },
    Reply { is_done: bool },
}

impl<const TAKES_REPLIES: bool> Aggregate for Till<TAKES_REPLIES> {
    const TYPE: &'static str = "till";
    const DESCRIPTION: &'static str = "Charges fees, and books them.";
    type State = ();
    type Command = Step;
    type Event = Step;
    type Rejection = AccountRejection;

    fn decide((): &(), step: Step, _: &Context<'_>) -> Result<Vec<Step>, AccountRejection> {
        match step {
            Step::Reply { .. } if !TAKES_REPLIES => panic!("a bug"),
            step => Ok(vec![step]),
        }
    }

    fn evolve((): &mut (), _: &Step) {}

    fn effects((): &(), step: &Step, effects: &mut Effects<'_, Self>) {
        let (charge, now) = (Charge { fee: Some(250) }, effects.now());
        match step {
            Step::Send {} => {
                effects
                    .transact(charge)
                    .public_replies()
                    .done(Step::Reply { is_done: true });
            }
            Step::SetTimer {} => effects.timer_transaction("charge", now, charge),
            Step::Book { .. } | Step::Reply { .. } => {}
        }
    }
}

const BOOKS: [&str; 2] = ["debit", "credit"];

/// Defines one release's version of the transaction.
macro_rules! charge {
    ($name:ident, $(#[$attribute:meta])* $field:ident) => {
        #[derive(Debug, Serialize, Deserialize, JsonSchema)]
        struct $name {
            $(#[$attribute])*
            $field: Option<u32>,
        }

        impl Transaction for $name {
            const NAME: &'static str = "Charge";
            type Rejection = AccountRejection;

            fn participants(&self, all: &mut Participants) {
                for id in BOOKS {
                    all.add::<Till>(id);
                }
            }

            fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<AccountRejection>> {
                let cents = self.$field.unwrap_or(0);
                for id in BOOKS {
                    tx.send::<Till>(id, Step::Book { cents })?;
                }
                Ok(())
            }
        }
    };
}

charge!(Charge, fee);
charge!(Renamed, cost);
charge!(
    Aliased,
    #[serde(alias = "fee")]
    cost
);

#[derive(Debug)]
struct Shop;

#[derive(Debug, Deserialize, JsonSchema)]
enum ShopEvent {
    Sold { fee: u32 },
}

impl Inbox for Shop {
    const NAME: &'static str = "shop";
    const DESCRIPTION: &'static str = "Charges for each sale.";
    type Event = ShopEvent;

    fn map(sale: ShopEvent, _: &inbox::Attributes, commands: &mut inbox::Commands) {
        let ShopEvent::Sold { fee } = sale;
        commands.transact_retryable(Charge { fee: Some(fee) }, &[]);
    }
}

fn build<T: Transaction>() -> NodeBuilder {
    Node::builder().aggregate::<Till>().transaction::<T>()
}

fn start(directory: &Path, builder: NodeBuilder) -> (TestNode, Client) {
    let node = TestNode::start_with(builder, |settings| {
        settings.node.data_dir = directory.join("data");
        settings.cluster.shards = 1;
    });
    let http = client(&node);
    (node, http)
}

fn run(http: &mut Client, name: &str) {
    store(http, &command("till", "source", name, &json!({})).key(name));
}

fn wait_for_books(http: &mut Client, cents: &[u32]) {
    for id in BOOKS {
        wait::until("the fees are booked", SOON, || {
            (fields(http, &format!("till/{id}"), "cents") == cents).then_some(())
        });
    }
}

fn wait_for_reply(http: &mut Client) {
    wait::until("the source has its reply", SOON, || {
        fields(http, "till/source", "is_done").pop()
    });
}

#[test]
fn an_inbox_an_effect_and_a_timer_each_send_a_transaction_once() {
    let directory = temp_dir();
    let (_node, mut http) = start(directory.path(), build::<Charge>().inbox::<Shop>());
    let sale = event("1", "Sold", json!({"fee": 7}));
    for outcome in ["accepted", "accepted again"] {
        let reply = http.send(&Request::post("/v1/inbox/shop", sale.to_string()));
        assert_eq!(outcomes(&reply), [outcome]);
    }
    run(&mut http, "Send");
    run(&mut http, "SetTimer");
    wait_for_reply(&mut http);
    rest(&mut http, |parked| parked == 0);
    wait_for_books(&mut http, &[7, 250, 250]);
}

#[test]
fn a_pending_transaction_whose_optional_field_is_renamed_waits_for_an_alias() {
    let directory = temp_dir();
    let (node, mut http) = start(directory.path(), build::<Charge>());
    post(&mut http, "/v1/effects/pause");
    run(&mut http, "Send");
    run(&mut http, "SetTimer");
    drop(node);

    let data_dir = directory.path().join("data");
    for (builder, is_ok) in [(build::<Aliased>(), true), (build::<Renamed>(), false)] {
        let (types, options) = (
            builder.types_for_reading().unwrap(),
            VerifyOptions::default(),
        );
        let report = verify(&data_dir, &types, options, &Progress::default()).unwrap();
        assert_eq!(report.ok, is_ok, "{report:#?}");
    }

    let (node, mut http) = start(directory.path(), build::<Renamed>());
    post(&mut http, "/v1/effects/resume");
    rest(&mut http, |parked| parked == 2);
    let parked = get(&mut http, "/v1/effects?state=parked").to_string();
    assert!(parked.contains("a field `fee`"), "{parked}");
    drop(node);

    let (_node, mut http) = start(directory.path(), build::<Aliased>());
    wait_for_books(&mut http, &[250, 250]);
}

#[test]
fn an_earlier_outcome_wins_over_a_renamed_field() {
    let directory = temp_dir();
    let faulty = Node::builder().aggregate::<Till<false>>();
    let (node, mut http) = start(directory.path(), faulty.transaction::<Charge>());
    run(&mut http, "Send");
    rest(&mut http, |parked| parked == 1);
    drop(node);

    let (_node, mut http) = start(directory.path(), build::<Renamed>());
    post(&mut http, "/v1/effects/till:source:1:0/retry");
    wait_for_reply(&mut http);
    wait_for_books(&mut http, &[250]);
}
