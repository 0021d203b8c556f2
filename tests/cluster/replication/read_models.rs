//! Members with separate roles. Gateways forward view requests to a query node, and fail over when it
//! dies.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Request, Response};
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::{ports, temp_dir, wait};
use serde_json::{Value, json};

/// Two founders, two query nodes and one pure gateway.
const ROLES: [(u64, &str); 5] = [
    (1, "[\"command\", \"gateway\"]"),
    (2, "[\"command\", \"gateway\"]"),
    (3, "[\"query\"]"),
    (4, "[\"query\"]"),
    (5, "[\"gateway\"]"),
];
/// The nodes with the gateway role.
const GATES: [u64; 3] = [1, 2, 5];

/// Starts a member for each of [`ROLES`], and waits until every gateway serves views.
fn five_members(directory: &Path) -> Cluster {
    let members: Vec<(u64, SocketAddr)> = ROLES
        .iter()
        .map(|(id, _)| (*id, ports::free_address()))
        .collect();
    let setup = |(id, roles): &(u64, &str)| {
        let founds = *id <= 2;
        let known = if founds {
            members[..2].to_vec()
        } else {
            let own = members[*id as usize - 1];
            [&members[..2], &[own]].concat()
        };
        NodeSetup::member(directory, *id, &known)
            .set("NODE__ROLES", roles)
            .set("CLUSTER__BOOTSTRAP", founds)
    };
    let setups: Vec<NodeSetup> = ROLES.iter().map(setup).collect();
    let nodes = setups.iter().map(|setup| Some(setup.spawn())).collect();
    let cluster = Cluster { setups, nodes };
    for (id, address) in &members[2..] {
        let body = json!({"id": id, "address": address.to_string()}).to_string();
        let added = cluster.send(1, &Request::post("/v1/nodes", body));
        assert!(matches!(added.status, 200 | 202), "{}", added.text());
    }
    for gate in GATES {
        wait::until("every member's roles are known", SOON, || {
            let view = get(&cluster, gate, "/v1/cluster").json();
            let members = view["members"].as_array()?;
            let known = ROLES.iter().zip(members).all(|((_, roles), member)| {
                let roles: Value = serde_json::from_str(roles).expect("JSON");
                member["roles"] == roles && member["role"] == "serving"
            });
            (known && members.len() == ROLES.len()).then_some(())
        });
        shown(&cluster, gate, "/v1/views/accounts");
    }
    cluster
}

fn get(cluster: &Cluster, node: u64, target: &str) -> Response {
    cluster.client(node).get(target)
}

/// The body of a GET that must succeed.
fn shown(cluster: &Cluster, node: u64, target: &str) -> Value {
    client::expect_success(&mut cluster.client(node), &Request::get(target)).json()
}

/// The member that serves the view requests sent to `node`.
fn keeper(cluster: &Cluster, node: u64) -> u64 {
    let told = shown(cluster, node, "/v1/projections");
    told["node"].as_u64().expect("a node")
}

fn names_the_role(answer: &Response, role: &str) {
    assert_eq!(answer.status, 503, "{}", answer.text());
    assert!(answer.header("Retry-After").is_some());
    let problem = answer.json();
    assert_eq!(
        (&problem["code"], &problem["role"]),
        (&json!("not-ready"), &json!(role))
    );
}

/// Deposits through each gateway in turn, and reads the write back at all of them.
fn write_and_read(cluster: &Cluster, from: u64, rounds: u64) {
    for round in from..from + rounds {
        let writes = GATES[usize::try_from(round % 3).expect("small")];
        let id = format!("r-{}", round % 4);
        let deposit = client::deposit(&id, 1).key(&format!("round-{round}"));
        let position = client::store(&mut cluster.client(writes), &deposit);
        for reads in GATES {
            let row = format!("/v1/views/accounts/{id}?after={position}&wait=9s");
            let expected = round / 4 + 1;
            let found = shown(cluster, reads, &row);
            assert_eq!(found["balance_cents"], expected, "{row} at {reads}");
            let list = format!("/v1/views/accounts?id={id}&after={position}&wait=9s");
            let found = shown(cluster, reads, &list);
            assert_eq!(found["rows"][0]["balance_cents"], expected, "{list}");
        }
    }
}

/// Every gateway must give the same rows and the same errors.
fn same_everywhere(cluster: &Cluster) {
    // Answers include the lag, so they are comparable only once it is zero.
    for (gate, view) in GATES
        .map(|gate| [(gate, "accounts"), (gate, "account_totals")])
        .concat()
    {
        wait::until("the rows show everything", SOON, || {
            let rows = get(cluster, gate, &format!("/v1/views/{view}")).json();
            (rows["lag"]["events"] == 0).then_some(())
        });
    }
    let sorted = "/v1/views/accounts?balance_cents[gte]=0&sort=-balance_cents,id&limit=2";
    let page = get(cluster, 5, sorted).json();
    let cursor = page["next_cursor"].as_str().expect("more than one page");
    let next = format!("{sorted}&cursor={cursor}");
    let requests = [
        (200, Request::get(sorted)),
        (200, Request::get(&next)),
        (200, Request::get("/v1/views/accounts/r-1")),
        (
            200,
            Request::get("/v1/views/account_totals/EUR").header("Prefer", "wait=2"),
        ),
        (
            200,
            Request::get("/v1/views/accounts?after=0:0").header("Prefer", "wait=2"),
        ),
        (404, Request::get("/v1/views/nothing")),
        (404, Request::get("/v1/views/accounts/nobody")),
        (400, Request::get("/v1/views/accounts?colour=red")),
        (400, Request::get("/v1/views/accounts?after=99:1")),
        (405, Request::post("/v1/views/accounts", "{}")),
        (400, Request::get("/v1/projections/accounts?node=none")),
        (404, Request::get("/v1/projections/accounts?node=9")),
        (404, Request::get("/v1/projections?node=9")),
        (404, Request::get("/v1/projections/nothing")),
    ];
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    for (status, request) in requests {
        let request = request.header("traceparent", trace);
        let [first, second, third] = GATES.map(|gate| cluster.send(gate, &request));
        assert_eq!(first.status, status, "{request:?}: {}", first.text());
        for other in [second, third] {
            assert_eq!(first.status, other.status);
            assert_eq!(first.text(), other.text(), "{request:?}");
            for name in ["Content-Type", "Preference-Applied", "Allow", "Retry-After"] {
                assert_eq!(
                    first.header(name),
                    other.header(name),
                    "{name}: {request:?}"
                );
            }
            assert_eq!(other.header("phalanx-ask"), None);
        }
    }
    let stranger = get(cluster, 5, "/v1/projections?node=9");
    assert_eq!(stranger.code(), "unknown-node", "{}", stranger.text());
    let problem = stranger.json();
    assert_eq!(problem["parameter"], "node", "{problem}");
    assert_eq!(problem["members"], json!([1, 2, 3, 4, 5]), "{problem}");
    // `wait` is forwarded with the request, and times out.
    let began = Instant::now();
    let behind = Request::get("/v1/views/accounts?after=0:999999&wait=700ms");
    let behind = cluster.send_once(5, &behind);
    assert_eq!(
        (behind.status, behind.code().as_str()),
        (504, "view-behind")
    );
    let took = began.elapsed();
    assert!(
        took >= Duration::from_millis(600) && took < Duration::from_secs(15),
        "{took:?}"
    );
}

/// Every node's OpenAPI document must cover the whole cluster's routes.
fn described_alike(cluster: &Cluster) {
    let described = get(cluster, 3, "/openapi.json");
    let paths = &described.json()["paths"];
    for path in ["/v1/views/accounts", "/v1/views/account_totals/{key}"] {
        assert!(paths[path].is_object(), "{path}");
    }
    for (node, _) in ROLES {
        let other = get(cluster, node, "/openapi.json");
        assert!(described.body == other.body, "node {node}");
    }
    let [first, second, third] = GATES.map(|gate| get(cluster, gate, "/v1/types"));
    assert_eq!(first.status, 200);
    assert!(first.body == second.body && first.body == third.body);
}

/// Follows the change stream from event `id` until it has reported all `wanted` keys.
fn follow(cluster: &Cluster, id: &str, mut wanted: BTreeSet<String>) {
    let mut last = id.to_owned();
    let deadline = Instant::now() + SOON;
    let mut stream = None;
    while !wanted.is_empty() {
        assert!(Instant::now() < deadline, "never told of {wanted:?}");
        let address = cluster.address(5);
        let opened = stream.take().or_else(|| {
            let opened = Stream::try_open(address, "/v1/views/accounts/changes", Some(&last));
            opened
                .ok()
                .filter(|stream| stream.head.starts_with("http/1.1 200"))
        });
        let Some(mut open) = opened else {
            wait::let_pass(Duration::from_millis(50));
            continue;
        };
        let Some(message) = open.try_message() else {
            continue;
        };
        if !open.last_id.is_empty() {
            last.clone_from(&open.last_id);
        }
        stream = Some(open);
        if message.data.is_empty() {
            continue;
        }
        if message.kind == "reset" {
            // After a reset a client rereads all rows, so it misses none.
            if message.json()["reason"] != "begin" {
                wanted.clear();
            }
            continue;
        }
        for row in message.json()["rows"].as_array().expect("rows") {
            wanted.remove(row["key"].as_str().expect("a key"));
        }
    }
}

#[test]
fn every_gate_answers_for_read_models_that_other_members_keep() {
    let directory = temp_dir();
    let mut cluster = five_members(directory.path());
    for n in 0..4 {
        cluster.store_at(GATES[n % 3], &client::open(&format!("r-{n}")));
    }
    write_and_read(&cluster, 0, 24);
    same_everywhere(&cluster);
    described_alike(&cluster);
    // A node without the gateway role names that role in its refusal, but still serves admin routes.
    let types = cluster.send_once(3, &Request::get("/v1/types"));
    names_the_role(&types, "gateway");
    // A query node still serves its own views and the event stream.
    wait::until("a node without a gate shows its rows", SOON, || {
        let rows = get(&cluster, 3, "/v1/views/accounts").json();
        (rows["rows"].as_array().map(Vec::len) == Some(4)).then_some(())
    });
    let own = cluster.send(3, &Request::new("HEAD", "/v1/events"));
    assert_eq!(own.status, 200, "{}", own.text());
    assert_eq!(keeper(&cluster, 3), 3);
    let events: Vec<String> = {
        let address = cluster.address(5);
        let mut stream = Stream::open(address, "/v1/events?after=start", None);
        let id = |event: Value| event["id"].as_str().expect("an id").to_owned();
        stream.events(28).into_iter().map(id).collect()
    };
    assert_eq!(
        events.iter().collect::<BTreeSet<_>>().len(),
        28,
        "each once"
    );

    let place = {
        let address = cluster.address(5);
        let mut stream = Stream::open(address, "/v1/views/accounts/changes", None);
        let begin = stream.told();
        assert_eq!(
            (&*begin.kind, &begin.json()["reason"]),
            ("reset", &json!("begin"))
        );
        write_and_read(&cluster, 24, 4);
        let mut told: BTreeSet<String> = BTreeSet::new();
        while told.len() < 4 {
            for row in stream.event()["rows"].as_array().expect("rows") {
                told.insert(row["key"].as_str().expect("a key").to_owned());
            }
        }
        stream.last_id
    };
    // Kill the query node in use. The other takes over rows, lists and streams.
    let served = keeper(&cluster, 5);
    cluster.kill(served);
    let began = Instant::now();
    write_and_read(&cluster, 28, 12);
    let other = keeper(&cluster, 5);
    assert!(other != served && began.elapsed() < SOON);
    let keys = (0..4).map(|n| format!("r-{n}")).collect();
    follow(&cluster, &place, keys);
    // With no query node left, each gateway names the missing role.
    cluster.kill(other);
    for gate in GATES {
        for target in [
            "/v1/views/accounts/r-1",
            "/v1/views/accounts",
            "/v1/projections",
        ] {
            let refused = wait::until("nobody keeps read models", SOON, || {
                let answer = cluster.send_once(gate, &Request::get(target));
                (answer.status == 503 && answer.json()["role"] == "query").then_some(answer)
            });
            names_the_role(&refused, "query");
        }
        // Commands still work.
        cluster.store_at(gate, &client::open(&format!("alone-{gate}")));
    }
    cluster.start(served);
    cluster.start(other);
    for gate in GATES {
        wait::until("views are back", SOON, || {
            let row = get(&cluster, gate, "/v1/views/accounts/alone-5");
            (row.status == 200).then_some(())
        });
    }
    write_and_read(&cluster, 40, 12);
    let forwarded = cluster.node(5).metric("phalanx_forwards_total");
    assert!(forwarded.is_some_and(|count| count > 50.0), "{forwarded:?}");
}

#[test]
fn operations_go_to_the_node_that_is_named_and_to_no_other() {
    let directory = temp_dir();
    let cluster = five_members(directory.path());
    let state = |asked: u64, of: u64| {
        let target = format!("/v1/projections/orders?node={of}");
        let told = shown(&cluster, asked, &target);
        assert_eq!(told["node"], of);
        told["state"].as_str().expect("a state").to_owned()
    };
    let post = |asked: u64, what: &str, of: u64| {
        let target = format!("/v1/projections/orders/{what}?node={of}");
        cluster.send(asked, &Request::post(&target, ""))
    };
    for (asked, paused, other) in [(5, 3, 4), (1, 4, 3), (3, 4, 3)] {
        let answer = post(asked, "pause", paused);
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert_eq!(answer.json()["node"], paused);
        assert_eq!(
            (state(5, paused), state(5, other)),
            ("paused".into(), "running".into())
        );
        assert_eq!(post(asked, "resume", paused).status, 200);
        assert_eq!(state(asked, paused), "running");
    }
    let build = |of: u64| {
        get(&cluster, 5, &format!("/v1/projections/orders?node={of}")).json()["build"].as_i64()
    };
    let before = (build(3), build(4));
    let answer = post(5, "rebuild", 4);
    assert_eq!(answer.status, 200, "{}", answer.text());
    wait::until("it is rebuilt there", SOON, || {
        (build(4) > before.1).then_some(())
    });
    assert_eq!(build(3), before.0);
    // Without the `node` parameter, the response names the node that answered.
    let letters = get(&cluster, 5, "/v1/projections/orders/dead-letters?limit=5");
    assert_eq!(letters.status, 200, "{}", letters.text());
    assert_eq!(letters.json()["node"], keeper(&cluster, 5));
    let retried = post(5, "dead-letters/7/retry", 3);
    assert_eq!(retried.status, 404, "{}", retried.text());
    let pause = Request::post("/v1/projections/orders/pause?node=1", "");
    wait::until("a node without read models says so", SOON, || {
        let none = cluster.send_once(5, &pause);
        assert_eq!(none.status, 503, "{}", none.text());
        let detail = none.json()["detail"].to_string();
        detail.contains("keeps no read models").then_some(())
    });
}

#[test]
fn roles_that_do_not_fit_keep_a_node_from_starting() {
    let directory = temp_dir();
    let members = [(1, ports::free_address()), (2, ports::free_address())];
    let setup =
        |roles: &str| NodeSetup::member(directory.path(), 1, &members).set("NODE__ROLES", roles);
    let refused = |setup: NodeSetup, words: &[&str]| {
        let mut node = setup.spawn();
        let status = node.wait_end(SOON).expect("it does not start");
        let log = node.log();
        assert!(!status.success(), "{log}");
        for word in words {
            assert!(log.contains(word), "{word:?} is not in {log}");
        }
    };
    refused(setup("[]"), &["node.roles", "command, query, gateway"]);
    refused(setup("[\"query\", \"query\"]"), &["node.roles"]);
    refused(setup("[\"queries\"]"), &["queries"]);
    for roles in ["[\"query\"]", "[\"gateway\"]", "[\"query\", \"gateway\"]"] {
        refused(setup(roles), &["node.roles", "cluster.bootstrap"]);
    }
    // A node that holds replicas cannot drop the command role.
    let founds = NodeSetup::new(directory.path());
    let mut node = founds.start();
    client::expect_success(&mut node.client(), &client::open("a-1"));
    node.stop();
    let silent = founds
        .set("NODE__ROLES", "[\"query\"]")
        .set("CLUSTER__BOOTSTRAP", false);
    refused(silent, &["command"]);
}

#[test]
fn what_was_set_aside_is_attempted_where_there_is_no_copy_of_its_shard() {
    let directory = temp_dir();
    let cluster = five_members(directory.path());
    for id in ["d-1", "d-2"] {
        cluster.store_at(5, &client::open(id));
    }
    // The second of these deposits overflows the total and becomes a dead letter.
    cluster.store_at(5, &client::deposit("d-1", i64::MAX).key("rich"));
    cluster.store_at(5, &client::deposit("d-2", 7).key("poor"));
    let letters = "/v1/projections/account_totals/dead-letters";
    let mut http = cluster.client(5);
    // Neither query node has replicas, so both must fetch the event from another member.
    for keeper in [3, 4] {
        let list = format!("{letters}?node={keeper}");
        let letter = wait::until("a dead letter", SOON, || {
            http.get(&list).json()["dead_letters"][0]["id"].as_i64()
        });
        let post =
            |what: &str| Request::post(&format!("{letters}/{letter}/{what}?node={keeper}"), "");
        let again = http.send(&post("retry"));
        assert_eq!(again.status, 200, "{}", again.text());
        let again = again.json();
        assert_eq!(
            (&again["node"], &again["resolved"]),
            (&json!(keeper), &json!(false))
        );
        assert!(again["reason"].to_string().contains("64 bits"), "{again}");
    }
    let skip = Request::post(&format!("{letters}/skip?node=3"), "");
    let skipped = http.send(&skip).json();
    assert_eq!(
        [&skipped["attempted"], &skipped["failed"]],
        [1, 0],
        "{skipped}"
    );
    for keeper in [3, 4] {
        let list = format!("{letters}?node={keeper}");
        wait::until("the skip holds for both", SOON, || {
            (http.get(&list).json()["dead_letters"] == json!([])).then_some(())
        });
    }
}
