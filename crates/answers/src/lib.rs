//! What a node answers to operators, one module for each family of routes.
//!
//! The layer that knows a fact fills its type. The handler, the OpenAPI document, the doctor and the command line use
//! that same type, so a renamed field breaks the build.

#![allow(
    missing_docs,
    reason = "a doc comment here is a description in the OpenAPI document, which obvious fields do not need"
)]

pub mod access;
pub mod backup;
pub mod cluster;
pub mod modules;
pub mod parked;
pub mod projections;
pub mod sources;
pub mod standby;
pub mod subscriptions;
