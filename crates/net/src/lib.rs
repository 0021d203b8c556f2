//! Node-to-node RPC: TLS, the handshake, connections and calls.
//!
//! This layer does not interpret payloads: replication and the cluster layer each register a
//! [`Service`](rpc::transport::Service). The leader cache and the status types live here because
//! both of those layers use them.
//!
//! Invariant: no message reaches a service from a node whose cluster, id, incarnation, shard count
//! or protocol version does not match.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

pub mod handshake;
pub mod http_client;
pub mod leader_cache;
pub mod metrics;
pub mod otlp;
pub mod rpc;
pub mod status;
pub mod tls;
pub mod webhook_signature;

/// A node's id. Ids start at 1. An id belongs to one data directory and is never reused.
pub type NodeId = u64;
