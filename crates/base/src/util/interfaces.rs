//! Asks the kernel whether this machine has an IP address.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};

/// Whether no interface has the address's IP, or none can use it yet. It sends nothing, and leaves the port alone.
pub fn is_missing(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
