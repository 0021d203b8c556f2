//! Searches for words with symbols and ligatures.

use harness::cluster::SOON;
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::postgres::Postgres;
use harness::{client, temp_dir, wait};
use serde_json::json;

fn finds(node: &Node, filter: &str) -> bool {
    let request = Request::get(&format!("/v1/views/accounts?owner{filter}"));
    client::expect_success(&mut node.client(), &request).json()["rows"] != json!([])
}

fn search_in(store: &str) {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).set("PROJECTIONS__STORE", store);
    let node = setup.start();
    let body =
        json!({"owner": "Acme™ Widget, cœur, José O’Brien, Water\u{ad}meter", "currency": "EUR"})
            .to_string();
    let open = Request::command("account", "a", "OpenAccount", body).key("open");
    client::store(&mut node.client(), &open);
    wait::until("a word is found beside a symbol", SOON, || {
        finds(&node, "[search]=acme").then_some(())
    });
    for (filter, is_found) in [
        ("[search]=acmetm", true),
        ("[search]=Acme%E2%84%A2", true),
        ("[search]=c%C5%93ur", true),
        ("[search]=obrien+watermeter", true),
        ("[search]=~jose", false),
        ("[match]=acme+wid", true),
        ("[match]=coeur+jose", true),
        ("[match]=c%C5%93", true),
        ("[match]=co", true),
        ("[match]=co+widget", false),
    ] {
        assert_eq!(finds(&node, filter), is_found, "{filter}");
    }
}

#[test]
fn symbols_and_ligatures_hide_no_word() {
    search_in("sqlite");
    match Postgres::shared() {
        Ok(server) => search_in(&server.url(&server.database())),
        Err(why) => harness::skipped("words in PostgreSQL", &why),
    }
}
