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
    ok(node, &deployment(&without_unique()));
    ok(node, &set_email("bob", "a@x"));
    ok(node, &set_email("ada", "b@x"));
    ok(
        node,
        &Request::post("/v1/modules/users/activate", r#"{"version": 1}"#),
    );
    taken(node, &set_email("eve", "a@x"), "email");
    taken(node, &set_email("eve", "b@x"), "email");
}
