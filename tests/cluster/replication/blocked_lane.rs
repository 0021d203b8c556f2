//! A member that gets heartbeats, entries and pings, and no commands: as behind a firewall or a proxy that has lost
//! one connection and lets no new one through.

use std::net::SocketAddr;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{client, temp_dir, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The number of this lane on the wire.
const COMMAND_LANE: u8 = 2;

/// The lane that a connection is for, once enough of its beginning has been `seen`. It is the last byte of the first
/// gRPC message, in the first frame of data (RFC 9113, 3.4 and 4.1).
fn lane_of(seen: &[u8]) -> Option<u8> {
    let mut frames = seen.get(24..)?;
    loop {
        let (&[high, middle, low, kind, ..], rest) = frames.split_first_chunk::<9>()?;
        let length = u32::from_be_bytes([0, high, middle, low]);
        let (payload, rest) = rest.split_at_checked(length as usize)?;
        if kind == 0 {
            let (&[_, length @ ..], message) = payload.split_first_chunk::<5>()?;
            let message = message.get(..u32::from_be_bytes(length) as usize)?;
            return message.last().copied();
        }
        frames = rest;
    }
}

/// Proxies a connection. The command lane passes only until `is_blocked` is set.
async fn carry(
    mut near: TcpStream,
    to: SocketAddr,
    mut is_blocked: watch::Receiver<bool>,
) -> Option<()> {
    let mut seen = Vec::new();
    while lane_of(&seen).is_none() {
        near.read_buf(&mut seen).await.ok().filter(|n| *n > 0)?;
    }
    let is_of_commands = lane_of(&seen) == Some(COMMAND_LANE);
    let carried = async {
        let mut far = TcpStream::connect(to).await?;
        far.write_all(&seen).await?;
        tokio::io::copy_bidirectional(&mut near, &mut far).await
    };
    tokio::select! {
        biased;
        _ = is_blocked.wait_for(|is| *is), if is_of_commands => None,
        carried = carried => carried.ok().map(drop),
    }
}

async fn proxy(listener: TcpListener, to: SocketAddr, is_blocked: watch::Receiver<bool>) {
    while let Ok((near, _)) = listener.accept().await {
        tokio::spawn(carry(near, to, is_blocked.clone()));
    }
}

#[test]
fn a_leader_that_no_command_reaches_hands_its_shards_over() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let (directory, is_blocked) = (temp_dir(), watch::Sender::new(false));
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(NodeSetup::balancing);
    for from in [1, 2] {
        let (listener, to) = runtime.block_on(cluster.intercept(from, 3));
        runtime.spawn(proxy(listener, to, is_blocked.subscribe()));
    }
    cluster.start_all();
    let accounts = cluster.open_accounts(16);
    cluster.wait_spread(&accounts);
    is_blocked.send_replace(true);
    cluster.wait_log(3, "no member reaches it");
    wait::until("the others lead", SOON, || {
        let view = cluster.send(1, &Request::get("/v1/cluster")).json();
        (view["members"][2]["leads"] == 0).then_some(())
    });
    for (id, _) in &accounts {
        cluster.store_at(1, &client::deposit(id, 1).key("blocked"));
    }
}
