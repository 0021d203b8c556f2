//! Erasures through the typed client and the test node.

use phalanx::client::{Error, SendError};
use phalanx::node::Node;
use phalanx::prelude::*;
use phalanx::settings::Settings;

use super::cart::{Cart, CartRow, Carts, Command, program};
use super::{SOON, open};

#[tokio::test]
async fn an_erased_aggregate_is_absent_takes_no_command_and_is_purged() {
    let node = TestNode::start(program());
    let client = node.client();
    for id in ["empty", "full"] {
        client.send::<Cart>(id, open("Ada")).await.unwrap();
    }
    let add = || Command::Add { cents: 1 };
    client.send::<Cart>("full", add()).await.unwrap();
    let erase = |id: &str| client.erase::<Cart>(id);
    for (erasure, code) in [
        (erase("no spaces"), "invalid-id"),
        (erase("none"), "aggregate-not-found"),
        (erase("full"), "erasure-refused"),
        (erase("empty").if_sequence(2), "sequence-mismatch"),
    ] {
        assert_eq!(erasure.await.unwrap_err().code(), code);
    }
    let early = client.is_purged::<Cart>("empty").await;
    assert_eq!(early.unwrap_err().code(), "not-erased");

    let erased = erase("empty")
        .by("ada")
        .if_sequence(1)
        .wait(SOON)
        .await
        .unwrap();
    assert!(erased.settled() && !erased.replayed());
    assert!(erase("empty").await.unwrap().replayed());
    let over_http = node.erase("cart", "empty").send().json();
    assert_eq!(over_http["position"], erased.positions().to_string());

    let state = || client.state::<Cart>("empty").after(&erased);
    assert_eq!(state().await.unwrap_err().code(), "aggregate-erased");
    assert!(state().optional().await.unwrap().is_none());
    let refused = client.send::<Cart>("empty", add()).await.unwrap_err();
    assert!(matches!(refused, SendError::NotApplied(_)), "{refused:?}");
    assert_eq!(Error::from(refused).status(), 410);

    assert!(!client.is_purged::<Cart>("empty").await.unwrap());
    node.purge();
    assert!(client.is_purged::<Cart>("empty").await.unwrap());
    // The view has `keeps_erased`, so it is the purge that removes the row.
    let rows = client
        .view::<Carts>()
        .after(&erased)
        .page::<CartRow>()
        .await
        .unwrap()
        .rows;
    let ids: Vec<&str> = rows.iter().map(|row| row.id.as_str()).collect();
    assert_eq!(ids, ["full"]);
}

/// A view with shared rows that says nothing of erasures.
#[derive(Debug)]
struct Silent;

impl Projection for Silent {
    const NAME: &'static str = "silent";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The ids of carts.";

    fn tables() -> Vec<Table> {
        vec![Table::new("silent", "id").text("id")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Cart>(|_, meta, rows| {
            rows.put("silent", Row::default().with("id", meta.aggregate_id))
        })
    }
}

#[tokio::test]
async fn a_program_does_not_start_until_its_shared_rows_say_what_an_erasure_does() {
    let directory = harness::temp_dir();
    let mut settings = Settings::default();
    settings.node.data_dir = directory.path().join("data");
    settings.http.listen = "127.0.0.1:0".parse().unwrap();
    settings.cluster.listen = "127.0.0.1:0".parse().unwrap();
    let program = Node::builder().aggregate::<Cart>().projection::<Silent>();
    let refusal = Box::pin(program.start(settings))
        .await
        .unwrap_err()
        .to_string();
    for words in [
        "`silent`",
        "an erased `cart`",
        "`on_erased` or `keeps_erased`",
    ] {
        assert!(refusal.contains(words), "{refusal}");
    }
}
