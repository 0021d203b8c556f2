//! Every change made with the `operate` permission is audited.

use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{SOON, Secured};

/// Waits for at least `count` audit entries.
pub(super) fn entries(secured: &Secured, count: usize) -> Vec<Value> {
    wait::until("the entries are stored", SOON, || {
        let page = secured.get("ops", "/v1/audit?limit=1000").json();
        let entries = page["entries"].as_array()?.clone();
        (entries.len() >= count).then_some(entries)
    })
}

#[test]
fn an_operators_cancel_is_recorded_and_a_customers_own_is_not() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let [_, cancelled] = ["ada", "root"].map(|canceller| {
        let target = "/v1/aggregates/account/ada/commands/Deposit?delay=30d";
        let created = secured.send("ada", Request::post(target, r#"{"amount_cents":5}"#));
        let schedule = created.header("Location").unwrap().to_owned();
        let cancel = Request::new("DELETE", &schedule);
        assert_eq!(secured.send(canceller, cancel).status, 200);
        schedule
    });
    let summary = |it: &Value| json!([it["principal"], it["method"], it["path"], it["status"]]);
    let recorded: Vec<Value> = entries(&secured, 1).iter().map(summary).collect();
    assert_eq!(recorded, [json!(["root", "DELETE", cancelled, 200])]);
}

#[test]
fn every_change_that_operate_admits_is_recorded() {
    let secured = Secured::new();
    let document = secured.get("ops", "/openapi.json").json();
    let mut admitted = Vec::new();
    for (template, item) in document["paths"].as_object().unwrap() {
        let methods = item.as_object().unwrap().keys();
        for method in methods.filter(|method| *method != "get") {
            // Placeholder names serve as values, so the targets do not exist.
            let (method, path) = (method.to_uppercase(), template.replace(['{', '}'], ""));
            let is_admitted = |principal| {
                let answer = secured.send_once(principal, Request::new(&method, &path));
                answer.status != 403
            };
            if !is_admitted("nobody") && is_admitted("ops") {
                admitted.push(json!([method, path]));
            }
        }
    }
    assert!(admitted.contains(&json!(["DELETE", "/v1/scheduled/schedule_id"])));
    let recorded = entries(&secured, admitted.len());
    let summary = |it: &Value| json!([it["method"], it["path"]]);
    let recorded: Vec<Value> = recorded.iter().map(summary).collect();
    admitted.retain(|request| !recorded.contains(request));
    assert!(admitted.is_empty(), "{admitted:?}");
}
