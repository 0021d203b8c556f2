//! Only `erase:` allows an erasure, and erasures and purges are in the audit trail.

use harness::http::Request;
use serde_json::{Value, json};

use super::audit::entries;
use super::{Secured, block, policy};
use crate::cases::assert_problem;

/// `eve` may erase her own account, and do nothing else. That account is closed, like `ada`'s.
fn secured() -> Secured {
    let role = "[roles.eraser]\nallow = [\"erase:account/{subject}\"]\n";
    let secured = Secured::with_policy(&(policy() + role + &block("eve", "eraser")), |setup| setup);
    for id in ["ada", "eve"] {
        secured.open(id, id);
        let close = Request::command("account", id, "CloseAccount", "{}");
        assert_eq!(secured.send("root", close).status, 200);
    }
    secured
}

fn erase(id: &str, query: &str) -> Request {
    Request::new("POST", &format!("/v1/aggregates/account/{id}/erase{query}"))
}

#[test]
fn erasing_and_purging_need_their_permissions_and_are_audited() {
    let secured = secured();
    let status = |id: &str| Request::get(&format!("/v1/aggregates/account/{id}/erasure"));
    for principal in ["ada", "eve", "ops", "audit"] {
        for request in [erase("ada", ""), erase("ada", "?delay=1s"), status("ada")] {
            let refused = secured.send(principal, request);
            assert_problem(&refused, 403, "forbidden");
            assert_eq!(refused.json()["permission"], "erase:account/ada");
        }
    }
    let as_command = Request::command("account", "ada", "_erase", "{}");
    assert_problem(&secured.send("ada", as_command), 404, "unknown-command");
    assert_problem(&secured.send("root", status("ada")), 404, "not-erased");

    let with_body = Request::post("/v1/aggregates/account/eve/erase", "{}");
    assert_eq!(secured.send("eve", with_body).status, 200);
    assert_eq!(secured.send("eve", status("eve")).json()["state"], "erased");
    let purge = || Request::new("POST", "/v1/erasures/purge");
    assert_problem(&secured.send("eve", purge()), 403, "forbidden");
    assert_problem(&secured.get("eve", "/v1/erasures"), 403, "forbidden");
    assert_eq!(secured.send("ops", purge()).status, 202);

    let summary = |it: &Value| json!([it["principal"], it["path"], it["body"], it["status"]]);
    let mut recorded: Vec<Value> = entries(&secured, 2).iter().map(summary).collect();
    recorded.sort_by_key(Value::to_string);
    let expected = [
        json!(["eve", "/v1/aggregates/account/eve/erase", null, 200]),
        json!(["ops", "/v1/erasures/purge", null, 202]),
    ];
    assert_eq!(recorded, expected);
}

#[test]
fn a_scheduled_erasure_is_seen_and_cancelled_with_the_permission_to_erase() {
    let secured = secured();
    let created = secured.send("eve", erase("eve", "?delay=30d"));
    assert_eq!(created.status, 202, "{}", created.text());
    let path = created.header("Location").unwrap();
    for (principal, status, code) in [
        ("ada", 404, "schedule-not-found"),
        ("ops", 403, "forbidden"),
    ] {
        let cancel = Request::new("DELETE", path);
        assert_problem(&secured.send(principal, cancel), status, code);
    }
    let listed = secured.get("eve", "/v1/scheduled").json();
    assert_eq!(listed["schedules"][0]["aggregate_id"], "eve");
    assert_eq!(secured.get("eve", path).json()["status"], "pending");
    let cancelled = secured.send("eve", Request::new("DELETE", path));
    assert_eq!(cancelled.json()["status"], "cancelled");
}

#[test]
fn releasing_claims_needs_operate_and_is_audited() {
    let secured = secured();
    let path = "/v1/erasures/release-claims";
    for principal in ["ada", "eve", "audit"] {
        let refused = secured.send(principal, Request::new("POST", path));
        assert_problem(&refused, 403, "forbidden");
    }
    assert_eq!(secured.send("ops", Request::new("POST", path)).status, 200);
    let recorded = entries(&secured, 1);
    assert_eq!(recorded[0]["principal"], "ops");
    assert_eq!(recorded[0]["path"], path);

    // A cursor names a claim by the hash of its value.
    let paged = format!("{path}?cursor=0.{}&dry_run=false", "5e".repeat(32));
    assert_eq!(
        secured.send("ops", Request::new("POST", &paged)).status,
        200
    );
    let recorded = entries(&secured, 2);
    let mut paths: Vec<&str> = recorded
        .iter()
        .filter_map(|it| it["path"].as_str())
        .collect();
    paths.sort_unstable();
    assert_eq!(paths, [path, &format!("{path}?dry_run=false")]);
}
