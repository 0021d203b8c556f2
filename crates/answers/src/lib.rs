//! What a node answers to operators, one module for each family of routes.
//!
//! The layer that knows a fact fills its type. The handler, the OpenAPI document, the doctor and the command line use
//! that same type, so a renamed field breaks the build.

#![allow(
    missing_docs,
    reason = "a doc comment here is a description in the OpenAPI document, which obvious fields do not need"
)]

pub mod access;
pub mod aggregates;
pub mod backup;
pub mod batches;
pub mod cluster;
pub mod doctor;
pub mod effects;
pub mod erasure;
pub mod modules;
pub mod parked;
pub mod projections;
pub mod sagas;
pub mod schedules;
pub mod sources;
pub mod standby;
pub mod subscriptions;

/// For `#[schemars(with)]`: JSON whose fields the application defines.
type AnyObject = serde_json::Map<String, serde_json::Value>;
