//! Asks the kernel whether a given IP address belongs to this machine.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};

/// Whether the IP address is absent from all interfaces, or not usable yet. Sends nothing, and ignores the port.
pub fn is_missing(mut address: SocketAddr) -> bool {
    address.set_port(0);
    UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}
