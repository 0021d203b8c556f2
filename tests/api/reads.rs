//! Reads of the current state, of histories and of past states.

mod basics;
mod details;
mod history;
mod history_details;
mod listing;
mod positions;
mod search;
mod what_if;
