//! Transactions through the typed client, on one node and on every node of a cluster.

use std::collections::HashMap;

use futures_util::FutureExt as _;
use harness::wait;
use phalanx::axum::Router;
use phalanx::axum::extract::State;
use phalanx::axum::routing::post;
use phalanx::client::{Error, SendError, TransactError};
use phalanx::domain::Account;
use phalanx::prelude::*;
use serde_json::json;

use super::SOON;
use super::cart::{self, Cart, CartRow, Carts, Command, Event, Rejection};
use crate::members::Members;
use crate::routes::tasks::{post_until_ok, register_standby};

/// Opens both carts, and adds the same amount to each.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct OpenPair {
    first: String,
    second: String,
    #[schemars(range(max = 1000))]
    cents: i64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
enum PairRejection {
    #[error("together they hold {total}")]
    TooMuch { total: i64 },
}

impl Transaction for OpenPair {
    const NAME: &'static str = "OpenPair";
    type Rejection = PairRejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<Cart>(&self.first).add::<Cart>(&self.second);
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<PairRejection>> {
        let mut total = 0;
        for id in [&self.first, &self.second] {
            tx.send::<Cart>(id, super::open("Ada"))?;
            tx.send::<Cart>(id, Command::Add { cents: self.cents })?;
            total += tx.state::<Cart>(id)?.cents;
        }
        if total > 150 {
            return Err(PairRejection::TooMuch { total }.into());
        }
        Ok(())
    }
}

/// Names its carts in another order whenever it is parsed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
struct Fill {
    cents: HashMap<String, i64>,
}

impl Transaction for Fill {
    const NAME: &'static str = "Fill";
    type Rejection = PairRejection;

    fn participants(&self, all: &mut Participants) {
        for id in self.cents.keys() {
            all.add::<Cart>(id);
        }
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<PairRejection>> {
        for (id, cents) in self.cents {
            tx.send::<Cart>(&id, Command::Add { cents })?;
        }
        Ok(())
    }
}

fn program() -> NodeBuilder {
    cart::program().transaction::<OpenPair>()
}

fn pair(first: &str, second: &str, cents: i64) -> OpenPair {
    OpenPair {
        first: first.to_owned(),
        second: second.to_owned(),
        cents,
    }
}

/// Exercises transactions, whichever node leads the partition. `retrying` is another node's client.
async fn use_everything(client: &Client, retrying: &Client, partition: &str) -> Result<(), Error> {
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|id| format!("{partition}!{id}"));
    let too_much = client.transact(pair(&a, &b, 80)).await.unwrap_err();
    assert!(
        matches!(
            too_much,
            TransactError::Rejected(PairRejection::TooMuch { total: 160 })
        ),
        "{too_much:?}"
    );

    let done = client.transact(pair(&a, &b, 5)).by("ada").key("k").await?;
    let again = retrying
        .transact(pair(&a, &b, 5))
        .by("ada")
        .key("k")
        .await?;
    assert!(!done.replayed() && again.replayed());
    assert_eq!(again.positions(), done.positions());
    let (owner, by) = ("Ada".to_owned(), Some("ada".to_owned()));
    let events = [Event::Opened { owner, by }, Event::Added { cents: 5 }];
    for reply in [&done, &again] {
        assert_eq!(reply.events::<Cart>(&b)?, events);
        assert_eq!(reply.sequence_number::<Cart>(&a), Some(2));
        assert_eq!(reply.sequence_number::<Cart>(&c), None);
        assert!(reply.events::<Account>(&a)?.is_empty());
    }
    assert_eq!(retrying.state::<Cart>(&b).after(&done).await?.cents, 5);
    let carts = retrying.view::<Carts>().after(&done);
    let row = carts.row::<CartRow>(&b).await?;
    assert_eq!(row.map(|row| row.cents), Some(5));
    let reused = retrying.transact(pair(&a, &b, 6)).key("k").await;
    let reused = Error::from(reused.unwrap_err());
    assert_eq!(reused.code(), "idempotency-key-reused");

    let refused = client.transact(pair(&c, &b, 5)).await.unwrap_err();
    let TransactError::Participant(it) = &refused else {
        return Err(refused.into());
    };
    assert_eq!((it.index(), it.aggregate_type(), it.id()), (2, "cart", &*b));
    assert_eq!(it.rejection::<Cart>(), Some(Rejection::AlreadyOpen));
    assert_eq!(it.rejection::<Account>(), None);
    let untouched = client.state::<Cart>(&c).after(&done).optional().await?;
    assert!(untouched.is_none());

    let request = json!({"article": "tea"});
    let first = client.transact(pair(&c, &d, 1)).key_for("k", &request);
    assert!(!first.await?.replayed());
    let retry = retrying.transact(pair(&c, &d, 2)).key_for("k", &request);
    assert_eq!(
        retry.await?.events::<Cart>(&d)?[1],
        Event::Added { cents: 1 }
    );
    Ok(())
}

#[test]
fn a_transaction_gives_typed_events_and_rejections() {
    let node = TestNode::start(program());
    let client = node.client();
    node.block_on(use_everything(&client, &client, "acme"))
        .unwrap();
}

#[test]
fn a_transaction_works_on_every_node() {
    let members = Members::new(program);
    let nodes = members.start_all();
    for (at, node) in nodes.iter().enumerate() {
        // Warm up: transactions need the cluster's format upgrade, and the view must catch up.
        let (client, partition) = (node.client(), format!("tenant-{at}"));
        let [x, y] = ["x", "y"].map(|id| format!("{partition}!{id}"));
        let retrying = nodes[(at + 1) % 3].client();
        wait::until("a transaction in the view", SOON, || {
            node.block_on(async {
                let done = client.transact(pair(&x, &y, 1)).key("k").await.ok()?;
                let page = retrying.view::<Carts>().after(&done).page::<CartRow>();
                page.await.ok()
            })
        });
        // At least one of the two clients must forward to the leader.
        node.block_on(use_everything(&client, &retrying, &partition))
            .unwrap();
    }
}

#[tokio::test]
async fn a_retry_is_replayed_in_any_order_of_its_participants() {
    let node = TestNode::start(program().transaction::<Fill>());
    let client = node.client();
    let cents = (0..8).map(|n| (format!("p!{n}"), 10)).collect();
    let fill = Fill { cents };
    for attempt in 0..12 {
        let done = client.transact(fill.clone()).key("k").await.unwrap();
        assert_eq!(done.replayed(), attempt > 0);
        assert_eq!(done.sequence_number::<Cart>("p!0"), Some(1));
    }
}

#[tokio::test]
async fn a_retry_is_replayed_from_a_later_participant_where_other_requests_are_ignored() {
    let node = TestNode::start(program());
    let client = node.client();
    let (tea, milk) = (json!({"article": "tea"}), json!({"article": "milk"}));
    let send = |first: &str, second: &str, by: &'static str, request: &serde_json::Value| {
        client
            .transact(pair(first, second, 1))
            .by(by)
            .key_for("k", request)
    };
    let done = send("a", "b", "ada", &tea).await.unwrap();
    assert!(!send("c", "d", "ada", &milk).await.unwrap().replayed());
    // `c` has stored the same key for a different request, which must be ignored.
    for first in ["b", "new", "c"] {
        let again = send(first, "a", "ada", &tea).await.unwrap();
        assert!(again.replayed(), "{first}");
        assert_eq!(again.positions(), done.positions());
    }
    // A different request or caller is not a retry, so `a` rejects being opened again.
    for (by, request) in [("ada", &milk), ("bob", &tea)] {
        let refused = send("new", "a", by, request).await.unwrap_err();
        assert!(
            matches!(refused, TransactError::Participant(_)),
            "{refused:?}"
        );
    }
    let reused = send("c", "new", "ada", &tea).await.unwrap_err();
    assert_eq!(Error::from(reused).code(), "idempotency-key-reused");
}

#[tokio::test]
async fn bad_input_is_refused_with_its_cause_and_stores_nothing() {
    let node = TestNode::start_with(program(), |settings| {
        settings.cluster.shards = 2;
        settings.http.max_body_bytes = 4096;
    });
    let without = TestNode::start(cart::program());
    let (client, without) = (node.client(), without.client());
    let send = |second: &str, cents| client.transact(pair("acme!a", second, cents));
    for (transaction, code) in [
        (send("other!b", 1), "cross-partition"),
        (send("b", 1), "cross-partition"),
        (send("acme!b!c", 1), "invalid-id"),
        (send(&"x".repeat(5000), 1), "content-too-large"),
        (send("acme!b", 1001), "malformed-body"),
        (send("acme!b", 1).key("two words"), "invalid-header"),
        (send("acme!b", 1).by("line\nbreak"), "internal"),
        (without.transact(pair("a", "b", 1)), "unknown-transaction"),
    ] {
        let refused = transaction.await.unwrap_err();
        assert!(
            matches!(&refused, TransactError::NotApplied(it) if it.code() == code),
            "{code}: {refused:?}"
        );
    }
    let first = client.state::<Cart>("acme!a").justified("checkout");
    assert!(first.optional().await.unwrap().is_none());
}

#[tokio::test]
async fn a_node_does_not_start_with_two_transactions_of_one_name() {
    let directory = harness::temp_dir();
    let mut settings = Settings::default();
    settings.node.data_dir = directory.path().join("node");
    settings.http.listen = "127.0.0.1:0".parse().unwrap();
    settings.cluster.listen = "127.0.0.1:0".parse().unwrap();
    let started = Box::pin(program().transaction::<OpenPair>().start(settings)).await;
    let error = started.map(drop).unwrap_err().to_string();
    assert!(
        error.contains("two transactions called `OpenPair`"),
        "{error}"
    );
}

async fn open_pair(
    State(client): State<Client>,
    cents: String,
) -> Result<(), TransactError<OpenPair>> {
    client
        .transact(pair("a", "b", cents.parse().unwrap()))
        .await?;
    Ok(())
}

#[test]
fn a_handlers_error_is_the_problem_of_the_http_api() {
    let node = TestNode::start(program().public_routes("/shop", |client: Client| {
        Router::new()
            .route("/pair", post(open_pair))
            .with_state(client)
    }));
    for (cents, rejection, index) in [(80, "too-much", None), (101, "too-dear", Some(1))] {
        let own = node.request("POST", "/shop/pair").json(cents).send().json();
        assert_eq!(own["rejection"], rejection, "{own}");
        assert_eq!(own["index"].as_u64(), index);
        let body = json!({"first": "a", "second": "b", "cents": cents});
        let built_in = node.transaction("OpenPair", body).send().json();
        for member in [
            "status",
            "code",
            "detail",
            "rejection",
            "index",
            "total",
            "max",
        ] {
            assert_eq!(own[member], built_in[member], "{member}");
        }
    }
}

async fn abandon_and_fail(State(client): State<Client>) -> Result<(), TransactError<OpenPair>> {
    drop(
        client
            .transact(pair("p!a", "p!b", 1))
            .into_future()
            .now_or_never(),
    );
    client.transact(pair("p!c", "p!d", 80)).await.map(drop)
}

#[test]
fn a_handlers_error_does_not_deny_a_transaction_that_it_dropped() {
    let node = TestNode::start(program().public_routes("/shop", |client: Client| {
        let router = Router::new().route("/abandon", post(abandon_and_fail));
        router.with_state(client)
    }));
    let refused = node.request("POST", "/shop/abandon").send().json();
    assert_eq!(refused["status"], 422, "{refused}");
    assert_eq!(refused["outcome"], "unknown");
}

#[test]
fn with_a_key_a_transient_failure_is_an_unknown_outcome() {
    let backup = tempfile::tempdir().unwrap();
    let url = format!("file://{}", backup.path().display());
    let node = TestNode::start_with(program(), |settings| {
        settings.backup.url.clone_from(&url);
        settings.backup.interval_s = 1;
    });
    let client = node.client();
    let send = || client.send::<Cart>("c-1", super::open("Ada"));
    let transact = || client.transact(pair("p!a", "p!b", 1));
    node.block_on(async {
        send().key("k").await.unwrap();
        transact().key("k").await.unwrap();
    });
    let standby = register_standby(&node, url);
    post_until_ok(&node, "/v1/cluster/seal", &json!({"standby": standby}));

    node.block_on(async {
        let (keyed, plain) = (send().key("k").await, send().await);
        assert!(matches!(keyed, Err(SendError::Unknown(_))), "{keyed:?}");
        assert!(matches!(plain, Err(SendError::NotApplied(_))), "{plain:?}");
        let (keyed, plain) = (transact().key("k").await, transact().await);
        assert!(matches!(keyed, Err(TransactError::Unknown(_))), "{keyed:?}");
        assert!(
            matches!(plain, Err(TransactError::NotApplied(_))),
            "{plain:?}"
        );
    });
}
