//! A restarted member updates a view over two types while its shards catch up at different speeds.

use std::time::Duration;

use harness::wait;
use phalanx::domain::{Account, AccountEvent, Order, OrderEvent};
use phalanx::prelude::*;
use serde_json::{Value, json};

use crate::members::Members;

const SOON: Duration = Duration::from_secs(60);

/// A view of orders, each with the owner of the customer's account.
#[derive(Debug)]
struct Named;

impl Projection for Named {
    const NAME: &'static str = "named";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every order with its customer's name.";

    fn tables() -> Vec<Table> {
        let table = |name| Table::new(name, "id").text("id").text("name");
        vec![table("named"), table("owners")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .on::<Account>(|event, meta, rows| match event {
                AccountEvent::AccountOpened { owner, .. } => rows.put("owners", row(meta, owner)),
                _ => Ok(()),
            })
            .keeps_erased::<Account>()
            .on::<Order>(|event, meta, rows| {
                let OrderEvent::OrderCreated { customer } = event else {
                    return Ok(());
                };
                let owner = rows.get("owners", customer)?;
                let name = owner.as_ref().map_or(Ok(""), |row| row.text("name"))?;
                rows.put("named", row(meta, name))
            })
    }
}

fn row(meta: &EventMeta<'_>, name: &str) -> Row {
    Row::default()
        .with("id", meta.aggregate_id)
        .with("name", name)
}

fn store(node: &TestNode, kind: &str, id: &str, command: &str, body: &Value) {
    wait::until("the command is stored", SOON, || {
        let request = node.command(kind, id, command, body);
        (request.header("Idempotency-Key", "k").send().status == 201).then_some(())
    });
}

/// Waits until the member's view has all 100 orders, and counts those with the owner's name.
fn names(node: &TestNode) -> usize {
    wait::until("the view has every order", SOON, || {
        let page = node.get("/v1/views/named?limit=1000").send().json();
        let rows = page["rows"].as_array().filter(|rows| rows.len() == 100)?;
        Some(rows.iter().filter(|row| row["name"] == "ada").count())
    })
}

#[test]
fn no_name_is_lost_after_a_downtime_or_in_a_rebuild() {
    let members = Members::new(|| {
        let builder = Node::builder().aggregate::<Account>().aggregate::<Order>();
        builder.projection::<Named>()
    });
    let [first, _second, third] = members.start_all();
    drop(third);
    for number in 0..100 {
        let (id, owner) = (
            number.to_string(),
            json!({"owner": "ada", "currency": "EUR"}),
        );
        store(&first, "account", &id, "OpenAccount", &owner);
        store(
            &first,
            "order",
            &id,
            "CreateOrder",
            &json!({"customer": id}),
        );
    }

    let third = members.start(3);
    assert_eq!(names(&third), 100);

    let status = || third.get("/v1/projections/named").send().json();
    let before = status()["build"].take();
    let rebuild = third
        .request("POST", "/v1/projections/named/rebuild")
        .send();
    assert!(rebuild.status < 300, "{}", rebuild.body);
    wait::until("the rebuild ends", SOON, || {
        (status()["build"] != before).then_some(())
    });
    assert_eq!(names(&third), 100);
}
