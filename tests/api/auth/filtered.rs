//! Listings, events, exports and views for callers restricted to certain ids or rows.

use std::fs;
use std::path::{Path, PathBuf};

use harness::client::{self, deposit};
use harness::cluster::Cluster;
use harness::http::{Client, Request, Response};
use harness::node::{Node, NodeSetup};
use harness::sse::Stream;
use harness::temp_dir;
use serde_json::{Value, json};

use super::{block, by, open_account, token};
use crate::cases::assert_problem;

const ROLES: &str = r#"
allow_overlaps = [["{subject}", "{claim:tenant}:*"]]
[roles.admin]
allow = ["*"]
[roles.tenant]
allow = ["history:account/{claim:tenant}:*", "events:account/{claim:tenant}:*", "view:accounts?owner={claim:tenant}"]
[roles.branch]
allow = ["view:accounts?id={claim:tenant}:*", "events:*/{claim:tenant}:*"]
[roles.widened]
allow = ["events:account/{claim:tenant}:*", "events:account"]
[roles.holder]
allow = ["history:account/{claim:accounts}", "history:account/beta:*", "view:accounts?id={claim:accounts}", "view:accounts?owner=public"]
[roles.customer]
allow = ["history:account/{subject}", "view:accounts?id={subject}"]
"#;

/// Ids and owners.
const ACCOUNTS: [(&str, &str); 7] = [
    ("acme", "nobody"),
    ("acme2:1", "acme2"),
    ("acme:1", "acme"),
    ("acme:2", "acme"),
    ("beta:1", "beta"),
    ("beta:2", "beta"),
    ("fund", "public"),
];

const VIEW: &str = "/v1/views/accounts";

fn write_policy(directory: &Path) -> PathBuf {
    let tokens = [
        ("root", "admin", ""),
        ("ann", "tenant", r#"tenant = "acme""#),
        ("unclaimed", "tenant", ""),
        ("bea", "branch", r#"tenant = "acme""#),
        (
            "hal",
            "holder",
            r#"accounts = ["fund", "acme", "a/b", "none"]"#,
        ),
        ("acme", "customer", ""),
        ("wim", "widened", r#"tenant = "acme""#),
    ];
    let tokens = tokens
        .map(|(name, role, claims)| format!("{}claims = {{ {claims} }}\n", block(name, role)));
    let file = directory.join("policy.toml");
    fs::write(&file, format!("{ROLES}{}", tokens.concat())).unwrap();
    file
}

fn node_with_accounts(directory: &Path) -> Node {
    let policy = write_policy(directory);
    let setup = NodeSetup::new(directory).set("AUTH__POLICY_FILE", policy.display());
    let node = setup.set("CLUSTER__SHARDS", 2).start();
    for (id, owner) in ACCOUNTS {
        client::store(&mut node.client(), &open_account(id, owner));
    }
    node
}

fn get(http: &mut Client, principal: &str, target: &str) -> Response {
    http.send(&by(principal, Request::get(target)))
}

/// Collects the ids from all pages. `target` must have a query string.
fn paged(http: &mut Client, principal: &str, target: &str) -> Vec<String> {
    let (list, id) = match target.starts_with(VIEW) {
        true => ("rows", "id"),
        false => ("aggregates", "aggregate_id"),
    };
    let (mut found, mut next) = (Vec::new(), target.to_owned());
    loop {
        let page = client::expect_success(http, &by(principal, Request::get(&next))).json();
        let items = page[list].as_array().unwrap();
        found.extend(items.iter().map(|it| it[id].as_str().unwrap().to_owned()));
        // A cursor to an empty page would reveal that hidden items follow.
        assert!(!items.is_empty() || next == target, "{next}");
        match page["next_cursor"].as_str() {
            Some(cursor) => next = format!("{target}&cursor={cursor}"),
            None => return found,
        }
    }
}

#[test]
fn a_listing_has_only_the_callers_ids() {
    let directory = temp_dir();
    let node = node_with_accounts(directory.path());
    let http = &mut node.client();
    let cases: [(&str, &str, &[&str]); 9] = [
        ("ann", "", &["acme:1", "acme:2"]),
        ("ann", "ac", &["acme:1", "acme:2"]),
        ("ann", "acme:2", &["acme:2"]),
        ("ann", "acme2", &[]),
        ("ann", "beta:", &[]),
        ("hal", "", &["acme", "beta:1", "beta:2", "fund"]),
        ("hal", "acme", &["acme"]),
        ("hal", "acme:", &[]),
        ("root", "acme", &["acme", "acme2:1", "acme:1", "acme:2"]),
    ];
    for (principal, prefix, expected) in cases {
        for limit in [1, 100] {
            let target = format!("/v1/aggregates/account?prefix={prefix}&limit={limit}");
            let found = paged(http, principal, &target);
            assert_eq!(found, expected, "{principal} {target}");
        }
    }
    for (principal, kind) in [
        ("ann", "order"),
        ("unclaimed", "account"),
        ("acme", "account"),
    ] {
        let refused = get(http, principal, &format!("/v1/aggregates/{kind}"));
        assert_problem(&refused, 403, "forbidden");
    }
}

/// The `id`s of some CloudEvents, sorted.
fn event_ids(events: &[Value]) -> Vec<String> {
    let id = |event: &Value| event["id"].as_str().unwrap().to_owned();
    let mut found: Vec<String> = events.iter().map(id).collect();
    found.sort();
    found
}

#[test]
fn the_event_stream_has_only_the_callers_events_and_resumes() {
    let directory = temp_dir();
    let node = node_with_accounts(directory.path());
    let http = &mut node.client();
    let open = |target: &str| Stream::open_as(node.address, target, &token("ann"));
    let mut stream = open("/v1/events?aggregate_type=account");
    let opened = ["account/acme:1/1", "account/acme:2/1"];
    assert_eq!(event_ids(&stream.events(2)), opened);
    let last_id = stream.last_id.clone();

    // In each shard, events hidden from `ann` precede those she may see.
    let order = Request::command("order", "acme:1", "CreateOrder", r#"{"customer":"x"}"#);
    client::store(http, &by("root", order.key("k")));
    for id in ["acme", "acme2:1", "beta:1", "beta:2", "acme:1", "acme:2"] {
        client::store(http, &by("root", deposit(id, 1).key("k")));
    }
    let deposited = ["account/acme:1/2", "account/acme:2/2"];
    assert_eq!(event_ids(&stream.events(2)), deposited);
    drop(stream);
    let mut resumed = open(&format!("/v1/events?lastEventId={last_id}"));
    assert_eq!(event_ids(&resumed.events(2)), deposited);
    drop(resumed);
    let later = client::store(http, &by("root", deposit("acme:1", 1).key("later")));
    let (shard, _) = later.split_once(':').unwrap();
    let mut of_shard = open(&format!("/v1/events?shards={shard}"));
    loop {
        let event = of_shard.event();
        let id = event["id"].as_str().unwrap();
        assert!(id.starts_with("account/acme:"), "{id}");
        if event["position"] == later {
            break;
        }
    }

    for (principal, query) in [
        ("ann", "?aggregate_type=account,order"),
        ("unclaimed", "?aggregate_type=account"),
        ("unclaimed", ""),
    ] {
        let request = Request::new("HEAD", &format!("/v1/events{query}"));
        assert_eq!(http.send(&by(principal, request)).status, 403, "{query}");
    }
}

#[test]
fn an_export_has_only_the_callers_events_and_no_totals() {
    let directory = temp_dir();
    let node = node_with_accounts(directory.path());
    let http = &mut node.client();
    for id in ["acme:1", "beta:1"] {
        let order = Request::command("order", id, "CreateOrder", r#"{"customer":"x"}"#);
        client::store(http, &by("root", order.key("k")));
    }
    let mut export = |principal: &str, query: &str| {
        let (mut events, mut next) = (Vec::<Value>::new(), Some(format!("/v1/export{query}")));
        while let Some(target) = next {
            let page = client::expect_success(http, &by(principal, Request::get(&target)));
            let has_totals = page.header("Phalanx-Omitted").is_some();
            assert_eq!(has_totals, principal == "root");
            for line in page.text().lines() {
                events.push(serde_json::from_str(line).unwrap());
            }
            next = client::next_page(&page);
        }
        event_ids(&events)
    };
    let own = ["account/acme:1/1", "account/acme:2/1", "order/acme:1/1"];
    assert_eq!(export("ann", ""), own[..2]);
    assert_eq!(export("ann", "?aggregate_type=account"), own[..2]);
    assert_eq!(export("bea", ""), own);
    assert_eq!(export("bea", "?aggregate_type=order"), own[2..]);
    assert_eq!(export("wim", "").len(), ACCOUNTS.len());
    assert_eq!(export("root", "").len(), ACCOUNTS.len() + 2);
}

/// Node 3 hosts no views and forwards queries. `change` configures the other two.
fn cluster_with_accounts(directory: &Path, change: impl Fn(NodeSetup) -> NodeSetup) -> Cluster {
    let policy = write_policy(directory);
    let mut cluster = Cluster::new(directory);
    cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", 2));
    let gateway = cluster.setups[2].clone();
    cluster.set_up(change);
    cluster.setups[2] = gateway
        .set("AUTH__POLICY_FILE", policy.display())
        .set("NODE__ROLES", "command,gateway");
    cluster.start_all();
    for (id, owner) in ACCOUNTS {
        project(&cluster, &open_account(id, owner));
    }
    cluster
}

/// Stores a command, and waits until both copies of the view show it.
fn project(cluster: &Cluster, request: &Request) {
    let position = client::store(&mut cluster.client(3), request);
    let caught_up = by(
        "root",
        Request::get(&format!("{VIEW}?after={position}&wait=5s")),
    );
    for node in 1..=2 {
        client::expect_success(&mut cluster.client(node), &caught_up);
    }
}

/// Asserts that the caller's change stream omits `acme2:1` and reports `own`, also after resuming.
fn assert_changes(cluster: &Cluster, node: u64, principal: &str, query: &str, own: &str) {
    let open = |more: &str| {
        let target = format!("{VIEW}/changes?{query}{more}");
        Stream::open_as(cluster.address(node), &target, &token(principal))
    };
    let mut stream = open("");
    assert_eq!(stream.told().kind, "reset");
    let began = stream.last_id.clone();
    for id in ["acme2:1", own] {
        let key = format!("{node}-{principal}-{}", query.len());
        project(cluster, &by("root", deposit(id, 1).key(&key)));
    }
    let expected = json!([{"key": own, "removed": false}]);
    assert_eq!(stream.event()["rows"], expected, "{principal} at {node}");
    drop(stream);
    let mut resumed = open(&format!("&lastEventId={began}"));
    assert_eq!(resumed.event()["rows"], expected, "{principal} at {node}");
}

#[test]
fn a_view_shows_only_the_callers_rows_also_through_a_node_that_forwards() {
    let directory = temp_dir();
    let policy = directory.path().join("policy.toml");
    let secure = |setup: NodeSetup| setup.set("AUTH__POLICY_FILE", policy.display());
    let cluster = cluster_with_accounts(directory.path(), secure);
    for node in [1, 3] {
        let http = &mut cluster.client(node);
        let cases: [(&str, &str, &[&str]); 8] = [
            ("ann", "", &["acme:1", "acme:2"]),
            ("ann", "&owner[in]=acme2,beta", &[]),
            ("bea", "&sort=-id", &["acme:2", "acme:1"]),
            ("bea", "&id=acme:2", &["acme:2"]),
            ("bea", "&owner=beta", &[]),
            ("bea", "&id[in]=acme:1,beta:1", &["acme:1"]),
            ("hal", "", &["acme", "fund"]),
            ("hal", "&owner=public", &["fund"]),
        ];
        for (principal, query, expected) in cases {
            let found = paged(http, principal, &format!("{VIEW}?limit=1{query}"));
            assert_eq!(found, expected, "{principal} {query} at {node}");
        }
        for (principal, rest) in [
            ("ann", "?owner=beta"),
            ("ann", "/changes?owner=beta"),
            ("bea", "?id=beta:1"),
            ("bea", "?id=beta:none"),
            ("unclaimed", ""),
            ("unclaimed", "/acme:1"),
            ("unclaimed", "/changes"),
        ] {
            let refused = get(http, principal, &format!("{VIEW}{rest}"));
            assert_problem(&refused, 403, "forbidden");
        }
        for (principal, own) in [("ann", "acme:1"), ("bea", "acme:1"), ("hal", "fund")] {
            let [own, foreign, absent] =
                [own, "acme2:1", "none"].map(|key| get(http, principal, &format!("{VIEW}/{key}")));
            assert_eq!(own.status, 200);
            assert_problem(&foreign, 404, "row-not-found");
            assert_eq!(foreign.json()["detail"], absent.json()["detail"]);
        }
        assert_changes(&cluster, node, "ann", "", "acme:1");
        assert_changes(&cluster, node, "ann", "owner=acme", "acme:2");
        assert_changes(&cluster, node, "bea", "id[in]=acme2:1,acme:2", "acme:2");
        assert_changes(&cluster, node, "hal", "", "fund");
    }
}
