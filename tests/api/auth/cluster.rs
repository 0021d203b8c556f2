//! Three nodes: every route on a node that leads no shard, forwarded requests, and the audit trail.

use std::collections::BTreeSet;

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::{client, temp_dir, wait};
use serde_json::{Value, json};

use super::{SOON, by, ids, open_account, token, write_policy};
use crate::cases::assert_problem;

const PUBLIC: [&str; 5] = [
    "/",
    "/console/{folder}/{file}",
    "/livez",
    "/readyz",
    "/startupz",
];
/// Paths that any authenticated caller may read.
const DESCRIPTIONS: [&str; 8] = [
    "/v1/types",
    "/v1/whoami",
    "/v1/publications",
    "/v1/inboxes",
    "/asyncapi.json",
    "/openapi.json",
    "/docs",
    "/problems",
];

/// Fills in the parameters of an OpenAPI path.
fn filled(template: &str) -> String {
    let value = |segment| match segment {
        "{type}" => "account",
        "{id}" | "{key}" => "ada",
        "{command}" => "Deposit",
        "{view}" | "{projection}" => "accounts",
        "{event}" => "AccountOpened",
        "{publication}" => "payments",
        "{event_type}" => "payment.received",
        "{code}" => "forbidden",
        "{folder}" => "app",
        "{file}" => "main.js",
        other if other.starts_with('{') => "1",
        other => other,
    };
    template.split('/').map(value).collect::<Vec<_>>().join("/")
}

fn walk_every_route(http: &mut Client) {
    let document = http
        .send(&by("nobody", Request::get("/openapi.json")))
        .json();
    assert_eq!(
        document["components"]["securitySchemes"]["bearer"]["scheme"],
        "bearer"
    );
    let mut walked = 0;
    for (template, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let what = format!("{method} {template}");
            let request = match method.as_str() {
                "get" | "delete" => Request::new(&method.to_uppercase(), &filled(template)),
                _ => Request::new(&method.to_uppercase(), &filled(template)).body("{}"),
            };
            let anonymous = http.send(&request);
            if PUBLIC.contains(&template.as_str()) {
                assert_eq!(
                    (anonymous.status, &operation["security"]),
                    (200, &json!([])),
                    "{what}"
                );
                continue;
            }
            assert_eq!(operation["security"], json!([{"bearer": []}]), "{what}");
            for answer in [anonymous, http.send(&request.clone().bearer("wrong"))] {
                assert_eq!(answer.status, 401, "{what}");
                assert_problem(&answer, 401, "unauthenticated");
                assert!(
                    answer
                        .header("WWW-Authenticate")
                        .unwrap()
                        .starts_with("Bearer")
                );
            }
            let powerless = http.send(&by("nobody", request));
            if DESCRIPTIONS.iter().any(|path| template.starts_with(path)) {
                assert_eq!((method.as_str(), powerless.status), ("get", 200), "{what}");
            } else if template == "/v1/live" {
                // Each query is authorized on its own, and this body has none.
                assert_problem(&powerless, 400, "malformed-body");
            } else if template == "/v1/stream-tickets" {
                assert_eq!(powerless.status, 200, "{what}");
            } else {
                assert_eq!(powerless.status, 403, "{what}");
                assert_problem(&powerless, 403, "forbidden");
            }
            let options = http.send(&Request::new("OPTIONS", &filled(template)));
            assert_eq!((options.status, options.body.len()), (204, 0), "{what}");
            walked += 1;
        }
    }
    assert!(walked > 80, "{walked}");
}

fn trail(http: &mut Client, query: &str) -> Value {
    let request = by("ops", Request::get(&format!("/v1/audit{query}")));
    client::expect_success(http, &request).json()
}

#[test]
fn a_node_that_leads_nothing_guards_every_route_and_audits_operators() {
    let directory = temp_dir();
    let policy = write_policy(directory.path());
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        let setup = setup.set("AUTH__POLICY_FILE", policy.display());
        setup.set("CLUSTER__SHARDS", 2)
    });
    // Node 3 hosts no views, so it forwards queries too.
    cluster.setups[2] = cluster.setups[2]
        .clone()
        .set("NODE__ROLES", "command,gateway");
    cluster.start_all();
    let mut http = cluster.client(3);
    let drain = by("ops", Request::new("POST", "/v1/nodes/3/drain"));
    wait::until("node 3 leads nothing", SOON, || {
        let answer = client::expect_success(&mut http, &drain).json();
        answer["kept"].as_array()?.is_empty().then_some(())
    });

    let positions = [("ada", "ada"), ("g-1", "grace")]
        .map(|(id, owner)| client::store(&mut http, &open_account(id, owner)));
    walk_every_route(&mut http);

    for position in positions {
        let caught_up = Request::get(&format!("/v1/views/accounts?after={position}&wait=5s"));
        for node in 1..=2 {
            client::expect_success(&mut cluster.client(node), &by("root", caught_up.clone()));
        }
    }
    let get = |target: &str| by("grace", Request::get(target));
    let page = http.send(&get("/v1/views/accounts"));
    assert_eq!(ids(&page), ["g-1"]);
    let known = get("/v1/views/accounts").header("If-None-Match", page.header("ETag").unwrap());
    assert_eq!(http.send(&known).status, 304);
    assert_eq!(http.send(&get("/v1/views/accounts/ada")).status, 404);

    let deposit = client::deposit("ada", 5).key("k");
    client::store(&mut http, &by("till-1", deposit.clone()));
    let replayed = http.send(&by("till-2", deposit));
    assert_problem(&replayed, 422, "idempotency-key-reused");
    let history = by("audit", Request::get("/v1/aggregates/account/ada/events"));
    assert_eq!(http.send(&history).json()[1]["authid"], "till-1");

    // Two audited requests: one runs on another member, and one has a body.
    let pause = Request::new("POST", "/v1/projections/accounts/pause?node=1");
    client::expect_success(&mut http, &by("root", pause));
    let transfer = Request::post("/v1/shards/0/transfer", r#"{"to":1}"#);
    wait::until("the shard is moved", SOON, || {
        (http.send(&by("ops", transfer.clone())).status == 200).then_some(())
    });
    let mut other = cluster.client(1);
    let entries = wait::until("all actions are stored", SOON, || {
        let entries = trail(&mut other, "")["entries"].as_array()?.clone();
        let done = entries.iter().filter(|entry| entry["status"] == 200);
        let done: BTreeSet<_> = done.map(|entry| entry["path"].as_str()).collect();
        (done.len() == 3).then(|| entries.clone())
    });
    let of = |part: &str| {
        let mut done = entries.iter().filter(|entry| entry["status"] == 200);
        done.find(|entry| entry["path"].as_str().unwrap().contains(part))
            .unwrap()
    };
    assert_eq!(of("/drain")["principal"], "ops");
    assert_eq!(of("/pause?node=1")["principal"], "root");
    assert_eq!(of("/transfer")["body"], json!({"to": 1}));
    for entry in &entries {
        assert_eq!(entry["node"], 3, "{entry}");
        assert_ne!(entry["principal"], "nobody");
        entry["time"]
            .as_str()
            .unwrap()
            .parse::<jiff::Timestamp>()
            .unwrap();
    }
    assert_eq!(trail(&mut other, "?limit=1")["next_cursor"], "1");
    assert_eq!(
        trail(&mut other, "?limit=1&cursor=1")["entries"][0],
        entries[1]
    );

    // Operator requests work without a quorum. The audit entry is stored once the quorum returns.
    cluster.kill(2);
    cluster.kill(3);
    let resume = Request::new("POST", "/v1/projections/accounts/resume");
    assert_eq!(other.send_once(&by("ops", resume)).status, 200);
    cluster.wait_log(1, "/v1/projections/accounts/resume");
    cluster.start(2);
    wait::until("the entry is stored", SOON, || {
        trail(&mut other, "")
            .to_string()
            .contains("/resume")
            .then_some(())
    });
    for node in 1..=2 {
        assert!(!cluster.node(node).log().contains(&token("ops")));
    }
}

#[test]
fn a_member_whose_view_has_not_caught_up_shows_a_caller_only_their_own_rows() {
    let directory = temp_dir();
    let policy = write_policy(directory.path());
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup.set("AUTH__POLICY_FILE", policy.display())
    });
    let pause = |cluster: &Cluster, node| {
        let request = Request::post("/v1/projections/accounts/pause", "");
        assert_eq!(cluster.send(node, &by("ops", request)).status, 200);
    };
    let store = |cluster: &Cluster, id, owner, nodes: &[u64]| {
        let position = client::store(&mut cluster.anywhere(), &open_account(id, owner));
        let target = format!("/v1/views/accounts?after={position}&wait=5s");
        for node in nodes {
            client::expect_success(
                &mut cluster.client(*node),
                &by("root", Request::get(&target)),
            );
        }
    };
    store(&cluster, "ada", "ada", &[1, 2, 3]);
    pause(&cluster, 3);
    store(&cluster, "g-1", "grace", &[1, 2]);
    cluster.kill(3);
    cluster.start(3);
    cluster.wait_ready(3);

    let get = |target: &str| {
        by(
            "grace",
            Request::get(&format!("/v1/views/accounts{target}")),
        )
    };
    let mut http = cluster.client(3);
    assert_eq!(http.send(&get("/g-1")).status, 200);
    assert_eq!(ids(&http.send(&get(""))), ["g-1"]);
    assert_eq!(http.send(&get("/ada")).status, 404);
    assert_eq!(http.get("/v1/views/accounts/g-1").status, 401);

    // The view is paused on every node. The 503 must not reveal whether another caller's row exists.
    pause(&cluster, 1);
    pause(&cluster, 2);
    let [foreign, missing] = ["/ada", "/nobody"].map(|key| http.send_once(&get(key)));
    assert_problem(&foreign, 503, "not-ready");
    assert_eq!(foreign.json()["detail"], missing.json()["detail"]);
}
