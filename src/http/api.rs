//! The request handlers and the state that they share.

pub(super) mod access;
pub(super) mod admin;
pub(super) mod aggregates;
pub(super) mod app;
pub(super) mod body;
pub(super) mod effects;
pub(super) mod export;
mod positions;
pub(super) mod problem_reply;
pub(super) mod query_proxy;
pub(super) mod roles;
pub(super) mod segments;
mod sse;
pub(super) mod streams;
pub(super) mod subscriptions;
pub(super) mod timeline;
pub(super) mod views;
