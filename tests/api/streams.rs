//! Server-sent event streams of events, states and view changes.

mod changes;
mod events;
mod live;
mod shards;
mod transactions;
mod watch;
