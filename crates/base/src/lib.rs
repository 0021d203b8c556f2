//! What all layers of a node share: settings, telemetry, the timeline and small utilities.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

pub mod claim_source;
pub mod cluster_facts;
pub mod http_values;
pub mod settings;
pub mod telemetry;
pub mod timeline;
pub mod util;

/// Whether the compiler has optimised this build. It has not for `make run`, or for a plain `cargo run`.
pub const IS_OPTIMISED: bool = !cfg!(unoptimised);
