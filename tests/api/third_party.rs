//! Real counterparts: a browser, nginx, client libraries and stream libraries.

mod browsers;
mod clients;
mod console;
mod proxy;
pub(crate) mod stream_clients;
