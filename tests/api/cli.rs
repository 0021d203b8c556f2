//! The `phalanx` program: its subcommands, settings, log and data directory.

mod bench;
mod build;
mod directory;
mod entity;
mod erasure;
mod log;
mod modules;
mod new;
mod projections;
mod send;
mod settings;
mod url;
