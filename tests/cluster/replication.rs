//! Three real nodes: every shard has a leader, leaders are spread, what was acknowledged is on a
//! majority of disks, and killing, stopping or wiping one node harms nobody who was promised
//! anything; with certificates, without, and with the wrong ones.
//!
//! `PHALANX_CLUSTER_KILLS=100 .ci/test --test cluster killed_leaders --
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
