//! Phalanx as a library: stored formats, schemas, the programs of the guides, and nodes in this process.
//!
//! A test that only talks to the stock node belongs in `tests/api` or `tests/cluster`, which do not link it.
//!
//! The nodes in this process share one metrics recorder, so assert only on series with a label unique to your test.
//! Logging, failpoints and the JWT crypto provider are global too: change them only in a child process.

mod cli;
mod client;
mod cluster;
mod coherence;
mod conduit;
mod decoding;
mod effects;
mod example;
mod generated_clients;
mod golden_events;
mod inbox;
mod layers;
mod members;
mod outbox;
mod own_aggregate;
mod presentation;
mod program;
mod releases;
mod routes;
mod schemas;
mod server;
mod settings;
mod shapes;
mod slips;
mod tutorial;
mod unique;
mod validation;
mod view_links;
mod view_order;
