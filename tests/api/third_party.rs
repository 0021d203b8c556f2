//! Real counterparts: a browser, nginx, client libraries, generated clients and stream libraries.

mod browsers;
mod clients;
mod console;
pub(crate) mod generated_clients;
mod proxy;
pub(crate) mod stream_clients;
