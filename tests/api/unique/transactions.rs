//! Uniqueness is checked on a transaction's final states.

use harness::http::Request;
use harness::unique::{USERS, set, set_each, set_together};
use serde_json::json;

use super::{email_of, ok, serving, set_email, taken};

fn set_emails(changes: [(&str, &str); 2]) -> Request {
    set_together(&changes.map(|(id, email)| (id, json!({"email": email}))))
}

#[test]
fn values_move_and_are_swapped_between_participants() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("t!ada", "a@x"));
    // Bob claims the address before Ada releases it.
    ok(node, &set_emails([("t!bob", "a@x"), ("t!ada", "b@x")]));
    ok(
        node,
        &Request::post("/v1/transactions/Swap", r#"{"ids": ["t!ada", "t!bob"]}"#),
    );
    for (id, email, other) in [("t!ada", "a@x", "t!bob"), ("t!bob", "b@x", "t!ada")] {
        assert_eq!(email_of(node, id), email);
        taken(node, &set_email(other, email), "email");
        taken(node, &set_email("eve", email), "email");
    }
    // Only an intermediate state has the taken value.
    ok(node, &set_emails([("u!eve", "a@x"), ("u!eve", "e@x")]));
}

#[test]
fn a_refused_transaction_or_a_dry_run_leaves_every_value_where_it_was() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("t!ada", "a@x"));
    taken(
        node,
        &set_emails([("t!ada", "new@x"), ("t!bob", "new@x")]),
        "email",
    );
    let kept = set_together(&[
        ("t!ada", json!({"age": 36})),
        ("t!bob", json!({"email": "a@x"})),
    ]);
    assert_eq!(taken(node, &kept, "email")["index"], 1);

    // The transaction has already claimed the email address when the handle is refused.
    ok(node, &set("eve", &json!({"handles": ["e"]})));
    let moving = |handle: &str| {
        [
            ("t!bob", json!({"email": "a@x"})),
            ("t!ada", json!({"email": "new@x", "handles": [handle]})),
        ]
    };
    assert_eq!(
        taken(node, &set_together(&moving("e")), "handle")["index"],
        1
    );
    let dry_run = |handle: &str| {
        Request::post(
            "/v1/transactions?dry_run=true",
            set_each(&moving(handle)).to_string(),
        )
    };
    taken(node, &dry_run("e"), "handle");
    ok(node, &dry_run("free"));

    taken(node, &set_email("eve", "a@x"), "email");
    taken(node, &set_email("t!bob", "a@x"), "email");
    ok(node, &set_email("eve", "new@x"));
    assert_eq!(
        ok(node, &set_email("t!ada", "a@x")).json()["sequence_number"],
        2
    );
}
