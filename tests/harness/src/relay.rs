//! A network path to a server that can be slow, or be cut.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::{ports, wait};

/// Relays connections to a server. Connections of an earlier `generation` stay open but lose all bytes, as if a
/// firewall had forgotten them. Dropping the relay cuts the path for good.
#[derive(Debug)]
pub struct Relay {
    pub address: SocketAddr,
    generation: Arc<AtomicUsize>,
}

impl Relay {
    const ENDED: usize = usize::MAX;

    pub fn silence_connections(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    pub fn start(server: SocketAddr, latency: Duration) -> Self {
        let (address, generation) = (ports::free_address(), Arc::new(AtomicUsize::new(0)));
        let (listener, present) = (
            TcpListener::bind(address).expect("a free port"),
            Arc::clone(&generation),
        );
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let own = present.load(Ordering::SeqCst);
                if own == Self::ENDED {
                    return;
                }
                let Ok(server) = TcpStream::connect(server) else {
                    continue;
                };
                let copies = (
                    server.try_clone().expect("a socket"),
                    client.try_clone().expect("a socket"),
                );
                for (mut from, mut to) in [(client, server), copies] {
                    let present = Arc::clone(&present);
                    std::thread::spawn(move || {
                        let mut buffer = [0; 4096];
                        while let Ok(count @ 1..) = from.read(&mut buffer) {
                            wait::let_pass(latency);
                            if present.load(Ordering::SeqCst) == own {
                                drop(to.write_all(&buffer[..count]));
                            }
                        }
                    });
                }
            }
        });
        Self {
            address,
            generation,
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.generation.store(Self::ENDED, Ordering::SeqCst);
        // Wakes the accepting thread.
        drop(TcpStream::connect(self.address));
    }
}
