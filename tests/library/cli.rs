//! Subcommands, with an application's own aggregates.

mod verify;
