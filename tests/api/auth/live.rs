//! Live queries have their caller's permissions and limits.

use harness::cases::Fixture;
use harness::live::{self, Live};
use harness::sse::Stream;
use serde_json::{Value, json};

use super::{SOON, Secured, block, by, policy};
use crate::cases::assert_problem;

const VIEW: &str = "/v1/views/accounts";

#[test]
fn equal_queries_show_each_caller_its_own_rows_until_its_token_is_revoked() {
    let site = Secured::new();
    site.open("ada", "someone");
    site.open("g-1", "grace");
    let queries = json!({
        "list": format!("{VIEW}?page[fields]=id"),
        "row": format!("{VIEW}/g-1"),
        "foreign": format!("{VIEW}?id=g-1"),
        "orders": "/v1/views/orders/o",
    });
    let request = live::request(&queries, &json!({}));
    assert_problem(&site.node.send(&request), 401, "unauthenticated");
    let [mut root, mut ada, mut grace] =
        ["root", "ada", "grace"].map(|it| Live::send(site.node.address, &by(it, request.clone())));
    root.expect(
        "list",
        "/result/rows",
        json!([{"id": "ada"}, {"id": "g-1"}]),
    );
    ada.expect("list", "/result/rows", json!([{"id": "ada"}]));
    ada.expect("row", "/problem/code", "row-not-found");
    ada.expect("foreign", "/problem/code", "forbidden");
    ada.expect("orders", "/problem/code", "forbidden");
    grace.expect("row", "/result/owner", "grace");
    site.open("g-2", "grace");
    grace.expect(
        "list",
        "/result/rows",
        json!([{"id": "g-1"}, {"id": "g-2"}]),
    );

    std::fs::write(&site.policy, policy().replace(&block("grace", "owner"), "")).unwrap();
    grace.stream.drain(SOON);
}

#[test]
fn only_new_queries_count_against_the_rate_and_a_stream_counts_once() {
    let role = "[roles.screen]\nallow = [\"view:accounts\"]\nmax_streams = 1\n";
    let site = Secured::with_policy(&(policy() + role + &block("screen", "screen")), |it| it);
    let by_name = |value: &str| (0..100).map(|n| (n.to_string(), value)).collect::<Value>();
    let (address, new) = (site.node.address, live::request(&by_name(VIEW), &json!({})));
    let _open = Live::send(address, &by("screen", new.clone()));
    let refused = Stream::try_send(address, &by("screen", new.clone())).unwrap_err();
    assert!(refused.to_string().contains(" 429 "), "{refused}");

    Live::send(address, &by("slow-1", new));
    Live::send(
        address,
        &by("slow-2", live::request(&by_name(VIEW), &by_name("0:0"))),
    );
    // `get` retries long enough for the rate limit to recover from one request, but not from 100.
    assert_eq!(site.get("slow-2", "/v1/whoami").status, 200);
    assert_problem(&site.get_once("slow-1", "/v1/whoami"), 429, "rate-limited");
}

#[test]
fn a_required_principal_is_required_for_live_queries() {
    let site = Fixture::with(|setup| {
        setup
            .set("HTTP__PRINCIPAL_HEADER", "X-User")
            .set("HTTP__REQUIRE_PRINCIPAL", true)
    });
    let request = live::request(&json!({"q": VIEW}), &json!({}));
    assert_problem(&site.send(&request), 401, "unauthenticated");
    Live::send(site.node.address, &request.header("X-User", "ada")).expect(
        "q",
        "/result/rows",
        json!([]),
    );
}
