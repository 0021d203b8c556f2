//! An address that leads to a server, so that the test can take it away or give it to another.

use std::net::SocketAddr;

use harness::cluster::SOON;
use harness::wait;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

/// Dropping it closes the address and all its connections.
pub(super) struct Door {
    _runtime: Runtime,
}

impl Door {
    pub(super) fn open(address: SocketAddr, server: SocketAddr) -> Self {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_io().build().unwrap();
        // A child that another thread has forked holds the former door's socket until it execs.
        let listener = wait::until("the address is free", SOON, || {
            runtime.block_on(TcpListener::bind(address)).ok()
        });
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, server));
            }
        });
        Self { _runtime: runtime }
    }
}

async fn relay(mut client: TcpStream, server: SocketAddr) -> std::io::Result<(u64, u64)> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut server).await
}
