//! Subcommands, with an application's own aggregates.

mod demo;
mod verify;
