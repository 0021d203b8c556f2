//! The read side over a real journal on a simulated disk, and a real store: most tests run on both
//! SQLite and PostgreSQL.

mod catch_up;
mod columns;
mod damage;
mod edges;
mod follow;
mod hidden;
pub(crate) mod kit;
mod large_states;
mod masks;
mod poison;
mod queries;
mod rebuilds;
mod restarts;
mod room;
mod screens;
mod shared;
mod terms;
mod time_order;
mod transactions;
mod unread;
