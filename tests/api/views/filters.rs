//! The filters `[is]`, `[in]`, `[prefix]` and `[search]`, `page[...]`, and keys with `+`, `|` and `=`: on SQLite, on PostgreSQL, and forwarded.

use std::net::SocketAddr;

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::postgres::Postgres;
use harness::sse::Stream;
use harness::{client, skipped, temp_dir};
use serde_json::{Value, json};

use super::read;
use crate::cases::Fixture;

/// Stores a command and waits until the view shows it.
fn store(http: &mut Client, view: &str, request: &Request) {
    let at = client::store(http, request);
    read(http, &format!("/v1/views/{view}?after={at}&wait=5s"));
}

/// The ids of all rows that a query finds, fetched one to a page.
fn ids(http: &mut Client, query: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = read(http, &format!("/v1/views/{query}&limit=1{cursor}"));
        let rows = page["rows"].as_array().expect("rows").iter();
        found.extend(rows.map(|row| row["id"].as_str().expect("an id").to_owned()));
        assert!(found.len() < 20, "{query} does not end");
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return found,
        }
    }
}

fn check_lists(http: &mut Client) {
    let [ada, auth0, base64] = ["ada+shop@example.com", "auth0|5f7c8e", "dGVzdA=="];
    for (id, cents) in [(ada, 1), (auth0, 2), (base64, 3), ("plain", 4)] {
        store(http, "accounts", &client::open(id));
        store(http, "accounts", &client::deposit(id, cents).key("first"));
    }
    let order =
        |id, name, body: Value| Request::command("order", id, name, body.to_string()).key(name);
    for id in ["o-1", "o-2", "o-3"] {
        store(
            http,
            "orders",
            &order(id, "CreateOrder", json!({"customer": "ada"})),
        );
    }
    let coupon = json!({"code": "null", "percent": 10});
    store(http, "orders", &order("o-2", "ApplyCoupon", coupon));

    let cases: &[(&str, &[&str])] = &[
        ("orders?coupon[is]=null", &["o-1", "o-3"]),
        ("orders?coupon%5Bis%5D=notnull", &["o-2"]),
        ("orders?coupon=null", &["o-2"]),
        ("orders?coupon[in]=null,other", &["o-2"]),
        (
            "orders?coupon[is]=null&id[in]=o-2,o-3&customer=ada",
            &["o-3"],
        ),
        ("orders?coupon[is]=null&sort=-coupon,-id", &["o-3", "o-1"]),
        ("orders?id[is]=null", &[]),
        ("accounts?balance_cents[in]=4,1,9,1", &[ada, "plain"]),
        (
            "accounts?balance_cents%5Bin%5D=2%2C3&sort=-id",
            &[base64, auth0],
        ),
        (
            "accounts?balance_cents[in]=2&balance_cents[in]=4",
            &[auth0, "plain"],
        ),
        (
            "accounts?balance_cents[in]=1,2&id[in]=plain,auth0%7C5f7c8e",
            &[auth0],
        ),
        ("accounts?id[in]=", &[]),
        ("accounts?id[in]=x')%20OR%20('1'='1,%00", &[]),
        (
            "accounts?id[in]=ada%2Bshop@example.com,auth0|5f7c8e,dGVzdA==",
            &[ada, auth0, base64],
        ),
        ("accounts?id=ada%2Bshop%40example.com", &[ada]),
        ("accounts?id=dGVzdA%3D%3D", &[base64]),
        // In a query, and only there, a bare plus is a space.
        ("accounts?id=ada+shop@example.com", &[]),
        ("accounts?owner[in]=owner+of+plain", &["plain"]),
        ("accounts?id[prefix]=a", &[ada, auth0]),
        ("accounts?id[prefix]=%25", &[]),
        ("accounts?owner[search]=PLAIN+owner", &["plain"]),
        ("accounts?owner%5Bsearch%5D=%22plain%22+OR+ada*%00", &[]),
        (
            "accounts?page[offset]=2&page[fields]=id",
            &[base64, "plain"],
        ),
    ];
    for (query, expected) in cases {
        assert_eq!(ids(http, query), *expected, "{query}");
    }
    let counted =
        "/v1/views/accounts?page[count]=true&page[fields]=balance_cents&id[prefix]=a&limit=1";
    let page = read(http, counted);
    assert_eq!(page["rows"], json!([{"balance_cents": 1}]));
    assert_eq!(page["total"], 2);
    for (key, id) in [
        (ada, ada),
        ("ada%2Bshop%40example.com", ada),
        (auth0, auth0),
        ("auth0%7C5f7c8e", auth0),
        (base64, base64),
    ] {
        assert_eq!(read(http, &format!("/v1/views/accounts/{key}"))["id"], id);
    }
}

fn check_refusals(http: &mut Client) {
    let numbers = |count: u32| {
        (1..=count)
            .map(|n| n.to_string())
            .collect::<Vec<_>>()
            .join(",")
    };
    let most = format!("accounts?balance_cents[in]={}", numbers(100));
    assert_eq!(ids(http, &most).len(), 4);
    let page = read(http, "/v1/views/accounts?balance_cents[in]=1,2&limit=1");
    let cursor = page["next_cursor"].as_str().expect("there is more");
    for (query, detail) in [
        (&*format!("{most},101"), "at most 100 values"),
        (
            &format!("{most}&balance_cents[in]=101"),
            "at most 100 values",
        ),
        ("accounts?balance_cents[in]=1,,2", "64-bit integer"),
        ("accounts?colour[in]=red", "no column `colour`"),
        ("accounts?page[offset]=100001", "from 0 to 100000"),
        ("accounts?page[with]=owner", "no link `owner`"),
        ("accounts/plain?page[count]=true", "unknown query parameter"),
        ("orders?coupon[is]=nothing", "null or notnull"),
        ("orders?coupon[is]=null&coupon[is]=null", "twice"),
        (
            &format!("accounts?balance_cents[in]=1,3&cursor={cursor}"),
            "does not belong to this query",
        ),
        ("accounts/changes?owner[in]=a", "`id[in]=`"),
        ("accounts/changes?id[is]=null", "`id[in]=`"),
        ("accounts/changes?id[in]=a&id=b", "one filter"),
    ] {
        let refused = http.get(&format!("/v1/views/{query}"));
        assert_eq!(refused.status, 400, "{query}: {}", refused.text());
        assert!(refused.text().contains(detail), "{}", refused.text());
    }
}

fn check_changes(address: SocketAddr) {
    let http = &mut Client::new(address);
    let target = "/v1/views/accounts/changes?id%5Bin%5D=ada%2Bshop@example.com%2Cplain";
    let mut stream = Stream::open(address, target, None);
    assert_eq!(stream.told().kind, "reset");
    for id in ["ada+shop@example.com", "plain"] {
        store(
            http,
            "accounts",
            &client::deposit("auth0|5f7c8e", 1).key(id),
        );
        store(http, "accounts", &client::deposit(id, 1).key("second"));
        let change = stream.told();
        let is_of_id = change.data.contains(id) && !change.data.contains("auth0");
        assert!(is_of_id, "{change:?}");
    }
}

fn check(address: SocketAddr) {
    let http = &mut Client::new(address);
    check_lists(http);
    check_refusals(http);
    check_changes(address);
}

#[test]
fn on_sqlite() {
    check(Fixture::new().node.address);
}

#[test]
fn on_postgres() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("filters on PostgreSQL", &why),
    };
    let url = server.url(&server.database());
    let fixture = Fixture::with(|setup| setup.set("PROJECTIONS__STORE", url));
    check(fixture.node.address);
}

#[test]
fn at_a_node_that_forwards_queries() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    for setup in cluster.setups.iter_mut().step_by(2) {
        *setup = setup
            .clone()
            .set("NODE__ROLES", r#"["command", "gateway"]"#);
    }
    cluster.start_all();
    check(cluster.address(1));
}
