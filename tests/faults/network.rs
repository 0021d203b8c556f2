//! Three real nodes, each in its own network namespace, are partitioned, slowed, frozen, killed and
//! given failing disks under load.
//!
//! There are two kinds of clients. *Writers* retry each command with its idempotency key at any node.
//! *Probers* use one node, never retry, and record each answer and its time. After the faults, every
//! acknowledged command must be stored once at its sequence number, no refused command may be stored,
//! no fresh read may have been stale, and all replicas must have the same log. A run with too little
//! traffic fails.
//!
//! Needs root, `ip`, `nft`, `nsenter` and `setpriv` (Debian: iproute2, nftables, util-linux) and says
//! `SKIPPED` otherwise. `PHALANX_FAILOVERS=100 scripts/test --test faults failovers -- --nocapture`
//! measures failover over more faults (default 10).

mod clock;
mod database;
mod disks;
mod failovers;
mod links;
mod moves;
mod net;
mod partitions;
mod pauses;
mod probers;
mod readiness;
mod stall_detector;
mod testbed;
