//! The typed client, on one node and on every node of a cluster.

mod cart;
mod erasure;
mod groups;
mod stores;
mod transactions;

use std::time::Duration;

use futures_util::FutureExt as _;
use harness::wait;
use phalanx::axum::Router;
use phalanx::axum::extract::State;
use phalanx::axum::routing::post;
use phalanx::client::{Error, IdempotencyKey, Positions, SendError, Sent};
use phalanx::domain::{Account, AccountCommand};
use phalanx::prelude::*;
use serde_json::{Value, json};

use self::cart::{Cart, CartRow, Carts, Command, Event, Rejection, program};
use crate::members::Members;

const SOON: Duration = Duration::from_secs(60);

fn open(owner: &str) -> Command {
    let owner = owner.to_owned();
    Command::Open { owner }
}

async fn refusal(client: &Client, id: &str, command: Command) -> SendError<Cart> {
    client.send::<Cart>(id, command).await.unwrap_err()
}

#[tokio::test]
async fn commands_give_typed_events_rejections_and_conflicts() {
    let node = TestNode::start(program());
    let client = node.client();
    let send = |command| client.send::<Cart>("c-1", command);
    let opened = send(open("Ada")).by("ada").if_new().await.unwrap();
    assert!(opened.created() && !opened.replayed() && !opened.settled());
    let by = Some("ada".to_owned());
    let owner = "Ada".to_owned();
    assert_eq!(opened.events().unwrap(), [Event::Opened { owner, by }]);

    for (command, expected) in [
        (open("Bob"), Rejection::AlreadyOpen),
        (Command::Add { cents: 0 }, Rejection::Free {}),
        (Command::Add { cents: -3 }, Rejection::Negative(-3)),
        (Command::Add { cents: 101 }, Rejection::TooDear { max: 100 }),
    ] {
        let refused = refusal(&client, "c-1", command).await;
        assert!(
            matches!(&refused, SendError::Rejected(it) if *it == expected),
            "{refused:?}"
        );
        assert_eq!(Error::from(refused).status(), 422);
    }
    let stale = send(Command::Add { cents: 1 }).if_sequence(7).await;
    assert!(matches!(stale, Err(SendError::Conflict(1))), "{stale:?}");
    let read = client.state::<Cart>("c-1").after(&opened);
    let (_, version) = read.versioned().await.unwrap();
    let added = send(Command::Add { cents: 1 }).if_sequence(version).await;
    assert_eq!(added.unwrap().sequence_number(), 2);

    // This call blocks the test's runtime, which proves that the actor runs elsewhere.
    let read = node.get("/v1/aggregates/cart/c-1");
    let read = read.header("Phalanx-Justification", "checkout").send();
    assert_eq!(read.json()["state"]["cents"], 1);
    let hidden = node.command("cart", "c-1", "Add", r#"{"cents": 1}"#).send();
    assert_eq!(hidden.json()["code"], "unknown-command");
}

#[tokio::test]
async fn metadata_and_the_principal_are_set_in_either_order() {
    let node = TestNode::start(program());
    let client = node.client();
    let send = |id: &str| client.send::<Cart>(id, open("Ada"));
    let pairs = [("reason", "refund")];
    send("a").metadata(pairs).by("ada").await.unwrap();
    send("b").by("ada").metadata(pairs).await.unwrap();
    for id in ["a", "b"] {
        let history = node.get(&format!("/v1/aggregates/cart/{id}/events"));
        let event = history.send().json()[0].take();
        assert_eq!(event["authid"], "ada", "{event}");
        assert_eq!(event["metareason"], "refund", "{event}");
    }
    let refused = send("c").metadata([("Reason", "")]).await.unwrap_err();
    assert_eq!(Error::from(refused).status(), 400);
}

#[tokio::test]
async fn bad_input_is_refused_with_its_cause_and_stores_nothing() {
    let node = TestNode::start_with(program(), |settings| settings.http.max_body_bytes = 4096);
    let client = node.client();
    let send = |id: &str| client.send::<Cart>(id, open("Ada"));
    for (command, code) in [
        (send("no spaces"), "invalid-id"),
        (send("c-1").key(""), "invalid-header"),
        (send("c-1").key("\0{}"), "invalid-header"),
        (send("c-1").key_for("a b", &1), "invalid-header"),
        (send("c-1").by("line\nbreak"), "internal"),
        (
            client.send::<Cart>("c-1", open(&"x".repeat(5000))),
            "content-too-large",
        ),
    ] {
        let refused = command.await.unwrap_err();
        assert!(
            matches!(&refused, SendError::NotApplied(it) if it.code() == code),
            "{refused:?}"
        );
    }
    let close = client.send::<Account>("a-1", AccountCommand::CloseAccount {});
    let unknown = Error::from(close.await.unwrap_err());
    assert_eq!(unknown.code(), "unknown-aggregate-type");

    let state = |id: &str| client.state::<Cart>(id);
    for (read, code) in [
        (state("c-1"), "justification-required"),
        (state("c-1").justified("whim"), "justification-unknown"),
        (state("c-1").justified("checkout"), "aggregate-not-found"),
        (
            state("c-1").after("0:99999".parse::<Positions>().unwrap()),
            "position-unknown",
        ),
    ] {
        assert_eq!(read.await.unwrap_err().code(), code);
    }
    for id in ["c-1", "no spaces"] {
        let found = state(id).justified("checkout").optional().await;
        assert!(found.unwrap().is_none());
    }
}

/// Exercises the client API, wherever the leader and the view are. `retrying` is another node's client.
async fn use_everything(client: &Client, retrying: &Client, name: &str) -> Result<(), Error> {
    let id = client.new_id(name, "k-1");
    assert_eq!(retrying.new_id(name, "k-1"), id);
    let owner = format!("{name} & co=+%?#/é");
    let opened = client.send::<Cart>(&id, open(&owner)).key("k-1").await?;

    let request = json!({"article": "tea", "password": "correct horse"});
    let add = |cents| Command::Add { cents };
    let first = client
        .send::<Cart>(&id, add(5))
        .key_for("k-2", &request)
        .await?;
    let retry = retrying
        .send::<Cart>(&id, add(6))
        .key_for("k-2", &request)
        .await?;
    assert!(!first.replayed() && retry.replayed());
    assert_eq!(retry.events()?, [Event::Added { cents: 5 }]);
    let other = retrying.send::<Cart>(&id, add(5)).key_for("k-2", "coffee");
    let other = Error::from(other.await.expect_err("another request"));
    assert_eq!(other.code(), "idempotency-key-reused");
    assert_eq!(client.state::<Cart>(&id).after(&opened).await?.cents, 5);

    let gift = |cents| client.send::<Cart>(&id, Command::Gift { cents }).wait(SOON);
    let refused = gift(500).await?;
    assert_eq!(refused.outcome().expect("settled").rejections, ["too-dear"]);
    let given = gift(7).await?;
    assert_eq!(given.outcome().expect("settled").events, ["Added"]);

    let row = CartRow {
        id: id.clone(),
        owner: owner.clone(),
        cents: 12,
    };
    let carts = || client.view::<Carts>().after(&given);
    assert_eq!(carts().row::<CartRow>(&id).await?.as_ref(), Some(&row));
    assert_eq!(carts().row::<CartRow>("no such/row?").await?, None);
    let page = carts()
        .eq("owner", &owner)
        .count()
        .page::<CartRow>()
        .await?;
    assert_eq!((page.rows, page.total), (vec![row], Some(1)));
    let unknown = carts().eq("colour", "red").page::<CartRow>().await;
    assert_eq!(unknown.expect_err("no such column").code(), "invalid-query");

    let sql = retrying.sql::<i64>("select cents from carts where owner = ?");
    let now = retrying.committed().await?;
    assert_eq!(sql.bind(&owner).after(now).first().await?, Some(12));
    let invalid = retrying.sql::<i64>("select colour from carts").await;
    let invalid = invalid.expect_err("no such column");
    assert_eq!(invalid.code(), "internal");
    assert!(invalid.to_string().contains("colour"), "{invalid}");
    Ok(())
}

#[test]
fn everything_works_on_every_node_with_or_without_views() {
    let members = Members::new(program);
    let nodes = members.start_all_with(|settings| {
        if settings.node.id == 3 {
            settings.node.roles.retain(|role| role.name() != "query");
        }
    });
    for (at, node) in nodes.iter().enumerate() {
        // Warm up: effects need the cluster's format upgrade, and the view must catch up.
        let client = node.client();
        wait::until("a settled saga in the view", SOON, || {
            node.block_on(async {
                let gift = client.send::<Cart>("warm-up", Command::Gift { cents: 1 });
                let sent = gift.wait(SOON).await.ok().filter(Sent::settled)?;
                let page = client.view::<Carts>().after(&sent).page::<Value>();
                page.await.ok()
            })
        });
        let retrying = nodes[(at + 1) % 3].client();
        // At least one of the two clients must forward to the leader.
        let name = format!("owner-{at}");
        node.block_on(use_everything(&client, &retrying, &name))
            .unwrap();
    }
}

#[tokio::test]
async fn pages_filter_sort_and_continue() {
    let node = TestNode::start(program());
    let client = node.client();
    let mut writes = Positions::default();
    for (id, cents) in [("a", 10), ("b", 30), ("c", 20)] {
        let owner = format!("Owner {id}");
        client.send::<Cart>(id, open(&owner)).await.unwrap();
        let added = client.send::<Cart>(id, Command::Add { cents }).await;
        writes.include(&added.unwrap());
    }
    let carts = || client.view::<Carts>().after(&writes);
    for (query, expected) in [
        (carts().gt("cents", 10).lte("cents", 20), "c"),
        (carts().gte("cents", 20).lt("cents", 30), "c"),
        (carts().ne("id", "b").is_not_null("owner"), "ac"),
        (carts().is_null("owner"), ""),
        (carts().one_of("id", ["c", "a"]), "ac"),
        (carts().one_of("id", ["a"]).one_of("id", ["b"]), ""),
        (carts().one_of("id", ["a"]).eq("id[in]", "b"), ""),
        (carts().one_of("id", ["a,b", "c"]), "c"),
        (
            carts()
                .one_of("id", [",", "a", "b"])
                .one_of("id", [",", "b", "c"]),
            "b",
        ),
        (
            carts()
                .one_of("cents", [10, 20])
                .one_of("cents", ["020", "30"]),
            "c",
        ),
        (carts().eq("id", "a").eq("id", "b"), ""),
        (carts().ne("id", "a").ne("id", "b").ne("id", "d"), "c"),
        (carts().gt("cents", 20).gt("cents", 0), "b"),
        (carts().one_of("id", Vec::<String>::new()), ""),
        (carts().prefix("owner", "Owner b"), "b"),
        (carts().sort("-cents").offset(1), "ca"),
    ] {
        let page = query.clone().page::<CartRow>().await.unwrap();
        let ids: String = page.rows.into_iter().map(|row| row.id).collect();
        assert_eq!(ids, expected, "{query:?}");
    }
    let query = carts().sort("cents").limit(2).fields(["id", "cents"]);
    let first = query.clone().page::<Value>().await.unwrap();
    let rest = query.cursor(&first.next_cursor.unwrap()).page::<Value>();
    assert_eq!(rest.await.unwrap().rows, [json!({"id": "b", "cents": 30})]);

    let sums = || phalanx::client::Grouping::default().sum("cents");
    let top = carts()
        .sort("-sum:cents")
        .limit(1)
        .groups::<Value>(sums().by("id"))
        .await
        .unwrap();
    assert_eq!(
        (&top.groups[0].by, top.truncated),
        (&json!({"id": "b"}), true)
    );
    assert_eq!(top.groups[0].sum["cents"], 30);
    let large = sums().by("id").having("sum:cents:gte:30");
    assert_eq!(
        carts().groups::<Value>(large).await.unwrap().groups,
        top.groups
    );
    let none = carts().one_of("id", [0; 0]).groups::<Value>(sums()).await;
    assert_eq!(none.unwrap().groups[0].count, 0);
    let walk = carts()
        .walk::<CartRow>(["id", "owner"], "c", 2)
        .await
        .unwrap();
    assert_eq!((walk.edges[0].depth, &*walk.edges[0].row.id), (1, "c"));
    let csv = carts().fields(["id"]).max_lag(Duration::MAX).csv().await;
    assert_eq!(csv.unwrap(), "id\r\na\r\nb\r\nc\r\n");
    let csv = carts().fields(["id"]).csv_exact().await;
    assert_eq!(csv.unwrap(), "id\r\na\r\nb\r\nc\r\n");
    let csv = carts().fields(["id"]).csv_spreadsheet().await;
    assert_eq!(csv.unwrap(), "\u{feff}id\r\na\r\nb\r\nc\r\n");

    let unfit = carts().page::<u8>().await;
    assert_eq!(unfit.unwrap_err().code(), "internal");
    let future: Positions = "0:99999".parse().unwrap();
    let moment = Duration::from_millis(50);
    let behind = carts().after(&future).wait(moment).page::<Value>().await;
    assert_eq!(behind.unwrap_err().code(), "view-behind");
    let behind = client.sql::<i64>("select cents from carts").after(&future);
    assert_eq!(behind.wait(moment).await.unwrap_err().code(), "view-behind");
}

#[tokio::test]
async fn the_key_of_a_request_with_a_password_is_not_stored() {
    let node = TestNode::start(program());
    let client = node.client();
    let send = |id: &str| client.send::<Cart>(id, open("Ada"));
    send("plain").key("secret-key").await.unwrap();
    send("keyed")
        .key_for("secret-key", "password")
        .await
        .unwrap();
    let history = |id: &str| {
        node.get(&format!("/v1/aggregates/cart/{id}/events"))
            .send()
            .body
    };
    assert!(history("plain").contains("secret-key"));
    let keyed = history("keyed");
    assert!(
        keyed.contains("Opened") && !keyed.contains("secret-key"),
        "{keyed}"
    );
}

#[tokio::test]
async fn the_reply_to_a_request_is_replayed_only_to_its_principal() {
    let node = TestNode::start(program());
    let client = node.client();
    let add = |user: &str| {
        let send = client.send::<Cart>("c-1", Command::Add { cents: 1 });
        send.by(user).key_for("k", "tea")
    };
    add("ada").await.unwrap();
    assert!(add("ada").await.unwrap().replayed());
    let refused = Error::from(add("bob").await.unwrap_err());
    assert_eq!(refused.code(), "idempotency-key-reused");
}

/// Opens a cart, and then adds too much to it.
async fn open_and_add(State(client): State<Client>, key: IdempotencyKey) -> Result<(), Error> {
    let id = client.new_id("visitor", &key);
    client.send::<Cart>(&id, open("Ada")).key(&key).await?;
    client
        .send::<Cart>(&id, Command::Add { cents: 101 })
        .await?;
    Ok(())
}

async fn add(State(client): State<Client>) -> Result<(), SendError<Cart>> {
    client
        .send::<Cart>("c-1", Command::Add { cents: 101 })
        .await?;
    Ok(())
}

#[test]
fn a_handlers_error_is_a_problem_that_denies_no_stored_command() {
    let node = TestNode::start(program().public_routes("/shop", |client: Client| {
        let router = Router::new().route("/add", post(add));
        router.route("/both", post(open_and_add)).with_state(client)
    }));
    let refused = node.request("POST", "/shop/add").send().json();
    assert_eq!(refused["code"], "command-rejected", "{refused}");
    assert_eq!(refused["rejection"], "too-dear");
    assert_eq!(refused["max"], 100);
    assert_eq!(refused["outcome"], "not_applied");

    let both = |key| {
        node.request("POST", "/shop/both")
            .header("Idempotency-Key", key)
    };
    // On the retry, `Open` gets its stored reply, so the same `Add` is rejected again.
    for _ in 0..2 {
        let partial = both("k-1").send().json();
        assert_eq!(partial["rejection"], "too-dear", "{partial}");
        assert_eq!(partial["outcome"], "unknown");
    }
    let id = node.client().new_id("visitor", "k-1");
    let history = node.get(&format!("/v1/aggregates/cart/{id}/events")).send();
    assert_eq!(history.json().as_array().map(Vec::len), Some(1));
    assert_eq!(both("two words").send().json()["code"], "invalid-header");
}

/// Drops one command in flight, as `try_join!` does when another fails.
async fn abandon_and_add(State(client): State<Client>) -> Result<(), SendError<Cart>> {
    let opening = client.send::<Cart>("c-2", open("Ada")).into_future();
    drop(opening.now_or_never());
    add(State(client)).await
}

#[test]
fn a_handlers_error_does_not_deny_a_command_that_it_dropped() {
    let node = TestNode::start(program().public_routes("/shop", |client: Client| {
        let router = Router::new().route("/abandon", post(abandon_and_add));
        router.with_state(client)
    }));
    let refused = node.request("POST", "/shop/abandon").send().json();
    assert_eq!(refused["rejection"], "too-dear", "{refused}");
    assert_eq!(refused["outcome"], "unknown");
}
