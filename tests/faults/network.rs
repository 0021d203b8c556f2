//! A cluster that is cut to pieces: three real nodes, each in a network namespace of its own, that are
//! parted, slowed down, stopped, killed and left without disk, while clients go on.
//!
//! Two kinds of clients use it meanwhile. *Tellers* retry each command with its key at any node until
//! it is answered; *sentries* stand at one node, never retry, and note what it says and when. After
//! each harm is mended, every acknowledged command is there once and in its place, what was refused is
//! not, no fresh read was older than what had been acknowledged before it began, and all copies hold
//! the same log. A run in which too little happened fails.
//!
//! Needs root, `ip`, `nft`, `nsenter` and `setpriv` (Debian: iproute2, nftables, util-linux) and says
//! `SKIPPED` otherwise. `PHALANX_FAILOVERS=100 .ci/test
//! --test faults failovers -- --nocapture` measures failover over more harms (default 10).

mod calm;
mod clock;
mod database;
mod disks;
mod failovers;
mod links;
mod moves;
mod net;
mod partitions;
mod pauses;
mod readiness;
mod sentries;
mod testbed;
