//! What each permission allows, and what it does not.

use harness::client::{deposit, fresh, store};
use harness::http::Request;
use harness::sse::Stream;
use serde_json::json;

use super::{Secured, block, by, ids, token};
use crate::cases::assert_problem;

#[test]
fn each_permission_allows_its_routes_and_no_others() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    secured.open("bob", "bob");
    let get = |rest: &str| Request::get(&format!("/v1/aggregates/account/{rest}"));
    let head = |target: &str| Request::new("HEAD", target);
    let withdraw = |id| Request::command("account", id, "Withdraw", r#"{"amount_cents":1}"#);
    let what_if = Request::post(
        "/v1/aggregates/account/ada/what-if",
        r#"{"insert":[{"after_sequence":1,"type":"MoneyDeposited","data":{"amount_cents":1}}]}"#,
    );
    let dry_run = "/v1/aggregates/account/bob/commands/CloseAccount?dry_run=true";
    let principals = ["till-1", "ada", "*", "audit", "ops", "nobody"];
    let table: Vec<(Request, &[&str])> = vec![
        (deposit("ada", 50), &["till-1", "ada"]),
        (deposit("%61da", 50), &["till-1", "ada"]),
        (deposit("bob", 50), &["till-1"]),
        (deposit("Ada", 50).header("If-Match", "*"), &["till-1"]),
        (withdraw("ada"), &["ada"]),
        (withdraw("bob"), &[]),
        (Request::post(dry_run, "{}"), &[]),
        (Request::command("order", "ada", "Pay", "{}"), &[]),
        (fresh("ada"), &["till-1", "ada"]),
        (fresh("bob"), &["till-1"]),
        (head("/v1/aggregates/account/bob/watch"), &["till-1"]),
        (get("ada?at_sequence=1"), &["audit"]),
        (get("ada?%61t_sequence=1"), &["audit"]),
        (get("ada?as_of=2100-01-01T00:00:00Z"), &["audit"]),
        (get("ada/events"), &["audit"]),
        (get("ada/diff?from=1&to=2"), &["audit"]),
        (what_if, &["audit"]),
        (head("/v1/events?aggregate_type=account"), &["audit"]),
        (head("/v1/events?aggregate_type=account,order"), &[]),
        (head("/v1/events?aggregate_type=,"), &[]),
        (head("/v1/events"), &[]),
        (Request::get("/v1/views/accounts"), &["till-1", "ada", "*"]),
        (Request::get("/v1/views/account_totals"), &[]),
        (Request::get("/metrics"), &["audit"]),
        (Request::get("/v1/cluster"), &["ops"]),
        (Request::get("/v1/doctor"), &["ops"]),
        (Request::get("/v1/standby"), &["ops"]),
        (Request::get("/v1/cluster/survey"), &["ops"]),
        (
            Request::get("/v1/projections/accounts/dead-letters"),
            &["ops"],
        ),
        (Request::get("/v1/types"), &principals),
    ];
    for (request, allowed) in table {
        for principal in principals {
            let answer = secured.send(principal, request.clone());
            let what = format!("{principal}: {request:?}: {}", answer.text());
            if allowed.contains(&principal) {
                assert!(matches!(answer.status, 200 | 412), "{what}");
            } else {
                assert_eq!(answer.status, 403, "{what}");
            }
        }
    }
    let refused = secured.send("till-1", withdraw("bob"));
    assert_problem(&refused, 403, "forbidden");
    assert_eq!(refused.json()["permission"], "command:account/bob/Withdraw");
    assert!(secured.node.log().contains("till-1"));
    // Denials store nothing.
    assert_eq!(secured.get("ops", "/v1/audit").json()["entries"], json!([]));
}

#[test]
fn a_row_filter_shows_only_the_callers_rows() {
    let secured = Secured::new();
    for (id, owner) in [
        ("ada", "x"),
        ("g-1", "grace"),
        ("g-2", "grace"),
        ("odd", "a&b=c d+"),
    ] {
        secured.open(id, owner);
    }
    let page =
        |principal, query: &str| secured.get(principal, &format!("/v1/views/accounts{query}"));
    assert_eq!(ids(&page("ada", "")), ["ada"]);
    assert_eq!(ids(&page("ada", "?id=ada")), ["ada"]);
    assert_eq!(ids(&page("ada", "?id[in]=ada,g-1")), ["ada"]);
    assert_eq!(ids(&page("ada", "?id[ne]=ada")), [""; 0]);
    assert_eq!(ids(&page("*", "")), [""; 0]);
    assert_eq!(ids(&page("a&b=c d+", "")), ["odd"]);
    assert_problem(&page("ada", "?id=g-1"), 403, "forbidden");
    assert_problem(&page("ada", "?%69d=g-1"), 403, "forbidden");
    assert_problem(&page("ada", "?id=ada&id=g-1"), 400, "invalid-query");

    let first = page("grace", "?limit=1");
    assert_eq!(ids(&first), ["g-1"]);
    let cursor = format!(
        "?limit=1&cursor={}",
        first.json()["next_cursor"].as_str().unwrap()
    );
    assert_eq!(ids(&page("grace", &cursor)), ["g-2"]);
    assert_eq!(ids(&page("ada", &cursor)), [""; 0]);

    assert_eq!(page("grace", "/g-2").json()["owner"], "grace");
    assert_eq!(page("ada", "/ada").status, 200);
    let (foreign, missing) = (page("grace", "/ada"), page("grace", "/none"));
    assert_problem(&foreign, 404, "row-not-found");
    assert_eq!(foreign.json()["detail"], missing.json()["detail"]);
    assert_eq!(foreign.header("ETag"), None);
    let probe = Request::get("/v1/views/accounts/ada").header("If-None-Match", "*");
    assert_eq!(secured.send("grace", probe).status, 404);

    assert_problem(&page("grace", "/changes?owner=x"), 403, "forbidden");
    assert_problem(&page("ada", "/changes?id=g-1"), 403, "forbidden");
    let target = "/v1/views/accounts/changes?id[in]=ada,g-1";
    let mut changes = Stream::open_as(secured.node.address, target, &token("ada"));
    assert_eq!(changes.told().kind, "reset");
    for id in ["g-1", "ada"] {
        assert_eq!(secured.send("till-1", deposit(id, 1)).status, 200);
    }
    let change = changes.told().data;
    assert!(
        change.contains("ada") && !change.contains("g-1"),
        "{change}"
    );
}

#[test]
fn the_token_names_the_principal_and_a_reply_is_replayed_only_to_it() {
    let secured = Secured::with(|setup| setup.set("HTTP__PRINCIPAL_HEADER", "X-User"));
    secured.open("ada", "ada");
    let request = deposit("ada", 5).key("k").header("X-User", "mallory");
    let first = secured.send("till-1", request.clone());
    assert_eq!(first.status, 200);
    let other = secured.send("till-2", request.clone());
    assert_problem(&other, 422, "idempotency-key-reused");
    let again = secured.send("till-1", request);
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
    assert_eq!(again.body, first.body);
    let events = secured
        .get("audit", "/v1/aggregates/account/ada/events")
        .json();
    assert_eq!(events.as_array().unwrap().len(), 2);
    assert_eq!(events[1]["authid"], "till-1");
    let caller = secured.get("till-1", "/v1/whoami").json();
    assert_eq!(caller, json!({"principal": "till-1", "roles": ["teller"]}));
}

#[test]
fn resuming_a_watch_shows_no_past_state_without_the_history_permission() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let mut http = secured.node.client();
    for _ in 0..260 {
        store(&mut http, &by("ada", deposit("ada", 1)));
    }
    let resume = |principal, id: u64| {
        let target = format!("/v1/aggregates/account/ada/watch?lastEventId={id}");
        let message = Stream::open_as(secured.node.address, &target, &token(principal)).told();
        let balance = message.json()["state"]["balance_cents"].as_i64().unwrap();
        (message.kind, balance)
    };
    assert_eq!(resume("root", 1), ("change".to_owned(), 256));
    assert_eq!(resume("ada", 1), ("state".to_owned(), 260));
    assert_eq!(resume("ada", 250), ("change".to_owned(), 260));
}

/// A new endpoint that needs no permission must be added here.
#[test]
fn every_endpoint_needs_a_token_and_a_permission_unless_it_is_listed() {
    let public = ["live", "ready", "started", "console", "consoleFile"];
    let for_any_token = [
        "whoAmI",
        "createStreamTicket",
        "followQueries",
        "listTypes",
        "describeType",
        "eventSchema",
        "listPublications",
        "listInboxes",
        "readPublicEventSchema",
        "readAsyncApi",
        "openapi",
        "docs",
        "listProblems",
        "describeProblem",
    ];
    let secured = Secured::new();
    let document = secured.get("nobody", "/openapi.json").json();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            let request = Request::new(&method.to_uppercase(), &path.replace(['{', '}'], ""));
            let is_public = public.contains(&id);
            assert_eq!(secured.node.send(&request).status != 401, is_public, "{id}");
            assert_eq!(operation["security"] == json!([]), is_public, "{id}");
            let is_open = is_public || for_any_token.contains(&id);
            assert_eq!(
                secured.send("nobody", request).status != 403,
                is_open,
                "{id}"
            );
        }
    }
}

#[test]
fn the_state_in_a_reply_needs_the_permission_to_read() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let target = "/v1/aggregates/account/ada/commands/Deposit?state=true";
    let with_state = || Request::post(target, r#"{"amount_cents":5}"#);
    let refused = secured.send("slow-1", with_state());
    assert_problem(&refused, 403, "forbidden");
    assert_eq!(refused.json()["permission"], "read:account/ada");
    assert_eq!(secured.send("slow-2", deposit("ada", 1)).status, 200);
    // The refused command has stored nothing.
    let reply = secured.send("till-1", with_state()).json();
    assert_eq!(reply["state"]["balance_cents"], 6);
}

#[test]
fn only_a_role_that_says_so_may_schedule() {
    let roles = "[roles.admin]\nallow = ['*']\n[roles.planner]\nallow = ['command:account/*/Deposit']\nschedule = true\n";
    let policy = [roles, &block("root", "admin"), &block("pia", "planner")].concat();
    let secured = Secured::with_policy(&policy, |setup| setup);
    let later = |rest: &str| {
        let target = format!("/v1/aggregates/account/ada/{rest}");
        Request::post(&target, r#"{"amount_cents":5}"#).key("later")
    };
    for when in ["delay=30d", "at=2100-01-01T00:00:00Z"] {
        let refused = secured.send("root", later(&format!("commands/Deposit?{when}")));
        assert_problem(&refused, 403, "forbidden");
        assert!(
            refused.text().contains("`schedule = true`"),
            "{}",
            refused.text()
        );
    }
    assert_eq!(
        secured
            .send("pia", later("commands/Deposit?delay=30d"))
            .status,
        202
    );
}
