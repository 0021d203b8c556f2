//! Real counterparts: a browser, nginx, generated clients and stream libraries.

mod browsers;
pub(crate) mod generated_clients;
mod proxy;
mod stream_clients;
