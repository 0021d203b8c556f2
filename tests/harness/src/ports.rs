//! Free loopback ports below the range from which the kernel picks the ports of outgoing
//! connections, so that no client can take a port while its node restarts.
//!
//! Invariant: a port belongs to the process that was given it until that process ends, whether
//! anybody listens there or not.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Mutex, Once};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpSocket;

const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

static NEXT: AtomicU16 = AtomicU16::new(0);

/// Binding a UDP port tells other test processes that the TCP port of that number is reserved.
static CLAIMS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// An address that nobody listens on now and that no test process has been given.
pub fn free_address() -> SocketAddr {
    static ROOM: Once = Once::new();
    ROOM.call_once(raise_open_file_limit);
    // Test binaries that run at the same time begin at different places.
    let start = (std::process::id().wrapping_mul(97) % u32::from(COUNT)) as u16;
    for _ in 0..COUNT {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = FIRST + (start + step % COUNT) % COUNT;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let Ok(claim) = UdpSocket::bind(address) else {
            continue;
        };
        if try_bind(address).is_ok() {
            CLAIMS.lock().expect("no test panics with it").push(claim);
            return address;
        }
    }
    panic!("no port between {FIRST} and {} is free", FIRST + COUNT);
}

/// Each reserved port holds a socket, and a test binary needs more than the usual soft limit of 1,024.
fn raise_open_file_limit() {
    const WANTED: u64 = 16_384;
    let limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < WANTED) {
        let current = Some(limit.maximum.map_or(WANTED, |maximum| maximum.min(WANTED)));
        setrlimit(Resource::Nofile, Rlimit { current, ..limit })
            .expect("a soft limit can be raised");
    }
}

/// Fails if the port has a listener. Binds without listening: a child forked by another thread holds the socket until it
/// execs, and would block the port.
fn try_bind(address: SocketAddr) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}
