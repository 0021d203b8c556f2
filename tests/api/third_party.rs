//! Real counterparts: a browser, nginx, client libraries, generated clients and stream libraries.

mod browsers;
mod clients;
mod console;
mod proxy;
pub(crate) mod stream_clients;
