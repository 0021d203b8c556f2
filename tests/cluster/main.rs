//! Clusters of real node processes on loopback: replication, routing, membership, repairs and read models.
//!
//! These tests run beside each other, so their time limits allow for a busy machine. A test that needs
//! the machine to itself belongs in `tests/faults`.

mod backup;
mod claims;
mod clocks;
mod doctor;
mod effects;
mod erasure;
mod inheritance;
mod members;
mod modules;
mod repairs;
mod replication;
mod routing;
mod standby;
mod transactions;
mod unique;
mod upgrade;
mod views;
