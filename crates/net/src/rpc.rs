//! Connections to peers and the calls that travel on them.

mod calls;
mod inline_executor;
pub mod inquiry;
mod lanes;
mod mtu_probe;
pub mod peers;
mod server;
pub mod transport;
