//! Reads of the current state, of histories and of past states.

mod basics;
mod history;
mod listing;
mod positions;
mod search;
mod what_if;
