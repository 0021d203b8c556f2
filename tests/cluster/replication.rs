//! Replication on three real nodes: leaders are elected and spread, and acknowledged commands
//! survive killing, freezing or wiping one node. Also covers TLS between members.
//!
//! `PHALANX_CLUSTER_KILLS=100 scripts/test --test cluster killed_leaders --
//! --nocapture` makes a longer run by hand (default 6 kills).

mod blocked_lane;
mod cold_log;
mod failover;
mod lease;
mod origin;
mod pauses;
mod read_models;
mod refusals;
mod slow_link;
mod slow_reads;
mod snapshots;
mod spread;
mod streams;
mod tls;
mod twins;
mod versions;
