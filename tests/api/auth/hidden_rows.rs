//! Queries of callers who see the rows of some teams. An account's currency stands for its team.

use harness::client;
use harness::http::Request;
use serde_json::json;

use super::{Secured, block, by, ids, policy};

fn site() -> Secured {
    let mut text = policy();
    for (name, allow) in [
        ("eur", "'view:accounts?currency=EUR'"),
        ("usd", "'view:accounts?currency=USD'"),
        (
            "both",
            "'view:accounts?currency=EUR', 'view:accounts?currency=USD'",
        ),
    ] {
        text += &format!("[roles.{name}]\nallow = [{allow}]\n{}", block(name, name));
    }
    Secured::with_policy(&text, |setup| setup)
}

fn open(site: &Secured, id: &str, owner: &str, currency: &str) {
    let body = json!({"owner": owner, "currency": currency}).to_string();
    let request = Request::command("account", id, "OpenAccount", body).key("open");
    let position = client::store(&mut site.node.client(), &by("root", request));
    let row = format!("/v1/views/accounts/{id}?after={position}&wait=5s");
    assert_eq!(site.get("root", &row).status, 200);
}

#[test]
fn a_match_does_not_depend_on_the_spellings_of_another_team() {
    let site = site();
    let letters = ['à', 'á', 'â', 'ä'];
    let spelling = |n: usize| String::from_iter([0, 2, 4, 6].map(|bit| letters[(n >> bit) & 3]));
    let spellings: Vec<String> = (0..256).map(spelling).collect();
    for (n, words) in spellings.chunks(16).enumerate() {
        open(&site, &format!("e{n}"), &words.join(" "), "EUR");
    }
    open(&site, "u", "aaaa", "USD");
    let target = "/v1/views/accounts?owner[match]=aaaa";
    for (caller, count) in [("eur", 16), ("usd", 1), ("both", 17)] {
        assert_eq!(ids(&site.get(caller, target)).len(), count);
        let report = site.get(caller, &format!("{target}&group[select]=count"));
        assert_eq!(report.json()["groups"][0]["count"], count);
    }
}

#[test]
fn a_cursor_continues_under_other_permissions() {
    let site = site();
    for (id, currency) in [("a", "EUR"), ("b", "USD"), ("c", "EUR"), ("d", "GBP")] {
        open(&site, id, "ada", currency);
    }
    for before in ["eur", "both", "root"] {
        let first = site.get(before, "/v1/views/accounts?limit=1").json();
        let cursor = first["next_cursor"].as_str().unwrap();
        let next = format!("/v1/views/accounts?cursor={cursor}");
        for (after, rows) in [("eur", "c"), ("both", "bc"), ("usd", "b"), ("root", "bcd")] {
            assert_eq!(
                ids(&site.get(after, &next)).concat(),
                rows,
                "{before} {after}"
            );
            assert_eq!(site.get(after, &format!("{next}&owner=ada")).status, 400);
        }
    }
    let foreign = "/v1/views/accounts?granted.currency=GBP";
    assert!(ids(&site.get("eur", foreign)).is_empty());
    assert!(ids(&site.get("both", foreign)).is_empty());
}

#[test]
fn a_walk_says_that_visible_edges_remain_beyond_the_greatest_depth() {
    let site = site();
    for n in 1..=33 {
        let currency = if n == 33 { "USD" } else { "EUR" };
        open(&site, &format!("n{n}"), &format!("n{}", n + 1), currency);
    }
    for (caller, from, depth, limit, is_truncated) in [
        ("both", "n1", 32, "50", true),
        ("both", "n1", 32, "all", true),
        ("both", "n2", 32, "32", false),
        ("both", "n1", 31, "50", false),
        ("eur", "n1", 32, "50", false),
    ] {
        let walk = format!("walk[edge]=id,owner&walk[from]={from}&walk[depth]={depth}");
        let answer = site.get(caller, &format!("/v1/views/accounts?{walk}&limit={limit}"));
        assert_eq!(ids(&answer).len(), depth);
        assert_eq!(answer.json()["truncated"], is_truncated, "{caller} {walk}");
    }
}
