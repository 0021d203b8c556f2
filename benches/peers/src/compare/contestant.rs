//! The compared systems: their names, node counts and prerequisites.
//!
//! The module `start` launches them.

use super::Args;
use super::process::find_program;
use super::start::{ETCD, pekko_is_built, postgres_program, restate_is_installed};

/// The hint for a missing prerequisite.
const INSTALL: &str = "install it with `apt-get install postgresql redis-server etcd-server`";

/// One of the compared systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Contestant {
    Phalanx,
    PhalanxAccount,
    RocksdbFloor,
    Wal,
    Postgres,
    Fastify,
    Pekko,
    Restate,
    Redis,
    Map,
    #[value(name = "phalanx-3")]
    Phalanx3,
    // Runs as the contestant `Phalanx3` with `cluster.shards = 1`; see `Variant::stock`.
    #[value(name = "phalanx-3-one-shard")]
    Phalanx3OneShard,
    #[value(name = "postgres-3")]
    Postgres3,
    #[value(name = "fastify-3")]
    Fastify3,
    #[value(name = "pekko-3")]
    Pekko3,
    #[value(name = "etcd-3")]
    Etcd3,
}

/// Contestants that are compared with each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    /// One node, which replies after syncing to disk.
    One,
    /// Three nodes, which reply after a majority has synced to disk.
    Three,
}

impl Group {
    pub(super) const ALL: [Self; 2] = [Self::One, Self::Three];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::One => "one node",
            Self::Three => "three nodes",
        }
    }

    /// The contestant against which the others in this group are compared.
    pub(super) fn reference(self) -> Contestant {
        match self {
            Self::One => Contestant::Phalanx,
            Self::Three => Contestant::Phalanx3,
        }
    }
}

impl Contestant {
    pub(super) const ALL: [Self; 16] = [
        Self::Phalanx,
        Self::PhalanxAccount,
        Self::RocksdbFloor,
        Self::Wal,
        Self::Postgres,
        Self::Fastify,
        Self::Pekko,
        Self::Restate,
        Self::Redis,
        Self::Map,
        Self::Phalanx3,
        Self::Phalanx3OneShard,
        Self::Postgres3,
        Self::Fastify3,
        Self::Pekko3,
        Self::Etcd3,
    ];

    /// Contestants whose nodes forward requests to a leader.
    pub(super) const FORWARDING: [Self; 2] = [Self::Phalanx3, Self::Phalanx3OneShard];

    pub(super) fn group(self) -> Group {
        match self {
            Self::Phalanx3
            | Self::Phalanx3OneShard
            | Self::Postgres3
            | Self::Fastify3
            | Self::Pekko3
            | Self::Etcd3 => Group::Three,
            Self::Phalanx
            | Self::PhalanxAccount
            | Self::RocksdbFloor
            | Self::Wal
            | Self::Postgres
            | Self::Fastify
            | Self::Pekko
            | Self::Restate
            | Self::Redis
            | Self::Map => Group::One,
        }
    }

    /// Whether it runs the transfer workloads.
    pub(super) fn has_transactions(self) -> bool {
        matches!(
            self,
            Self::Phalanx
                | Self::Phalanx3
                | Self::Postgres
                | Self::Postgres3
                | Self::Fastify
                | Self::Fastify3
        )
    }

    /// The name used in the table and in `--only`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Phalanx => "phalanx",
            Self::PhalanxAccount => "phalanx-account",
            Self::RocksdbFloor => "rocksdb-floor",
            Self::Wal => "wal",
            Self::Postgres => "postgres",
            Self::Fastify => "fastify",
            Self::Pekko => "pekko",
            Self::Restate => "restate",
            Self::Redis => "redis",
            Self::Map => "map",
            Self::Phalanx3 => "phalanx-3",
            Self::Phalanx3OneShard => "phalanx-3-one-shard",
            Self::Postgres3 => "postgres-3",
            Self::Fastify3 => "fastify-3",
            Self::Pekko3 => "pekko-3",
            Self::Etcd3 => "etcd-3",
        }
    }

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Phalanx => "Phalanx, one voter; order workload with 100-byte events",
            Self::PhalanxAccount => "Phalanx, one voter; account workload with smaller events",
            Self::RocksdbFloor => "axum + RocksDB, one writer, group commit, nothing else",
            Self::Wal => "axum + one log file, group commit",
            Self::Postgres => "axum + PostgreSQL, one transaction per command",
            Self::Fastify => "Fastify in Node.js + PostgreSQL, one transaction per command",
            Self::Pekko => "Apache Pekko HTTP, sharding and persistence (JDBC) over PostgreSQL",
            Self::Restate => "Restate, with a virtual object of its TypeScript SDK in Node.js",
            Self::Redis => "Redis, appendfsync always, rule in Lua, driven without HTTP",
            Self::Map => "axum answering from a map, nothing stored",
            Self::Phalanx3 => {
                "three Phalanx nodes, eight shards; order workload with 100-byte events"
            }
            Self::Phalanx3OneShard => "like phalanx-3, but with one shard",
            Self::Postgres3 => "axum + PostgreSQL, two synchronous standbys, ANY 1",
            Self::Fastify3 => "Fastify in Node.js + PostgreSQL, two synchronous standbys, ANY 1",
            Self::Pekko3 => "three Pekko nodes over PostgreSQL, two synchronous standbys, ANY 1",
            Self::Etcd3 => "etcd, three members, rule enforced with compare-and-put over gRPC",
        }
    }

    /// Describes a missing prerequisite, if any.
    pub(super) fn missing(self, args: &Args) -> Option<String> {
        let unless =
            |here: bool, what: &str| (!here).then(|| format!("{what} is not installed: {INSTALL}"));
        let generator = args.phalanx.is_file();
        if !generator {
            return Some(format!("{} is not a file", args.phalanx.display()));
        }
        match self {
            Self::Phalanx
            | Self::PhalanxAccount
            | Self::RocksdbFloor
            | Self::Wal
            | Self::Map
            | Self::Phalanx3
            | Self::Phalanx3OneShard => None,
            Self::Postgres | Self::Postgres3 => {
                let programs = ["postgres", "initdb", "pg_basebackup"];
                let all = programs.iter().all(|name| postgres_program(name).is_some());
                unless(all, "PostgreSQL")
            }
            Self::Pekko | Self::Pekko3 if !pekko_is_built(&args.pekko) => Some(format!(
                "Pekko is not built in {}: install Maven and a JDK, and run `scripts/pekko`",
                args.pekko.display()
            )),
            Self::Fastify | Self::Fastify3
                if !args.fastify.join("node_modules/fastify").is_dir() =>
            {
                Some(format!(
                    "Fastify is not installed in {}: install Node.js, and run `scripts/fastify`",
                    args.fastify.display()
                ))
            }
            Self::Fastify | Self::Fastify3 | Self::Pekko | Self::Pekko3 => {
                Self::Postgres.missing(args)
            }
            Self::Restate => (!restate_is_installed(&args.restate)).then(|| {
                let place = args.restate.display();
                format!("Restate is not installed in {place}: run `scripts/restate install`")
            }),
            Self::Redis => unless(find_program("redis-server", &[]).is_some(), "Redis"),
            Self::Etcd3 => unless(find_program(ETCD, &[]).is_some(), "etcd"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum as _;

    #[test]
    fn names_are_those_of_the_option() {
        for contestant in Contestant::ALL {
            let value = contestant.to_possible_value().unwrap();
            assert_eq!(value.get_name(), contestant.name());
        }
        assert_eq!(Contestant::value_variants().len(), Contestant::ALL.len());
    }
}
