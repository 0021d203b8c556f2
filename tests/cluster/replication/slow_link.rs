//! A member behind a lossless link whose round trip exceeds a lease.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{client, measured, temp_dir, wait};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

/// The one-way delay. A round trip is longer than a lease and shorter than the keepalive timeout.
const DELAY: Duration = Duration::from_millis(400);

/// Proxies connections until the runtime ends.
async fn proxy(listener: TcpListener, to: SocketAddr, is_slow: Arc<AtomicBool>) {
    while let Ok((near, _)) = listener.accept().await {
        if let Ok(far) = TcpStream::connect(to).await {
            let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
            tokio::spawn(carry(near_in, far_out, Arc::clone(&is_slow)));
            tokio::spawn(carry(far_in, near_out, Arc::clone(&is_slow)));
        }
    }
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, is_slow: Arc<AtomicBool>) {
    let (on_its_way, mut arriving) = tokio::sync::mpsc::channel::<(Instant, Vec<u8>)>(4096);
    tokio::spawn(async move {
        while let Some((due, bytes)) = arriving.recv().await {
            tokio::time::sleep_until(due).await;
            to.write_all(&bytes).await?;
        }
        std::io::Result::Ok(())
    });
    let mut bytes = vec![0; 1 << 16];
    while let Ok(read @ 1..) = from.read(&mut bytes).await {
        let due = Instant::now() + DELAY * u32::from(is_slow.load(Ordering::Relaxed));
        if on_its_way
            .send((due, bytes[..read].to_vec()))
            .await
            .is_err()
        {
            return;
        }
    }
}

#[test]
fn the_others_take_the_shards_of_a_member_behind_a_slow_link() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    let (directory, is_slow) = (temp_dir(), Arc::<AtomicBool>::default());
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        setup
            .production_timers()
            .set("TRANSPORT__KEEPALIVE_TIMEOUT_MS", 60_000)
    });
    for (from, to) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
        let (listener, to) = runtime.block_on(cluster.intercept(from, to));
        runtime.spawn(proxy(listener, to, Arc::clone(&is_slow)));
    }
    cluster.start_all();
    let accounts = cluster.open_accounts(16);
    cluster.wait_spread(&accounts);
    is_slow.store(true, Ordering::Relaxed);
    let began = Instant::now();
    wait::until("the others lead", SOON, || {
        let view = cluster.send(1, &Request::get("/v1/cluster")).json();
        let far = &view["members"][2];
        let is_told = far["reason"].as_str()?.contains("does not answer within");
        (is_told && far["leads"] == 0).then_some(())
    });
    for (id, _) in &accounts {
        cluster.store_at(1, &client::deposit(id, 1).key("slow"));
    }
    measured(
        "all shards take commands beside a slow link after",
        format!("{:?}", began.elapsed()),
    );
}
