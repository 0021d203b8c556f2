//! A loopback proxy in front of a real broker, for what a broker cannot be told to do.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::{ports, wait};

#[derive(Clone, Copy, PartialEq)]
pub(in crate::outbox) struct Route {
    pub(in crate::outbox) server: SocketAddr,
    pub(in crate::outbox) latency: Duration,
    /// Connections are accepted, but lose all bytes.
    pub(in crate::outbox) is_silent: bool,
    /// The newest version of Kafka's `Fetch` to offer.
    pub(in crate::outbox) max_fetch: Option<u8>,
}

pub(in crate::outbox) struct Proxy {
    pub(in crate::outbox) address: SocketAddr,
    /// `None` once the proxy is dropped.
    route: Arc<Mutex<Option<Route>>>,
}

impl Proxy {
    pub(in crate::outbox) fn start(server: SocketAddr) -> Self {
        let route = Route {
            server,
            latency: Duration::ZERO,
            is_silent: false,
            max_fetch: None,
        };
        let (address, route) = (ports::free_address(), Arc::new(Mutex::new(Some(route))));
        let (listener, shared) = (TcpListener::bind(address).unwrap(), Arc::clone(&route));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(route) = *shared.lock().unwrap() else {
                    return;
                };
                let Ok(server) = TcpStream::connect(route.server) else {
                    continue;
                };
                let answers = (
                    server.try_clone().unwrap(),
                    client.try_clone().unwrap(),
                    true,
                );
                for (mut from, mut to, is_answer) in [(client, server, false), answers] {
                    let shared = Arc::clone(&shared);
                    std::thread::spawn(move || {
                        if let (true, Some(version)) = (is_answer, route.max_fetch) {
                            drop(limit_fetch(&mut from, &mut to, version));
                        }
                        drop(relay(&mut from, &mut to, route, &shared));
                        drop(to.shutdown(Shutdown::Both));
                    });
                }
            }
        });
        Self { address, route }
    }

    /// Open connections end when they next carry bytes. If silence is involved, they lose those instead.
    pub(in crate::outbox) fn change(&self, change: impl FnOnce(&mut Route)) {
        change(self.route.lock().unwrap().as_mut().unwrap());
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        *self.route.lock().unwrap() = None;
        // Wakes the accepting thread.
        drop(TcpStream::connect(self.address));
    }
}

fn relay(
    from: &mut TcpStream,
    to: &mut TcpStream,
    own: Route,
    current: &Mutex<Option<Route>>,
) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (mut buffer, mut is_silent) = (vec![0; 1 << 20], own.is_silent);
    loop {
        let count = from.read(&mut buffer)?;
        let current = *current.lock().unwrap();
        is_silent |= current.is_some_and(|it| it.is_silent);
        if count == 0 || (!is_silent && current != Some(own)) {
            return Ok(());
        }
        if !is_silent {
            wait::let_pass(own.latency);
            to.write_all(&buffer[..count])?;
        }
    }
}

/// Edits a connection's first answer, which is to `ApiVersions` 3 or 4. After the correlation id, the error code and
/// the count, each entry has a key, a lowest and a highest version, and no tags.
fn limit_fetch(from: &mut TcpStream, to: &mut TcpStream, version: u8) -> io::Result<()> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    from.read_exact(&mut answer)?;
    if let Some(fetch) = answer[7..].chunks_mut(7).find(|it| it.starts_with(&[0, 1])) {
        fetch[5] = version;
    }
    to.write_all(&[&length[..], &answer].concat())
}
