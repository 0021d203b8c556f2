//! Handlers for commands, states, histories and types of aggregates.

pub(crate) mod after_write;
pub(crate) mod command;
pub(crate) mod compare;
pub(crate) mod history;
pub(crate) mod list;
pub(crate) mod state;
pub(crate) mod types;
