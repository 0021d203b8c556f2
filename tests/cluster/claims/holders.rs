//! The lookup of a unique value uses claims that reflect every committed event.

use super::*;

#[test]
fn a_lookup_follows_the_callers_membership_at_once() {
    let (_fixture, [root, ada, bob]) = single(example("toml"));
    root.ok(&deployment(
        "m.aggregates.document.unique = {text: ({text}) => text}",
    ));
    let lookup = Request::post("/v1/unique/document/text", r#"{"value": "red!plan"}"#);
    ada.ok(&found("red"));
    ada.ok(&write("red!plan"));
    assert_eq!(ada.ok(&lookup)["aggregate_id"], "red!plan");
    assert_refused(&bob.send(&lookup), 403, "read:document/*");
    bob.ok(&found("blue"));
    assert_refused(&bob.send(&lookup), 404, "aggregate-not-found");
    ada.ok(&change("red", "Add", "bob"));
    assert_eq!(bob.ok(&lookup)["aggregate_id"], "red!plan");
    ada.ok(&change("red", "Remove", "bob"));
    assert_refused(&bob.send(&lookup), 404, "aggregate-not-found");
}
