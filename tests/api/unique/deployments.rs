//! Deployments that add, change or remove a `unique` function while aggregates exist.

use harness::cluster::SOON;
use harness::http::Request;
use harness::unique::{USERS, deployment, edited, set};
use harness::wait;
use serde_json::json;

use super::{email_of, ok, serving, set_email, taken, try_email, without_unique};

#[test]
fn a_function_that_is_added_later_covers_every_state_and_keeps_duplicates() {
    // More than one page of a shard's backfill pass.
    const USERS_IN_SHARD: u32 = 70;
    let site = serving(&without_unique());
    let node = &site.node;
    for number in 0..USERS_IN_SHARD {
        ok(
            node,
            &set_email(&format!("t!{number:02}"), &format!("{number}@x")),
        );
    }
    for (id, email) in [("a1", "a@x"), ("a2", "a@x"), ("b1", "b@x"), ("b2", "b@x")] {
        ok(node, &set_email(id, email));
    }
    ok(node, &deployment(USERS));
    for number in (0..USERS_IN_SHARD).rev() {
        taken(node, &set_email("eve", &format!("{number}@x")), "email");
    }
    for (first, last, email) in [("a1", "a2", "a@x"), ("b2", "b1", "b@x")] {
        ok(node, &set(last, &json!({"handles": [last]})));
        assert_eq!(email_of(node, last), email);
        ok(node, &set_email(first, first));
        taken(node, &set_email(first, email), "email");
        ok(node, &set_email(last, last));
        ok(node, &set_email("eve", email));
    }
}

#[test]
fn the_last_of_more_duplicates_than_a_claim_lists_keeps_the_value() {
    let site = serving(&without_unique());
    let node = &site.node;
    // The backfill pass reaches the last user on a later page, when the claim's duplicate list is full.
    let ids = Vec::from_iter((0..65).map(|number| format!("t!{number:02}")));
    for id in &ids {
        ok(node, &set_email(id, "none"));
    }
    ok(node, &deployment(USERS));
    for id in &ids[..64] {
        ok(node, &set_email(id, id));
    }
    wait::until("the last holder is listed", SOON, || {
        (node.send(&try_email("eve", "none")).status == 422).then_some(())
    });
    ok(node, &set_email(&ids[64], "last"));
    ok(node, &set_email("eve", "none"));
}

#[test]
fn a_changed_helper_or_function_applies_to_existing_states() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("ada", "Ada@x"));
    for source in [
        edited("(email) => email", "(email) => email.toLowerCase()"),
        edited("normalize(state.email)", "state.email.toUpperCase()"),
    ] {
        ok(node, &deployment(&source));
        taken(node, &set_email("bob", "ada@x"), "email");
    }
    ok(node, &deployment(USERS));
    ok(node, &set_email("bob", "ada@x"));
    taken(node, &set_email("eve", "Ada@x"), "email");
}

#[test]
fn a_rollback_covers_the_values_that_were_gained_without_the_function() {
    let site = serving(USERS);
    let node = &site.node;
    ok(node, &set_email("ada", "a@x"));
    let removal = Request::new("PUT", "/v1/modules/users?accept_loss=true");
    ok(
        node,
        &removal
            .header("Content-Type", "text/javascript")
            .body(without_unique()),
    );
    ok(node, &set_email("bob", "a@x"));
    ok(node, &set_email("ada", "b@x"));
    ok(
        node,
        &Request::post("/v1/modules/users/activate", r#"{"version": 1}"#),
    );
    taken(node, &set_email("eve", "a@x"), "email");
    taken(node, &set_email("eve", "b@x"), "email");
}

#[test]
fn a_plan_counts_the_values_that_vanish_and_needs_consent_if_all_do() {
    let site = serving(USERS);
    let node = &site.node;
    for id in ["ada", "bob", "eve"] {
        ok(node, &set_email(id, &format!("{id}@x")));
    }
    let deploy = |query: &str, source: &str| {
        let request = Request::new("PUT", &format!("/v1/modules/users?refold=true&{query}"));
        node.send(
            &request
                .header("Content-Type", "text/javascript")
                .body(source),
        )
    };
    let changed = edited("(email) => email", "(email) => email.toUpperCase()");
    let answer = deploy("dry_run=true", &changed);
    assert!(
        answer.status == 200 && !answer.text().contains("vanish"),
        "{}",
        answer.text()
    );
    let narrowed = edited(
        "(email) => email",
        "(email) => email === 'bob@x' ? null : email",
    );
    let warnings = deploy("dry_run=true", &narrowed).json()["warnings"].to_string();
    let counted = "1 of 3 sampled values of `unique.email` vanish, such as that of user/bob";
    assert!(warnings.contains(counted), "{warnings}");

    let renamed = edited("({...state, ...data})", "({handles: [], mail: data.email})");
    let counted = "3 of 3 sampled values of `unique.email` vanish";
    let refused = deploy("", &renamed);
    assert_eq!(refused.status, 409, "{}", refused.text());
    for words in [counted, "--accept-loss"] {
        assert!(refused.text().contains(words), "{}", refused.text());
    }
    taken(node, &set_email("zoe", "ada@x"), "email");
    let warnings = deploy("accept_loss=true", &renamed).json()["warnings"].to_string();
    assert!(warnings.contains(counted), "{warnings}");
}
