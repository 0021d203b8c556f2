//! Transfers, kills, partitions and a change of the members while both releases share the Raft groups.

use std::net::SocketAddr;
use std::pin::pin;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::load::{Load, audit, summary};
use harness::node::NodeSetup;
use harness::{build, client, measured, temp_dir, wait};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::last_release;

/// Proxies the connections between two nodes, and holds their bytes back while one of them is `isolated`.
async fn link(
    listener: TcpListener,
    to: SocketAddr,
    ends: [u64; 2],
    isolated: watch::Receiver<Option<u64>>,
) {
    let is_cut = move |node: &Option<u64>| node.is_some_and(|node| ends.contains(&node));
    while let Ok((mut near, _)) = listener.accept().await {
        let mut isolated = isolated.clone();
        tokio::spawn(async move {
            let mut far = TcpStream::connect(to).await.ok()?;
            near.set_nodelay(true).and(far.set_nodelay(true)).ok()?;
            let mut copy = pin!(tokio::io::copy_bidirectional(&mut near, &mut far));
            loop {
                isolated.wait_for(|node| !is_cut(node)).await.ok()?;
                tokio::select! {
                    biased;
                    _ = isolated.wait_for(is_cut) => {}
                    copied = &mut copy => return copied.ok(),
                }
            }
        });
    }
}

fn member(setup: NodeSetup) -> NodeSetup {
    let setup = setup.set("CLUSTER__SHARDS", 1);
    setup.set("HTTP__REQUEST_TIMEOUT_MS", 3000)
}

/// Lets each of the three members lead twice, until it is killed and until it is cut off.
fn depose_each(
    cluster: &mut Cluster,
    round: u64,
    load: &Load,
    isolated: &watch::Sender<Option<u64>>,
) {
    for leader in 1..=3 {
        let other = leader % 3 + 1;
        let deposit =
            |fault| client::deposit("witness", 1).key(&format!("{round}-{leader}-{fault}"));

        cluster.transfer(0, leader);
        load.progress(30);
        cluster.kill(leader);
        cluster.store_at(other, &deposit("kill"));
        load.progress(30);
        cluster.start(leader);
        cluster.wait_ready(leader);

        cluster.transfer(0, leader);
        load.progress(30);
        isolated.send_replace(Some(leader));
        cluster.store_at(other, &deposit("cut"));
        let stale = cluster.send_once(leader, &client::fresh("witness"));
        assert!([503, 504].contains(&stale.status), "{}", stale.text());
        isolated.send_replace(None);
        cluster.wait_ready(leader);
    }
}

#[test]
fn mixed_releases_lose_nothing_in_kills_partitions_and_a_change_of_members() {
    let Some(older) = last_release("faults between releases") else {
        return;
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (directory, isolated) = (temp_dir(), watch::Sender::new(None));
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| member(setup).built_as(&older));
    for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let (listener, address) = runtime.block_on(cluster.intercept(from, to));
        let ends = [from as u64, to as u64];
        runtime.spawn(link(listener, address, ends, isolated.subscribe()));
    }
    cluster.start_all();
    cluster.store_at(1, &client::open("witness"));
    let accounts = Vec::from_iter(cluster.open_accounts(8).into_iter().map(|(id, _)| id));
    let load = Load::start(6, &cluster.addresses(), &accounts);

    for upgraded in [1, 2] {
        cluster.restart_with(upgraded, |setup| setup.built_as(build::binary()));
        cluster.wait_ready(upgraded);
        depose_each(&mut cluster, upgraded, &load, &isolated);
    }

    // Node 3 still runs the last release. It leads while a member joins, and follows while another leaves.
    cluster.transfer(0, 3);
    let newcomer = cluster.start_newcomer(directory.path(), member);
    cluster.admit(newcomer);
    cluster.transfer(0, 1);
    wait::until("node 2 has left, and the newcomer votes", SOON, || {
        cluster.send(1, &Request::new("DELETE", "/v1/nodes/2"));
        let shard = cluster.shards(1)?.pop()?;
        let is_done = shard["voters"] == serde_json::json!([1, 3, 4]) && shard["changing"] == false;
        is_done.then_some(())
    });
    cluster.stop(2);
    load.progress(30);

    let deposits = load.stop();
    measured("faults between releases", summary(&deposits));
    for leader in [3, newcomer, 1] {
        cluster.transfer(0, leader);
        audit(cluster.client(leader), &deposits);
        let witness = cluster.send(leader, &client::fresh("witness")).json();
        assert_eq!(witness["state"]["balance_cents"], 12, "{witness}");
    }
}
