//! Handlers for the event stream, for the search of past events and for watching one aggregate.

pub(crate) mod events;
pub(crate) mod scan;
pub(crate) mod search;
pub(crate) mod watch;
