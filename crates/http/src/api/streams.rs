//! Handlers for the event stream, for the search of past events and for watching one aggregate.

mod event_id;
pub(crate) mod events;
pub(crate) mod scan;
pub(crate) mod search;
pub(crate) mod selection;
mod senders;
pub(crate) mod watch;
