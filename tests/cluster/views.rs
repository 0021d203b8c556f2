//! Read models of real nodes: exactly once through kills, never older than a token, on every node of
//! a cluster.
//!
//! `PHALANX_VIEW_KILLS` (default 30) and `PHALANX_TOKENS` (default 3000) make longer runs by hand;
//! `PHALANX_SEED` repeats the choices of a run.

mod bills;
mod catch_up;
mod dead_letters;
mod everywhere;
mod fewer_nodes;
mod guard;
mod kills;
mod live;
mod oracle;
mod order;
mod postgres;
mod retries;
mod roles;
mod sharing;
mod start_check;
mod tokens;
mod transactions;
