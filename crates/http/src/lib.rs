//! The HTTP interface of a node: the socket, the protocol rules, and the mapping between HTTP and
//! the command model.
//!
//! It does not know how commands are decided or where events are stored. It holds only a
//! [`Router`], a [`ClusterManager`], the feed of committed events, the node's [`Views`] and a way
//! to query those of other nodes. Invariants: every error is a problem document with exactly one
//! status; every wait is bounded; header values and bodies never reach a log.
//!
//! ```text
//! accept -> connection -> guard or frames (time limits) -> service -> router -> layer (screening) -> handler
//! ```

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod api;
mod docs;
mod metrics;
mod request;
mod response;
mod routes;
mod server;

pub use self::api::admin::health::{readiness_checks, serving_checks};
pub use self::api::app::App;
pub use self::api::app::HttpApp;
pub use self::api::export::{ExportError, Exporter, Omitted, OmittedCounter};
pub use self::api::inbox::connect_sources;
pub use self::request::caller::Caller;
pub use self::request::callers::Callers;
pub use self::request::headers::{check_idempotency_key, read_idempotency_key};
pub use self::request::limits::HttpLimits;
pub use self::response::answers::{
    erasure_refusal, refusal, sequence_mismatch, transaction_refusal,
};
pub use self::response::code::Code;
pub use self::response::problem::Problem;
pub use self::server::accept::serve_app;
pub use self::server::local::LocalApi;
pub use self::server::mounts::{Mounts, OwnRoutes};

#[cfg(doc)]
use phalanx_cluster::manager::ClusterManager;
#[cfg(doc)]
use phalanx_cluster::routing::Router;
#[cfg(doc)]
use phalanx_projection::Views;

/// Every endpoint of a node.
fn endpoints() -> Vec<api::Endpoint> {
    api::endpoints().chain(docs::endpoints()).collect()
}
