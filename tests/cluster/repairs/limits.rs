//! A state that does not fit into a message between members.

use harness::http::Request;
use harness::{client, temp_dir};
use serde_json::json;

use super::cluster_of;

#[test]
fn too_large_a_state_gets_one_answer_on_every_node() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, 1);
    cluster.set_up(|setup| {
        setup
            .set("TRANSPORT__MAX_MESSAGE_BYTES", 4 << 20)
            .set("RAFT__MAX_BATCH_BYTES", 1 << 20)
            .set("PROJECTIONS__ENABLED", false)
    });
    cluster.start_all();
    let command = |name: &str, key: &str, body: serde_json::Value| {
        let request = Request::command("order", "large", name, body.to_string()).key(key);
        client::store(&mut cluster.anywhere(), &request)
    };
    let mut position = command("CreateOrder", "create", json!({"customer": "ada"}));
    for n in 0..5 {
        let product = n.to_string().repeat(900_000);
        let item = json!({"product": product, "quantity": 1, "unit_price_cents": 1});
        position = command("AddItem", &format!("item-{n}"), item);
    }

    for node in 1..=3 {
        let read = |query: &str| {
            let request = Request::get(&format!("/v1/aggregates/order/large?{query}"));
            cluster.send(node, &request)
        };
        for query in [&format!("after={position}"), "at_sequence=6"] {
            let answer = read(query);
            assert_eq!(
                (answer.status, answer.code().as_str()),
                (500, "state-too-large")
            );
        }
        assert_eq!(read("at_sequence=2").status, 200);
    }
    command("Pay", "pay", json!({}));
}
