//! `POST /v1/unique/{type}/{name}`. Its permissions are tested in `auth::holders`.

use harness::cluster::SOON;
use harness::erasure::erase_request;
use harness::http::Request;
use harness::unique::{USERS, deployment, edited, holder, lookup, set};
use harness::wait;
use serde_json::json;

use super::{ok, serving, set_email, try_email, without_unique};
use crate::cases::{Fixture, assert_problem};

#[test]
fn the_holder_follows_changes_releases_and_erasures() {
    let mut site = serving(USERS);
    let (node, http) = (&site.node, &mut site.node.client());
    ok(node, &try_email("ada", "a@x"));
    assert_eq!(holder(http, "a@x"), None);
    ok(node, &set_email("ada", "a@x"));
    assert_eq!(holder(http, "a@x").as_deref(), Some("ada"));
    // The value is compared byte for byte, and only with those of the named function.
    assert_eq!(holder(http, "A@x"), None);
    let as_handle = node.send(&lookup("handle", "a@x"));
    assert_problem(&as_handle, 404, "aggregate-not-found");

    ok(node, &set_email("ada", "b@x"));
    assert_eq!(holder(http, "a@x"), None);
    assert_eq!(holder(http, "b@x").as_deref(), Some("ada"));
    ok(node, &set_email("bob", "a@x"));
    assert_eq!(holder(http, "a@x").as_deref(), Some("bob"));
    ok(node, &set("bob", &json!({"email": null})));
    assert_eq!(holder(http, "a@x"), None);
    ok(node, &erase_request("user/ada"));
    assert_eq!(holder(http, "b@x"), None);

    let handles = ["a/b?c", "\"é\"\n"];
    ok(node, &set("eve", &json!({"handles": handles})));
    site.kill_and_restart();
    for handle in handles {
        let found = ok(&site.node, &lookup("handle", handle)).json();
        assert_eq!(found, json!({"aggregate_id": "eve"}));
    }
}

#[test]
fn a_mistake_is_not_taken_for_a_free_value() {
    let site = serving(USERS);
    let send = |target: &str, body: &str| site.node.send(&Request::post(target, body));
    let body = r#"{"value": "a@x"}"#;
    let no_type = send("/v1/unique/users/email", body);
    assert_problem(&no_type, 404, "unknown-aggregate-type");
    for target in ["/v1/unique/user/mail", "/v1/unique/account/email"] {
        assert_problem(&send(target, body), 404, "unknown-unique-function");
    }
    let in_query = send("/v1/unique/user/email?value=a@x", body);
    assert_problem(&in_query, 400, "invalid-query");
    for body in [
        "{}",
        r#"["5550123"]"#,
        r#"{"value": 15550123456}"#,
        r#"{"value": "a@x", "5550123": true}"#,
    ] {
        let refused = send("/v1/unique/user/email", body);
        assert_problem(&refused, 400, "malformed-body");
        let detail = refused.json()["detail"].to_string();
        assert!(!detail.contains("5550123"), "{detail}");
    }
}

#[test]
fn a_pass_finds_existing_holders_and_duplicates_are_a_conflict() {
    let site = serving(&without_unique());
    let (node, http) = (&site.node, &mut site.node.client());
    for (id, email) in [("ada", "a@x"), ("twin", "a@x"), ("bob", "b@x")] {
        ok(node, &set_email(id, email));
    }
    ok(node, &deployment(USERS));
    assert_eq!(holder(http, "b@x").as_deref(), Some("bob"));
    let shared = node.send(&lookup("email", "a@x"));
    assert_problem(&shared, 409, "unique-duplicates");
    assert_eq!(shared.json()["aggregate_ids"], json!(["ada", "twin"]));
    ok(node, &set_email("ada", "c@x"));
    assert_eq!(holder(http, "a@x").as_deref(), Some("twin"));
}

#[test]
fn after_a_change_of_the_function_a_lookup_is_right_or_503() {
    let site = serving(USERS);
    let node = &site.node;
    // More than one page of a pass.
    for number in 0..70 {
        let id = format!("t!{number:02}");
        ok(node, &set_email(&id, &format!("{number}@x")));
    }
    let upper = edited("normalize(state.email)", "state.email.toUpperCase()");
    ok(node, &deployment(&upper));
    let found = wait::until("the pass has ended", SOON, || {
        Some(node.send_once(&lookup("email", "69@X"))).filter(|it| it.status != 503)
    });
    assert_eq!(found.json(), json!({"aggregate_id": "t!69"}));
    assert_eq!(holder(&mut node.client(), "69@x"), None);
}

#[test]
fn an_unreadable_aggregate_is_not_named_for_a_value_that_it_gave_up() {
    let site = Fixture::with(|setup| setup.set("MODULES__VERIFY_SAMPLE", 0));
    let node = &site.node;
    ok(node, &deployment(USERS));
    for email in ["former@x", "broken"] {
        ok(node, &set_email("ada", email));
    }
    let failing = edited("(email) => email", "(email) => email.match(/.*@.*/)[0]");
    ok(node, &deployment(&failing));
    let failed = node.send(&lookup("email", "former@x"));
    assert_problem(&failed, 500, "aggregate-quarantined");
    ok(node, &set_email("ada", "mended@x"));
    assert_eq!(holder(&mut node.client(), "former@x"), None);
}
