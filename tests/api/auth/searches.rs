//! Who may search past events and sagas, and what the steps of a saga show to whom.

use harness::http::Request;
use harness::{client, wait};
use serde_json::json;

use super::{SOON, Secured, block, by, policy};

const ROLES: &str = r#"
[roles.support]
allow = ["history:transfer/*"]
[roles.analyst]
allow = ["operate", "events:account"]
"#;

#[test]
fn searches_need_operate_and_a_saga_hides_the_data_of_its_targets() {
    let tokens = [block("support", "support"), block("analyst", "analyst")].concat();
    let secured = Secured::with_policy(&(policy() + ROLES + &tokens), |setup| setup);
    secured.open("ada", "ada");
    let body = json!({"from": "ada", "to": "bob", "amount_cents": 5}).to_string();
    let transfer = Request::command("transfer", "t", "StartTransfer", body).key("k");
    client::expect_success(&mut secured.node.client(), &by("root", transfer));
    let saga = "/v1/aggregates/transfer/t/saga";
    let whole = wait::until("the withdrawal is rejected", SOON, || {
        let saga = secured.get("root", saga).json();
        (saga["status"] == "rejected").then_some(saga)
    });
    assert!(whole["steps"][0]["reason"].is_string(), "{whole}");
    let step = secured.get("support", saga).json()["steps"][0].take();
    assert_eq!(step["rejection"], "insufficient-funds");
    assert!(step["reason"].is_null(), "{step}");

    let accounts = "/v1/events/search?aggregate_type=account";
    for (target, allowed) in [
        (saga, &["root", "support"][..]),
        ("/v1/sagas", &["root", "ops", "analyst"][..]),
        ("/v1/events/search", &["root"][..]),
        (accounts, &["root", "analyst"][..]),
        ("/v1/cluster/activity", &["root", "audit"][..]),
    ] {
        for principal in ["root", "ops", "audit", "support", "analyst"] {
            let expected = if allowed.contains(&principal) {
                200
            } else {
                403
            };
            let status = secured.get(principal, target).status;
            assert_eq!(status, expected, "{principal} {target}");
        }
    }
}
