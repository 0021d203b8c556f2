//! Queries of a lagging view are forwarded to a member that has caught up, or refused. Pausing the projection
//! simulates a long rebuild.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request, Response};
use harness::node::{NodeSetup, binary};
use harness::postgres::Postgres;
use harness::sse::Stream;
use harness::{build, client, skipped, temp_dir, wait};
use serde_json::Value;

const ACCOUNTS: usize = 12;
const PAGE: &str = "/v1/views/accounts";

/// The first answer, because these tests are about refusals.
fn get(address: SocketAddr, target: &str) -> Response {
    Client::new(address).send_once(&Request::get(target))
}

fn status(address: SocketAddr) -> Value {
    Client::new(address).get("/v1/projections/accounts").json()
}

fn operate(cluster: &Cluster, node: u64, action: &str) {
    let request = Request::post(&format!("/v1/projections/accounts/{action}"), "");
    let answer = cluster.send(node, &request);
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Polls the page and the last row until both answer. Nothing but a refusal may come before the right answer.
#[track_caller]
fn assert_whole_or_refused(address: SocketAddr, accounts: usize) {
    let row = format!("{PAGE}/a-{}?wait=0", accounts - 1);
    wait::until("the view answers", SOON, || {
        let [row, page] = [&row, PAGE].map(|target| get(address, target));
        for answer in [&row, &page] {
            assert!(matches!(answer.status, 200 | 503), "{}", answer.text());
        }
        let rows = (page.status == 200).then(|| page.json()["rows"].clone())?;
        assert_eq!(rows.as_array().map(Vec::len), Some(accounts), "{rows}");
        (row.status == 200).then_some(())
    });
}

#[track_caller]
fn assert_refused(address: SocketAddr, target: &str, cause: &str) {
    let answer = get(address, target);
    let text = answer.text();
    assert_eq!(answer.status, 503, "{target}: {text}");
    assert_eq!(answer.code(), "not-ready", "{target}: {text}");
    assert!(text.contains(cause), "{target}: {text}");
}

/// Opens the accounts, and waits until the views of these nodes show them.
fn fill(cluster: &Cluster, nodes: &[u64]) {
    for (id, position) in cluster.open_accounts(ACCOUNTS) {
        let row = Request::get(&format!("{PAGE}/{id}?after={position}&wait=9s"));
        for node in nodes {
            cluster.store_at(*node, &row);
        }
    }
}

#[test]
fn a_new_member_answers_with_the_rows_of_others_until_it_has_its_own() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.start_all();
    // Node 4 asks this one first.
    operate(&cluster, 2, "pause");
    fill(&cluster, &[1, 3]);

    cluster.start_newcomer(directory.path(), |setup| setup);
    operate(&cluster, 4, "pause");
    wait::until("node 2 is plainly behind", SOON, || {
        (status(cluster.address(2))["lag"]["seconds"].as_f64()? > 2.0).then_some(())
    });
    cluster.admit(4);

    let new = cluster.address(4);
    assert_whole_or_refused(new, ACCOUNTS);
    let absent = Client::new(new).send(&Request::get(&format!("{PAGE}/nobody")));
    assert_eq!(absent.code(), "row-not-found");
    assert_eq!(absent.header("phalanx-whole"), None);
    let mut changes = Stream::open(new, &format!("{PAGE}/changes"), None);
    assert_eq!(changes.told().kind, "reset");
    let position = client::store(&mut Client::new(new), &client::deposit("a-0", 5).key("k"));
    assert_eq!(changes.event()["rows"][0]["key"], "a-0");
    let row = Request::get(&format!("{PAGE}/a-0?after={position}&wait=9s"));
    let row = cluster.store_at(4, &row);
    assert_eq!(row.json()["balance_cents"], 5);

    assert_eq!(status(new)["whole"], false);
    let gauge = "phalanx_projection_whole{projection=\"accounts\"} 0";
    wait::until("the gauge is set", SOON, || {
        get(new, "/metrics").text().contains(gauge).then_some(())
    });
    let mut list = Command::new(binary());
    let list = list.args(["projections", "list", "--url", &format!("http://{new}")]);
    let listed = String::from_utf8(list.output().unwrap().stdout).unwrap();
    assert!(
        listed.contains("accounts has not caught up on node 4"),
        "{listed}"
    );

    operate(&cluster, 1, "pause");
    operate(&cluster, 3, "pause");
    client::store(&mut Client::new(new), &client::open("a-12"));
    wait::until("no member has current rows", SOON, || {
        get(new, PAGE).text().contains("is paused").then_some(())
    });
    assert_refused(new, &format!("{PAGE}/a-0"), "has not caught up");
    operate(&cluster, 4, "resume");
    assert_whole_or_refused(new, ACCOUNTS + 1);
    assert_eq!(status(new)["whole"], true);
}

#[test]
fn a_new_cluster_answers_its_first_query_also_through_a_node_without_views() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let setup = cluster.setups[2].clone();
    cluster.setups[2] = setup.set("NODE__ROLES", "command,gateway");
    // Do not wait for the views to catch up.
    (1..=3).for_each(|node| cluster.start(node));
    (1..=3).for_each(|node| cluster.wait_ready(node));
    // Otherwise the first query may come before the members know each other's roles.
    wait::until("node 3 knows who has views", SOON, || {
        (get(cluster.address(3), "/v1/projections").status == 200).then_some(())
    });
    for address in cluster.addresses() {
        let absent = get(address, &format!("{PAGE}/nobody?wait=9s"));
        assert_eq!(absent.code(), "row-not-found", "{}", absent.text());
    }
}

#[test]
fn a_member_that_was_down_does_not_answer_from_its_old_rows() {
    let directory = temp_dir();
    // The election after the restart then takes over five seconds.
    let slow = |setup: NodeSetup| setup.set("RAFT__ELECTION_TIMEOUT_MAX_MS", 4_000);
    let mut cluster = Cluster::started_with(directory.path(), slow);
    cluster.kill(3);
    fill(&cluster, &[1, 2]);
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(3);
    // Judged only by node 3's stale replicas, its view looks current.
    for target in [PAGE, "/v1/views/accounts/a-0", "/v1/views/accounts/changes"] {
        assert_refused(cluster.address(3), target, "has not caught up");
    }
    cluster.start(1);
    assert_whole_or_refused(cluster.address(3), ACCOUNTS);
}

#[test]
fn a_member_that_was_cut_off_catches_up_again() {
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    let third = cluster.address(3);
    // An answer proves nothing, because it may be another member's.
    wait::until("its view is whole", SOON, || {
        (status(third)["whole"] == true).then_some(())
    });
    operate(&cluster, 3, "pause");
    fill(&cluster, &[1, 2]);
    cluster.kill(1);
    cluster.kill(2);
    wait::until("node 3 notices", SOON, || {
        (get(third, "/readyz").status == 503).then_some(())
    });
    assert_eq!(get(third, PAGE).status, 200, "it answers while cut off");
    cluster.start(1);
    wait::until("node 1 answers for it", SOON, || {
        (get(third, &format!("{PAGE}/a-0")).status == 200).then_some(())
    });
    operate(&cluster, 3, "resume");
    wait::until("its view is whole again", SOON, || {
        (status(third)["whole"] == true).then_some(())
    });
}

#[test]
fn shards_without_a_leader_do_not_keep_the_views_of_a_restarted_member_down() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        let setup = setup.production_timers();
        setup.set("CLUSTER__REPLICATION_FACTOR", 2)
    });
    fill(&cluster, &[1, 3]);
    cluster.kill(2);
    cluster.nodes[2].take().expect("the node runs").stop();
    cluster.start(3);
    wait::until("its view is whole", SOON, || {
        (status(cluster.address(3))["whole"] == true).then_some(())
    });
    assert_whole_or_refused(cluster.address(3), ACCOUNTS);
}

/// A node setup with slow view commits. `None` if the binary has no failpoints.
fn slow(setup: &NodeSetup, test: &str) -> Option<NodeSetup> {
    if build::lacks_failpoints(test) {
        return None;
    }
    let setup = setup.clone();
    Some(setup.variable("FAILPOINTS", "projection::before_commit=sleep(400)"))
}

fn open_accounts(address: SocketAddr, numbers: std::ops::Range<usize>) {
    let mut http = Client::new(address);
    for n in numbers {
        client::store(&mut http, &client::open(&format!("a-{n}")));
    }
}

#[test]
fn a_single_node_refuses_a_view_that_is_new_or_behind_or_was_deleted() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    let Some(slow) = slow(&setup, "views of a single node") else {
        return;
    };
    let without_views = setup.clone().set("PROJECTIONS__ENABLED", false);
    for round in 1..=2 {
        let mut node = without_views.start();
        open_accounts(node.address, (round - 1) * ACCOUNTS..round * ACCOUNTS);
        node.stop();
        let mut node = slow.spawn();
        assert_whole_or_refused(node.address, round * ACCOUNTS);
        node.stop();
    }
    fs::remove_file(setup.data_dir.join("views.sqlite")).unwrap();
    let node = slow.spawn();
    assert_whole_or_refused(node.address, 2 * ACCOUNTS);
}

#[test]
fn a_fresh_postgres_schema_is_refused_until_it_is_filled() {
    let name = "a fresh PostgreSQL schema";
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped(name, &why),
    };
    let database = server.database();
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    let Some(slow) = slow(&setup, name) else {
        return;
    };
    let mut node = setup.start();
    open_accounts(node.address, 0..ACCOUNTS);
    node.stop();
    let node = slow
        .set("PROJECTIONS__STORE", server.url(&database))
        .spawn();
    assert_whole_or_refused(node.address, ACCOUNTS);
    server.sql(&database, "DROP SCHEMA phalanx CASCADE");
    assert_whole_or_refused(node.address, ACCOUNTS);
}
