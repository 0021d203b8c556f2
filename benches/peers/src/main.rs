//! The reference systems, called peers, that Phalanx is compared with.
//!
//! The HTTP peers serve the account's commands at the same URLs and with the same rules as Phalanx, so one load
//! generator drives them all. Each durable peer replies only after an fsync. The peers share no code with Phalanx,
//! because shared code would invalidate the comparison.

mod account;
mod compare;
mod driver;
mod etcd;
mod group_commit;
mod http;
mod map;
mod postgres;
mod redis;
mod rocksdb_floor;
mod wal;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The allocator that Phalanx uses as well.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Reference systems for benchmarking Phalanx.
#[derive(Debug, Parser)]
#[command(version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// axum answering from a map; nothing is stored.
    Map(Listen),
    /// axum appending to one log file, with group commit: one fdatasync for all pending records.
    Wal(ListenAndStore),
    /// axum over RocksDB: one writer thread, and one synced batch for all pending records.
    RocksdbFloor(ListenAndStore),
    /// axum over PostgreSQL: one transaction per command or transfer.
    Postgres(postgres::Args),
    /// Drive a Redis server directly, with the rule in Lua, and print a report.
    RedisBench(redis::Args),
    /// Drive an etcd cluster directly over gRPC, and print a report.
    EtcdBench(etcd::Args),
    /// Measure every peer and Phalanx in turns and print the ratios.
    Compare(Box<compare::Args>),
}

#[derive(Debug, clap::Args)]
struct Listen {
    /// Where to listen.
    #[arg(long)]
    listen: SocketAddr,
}

#[derive(Debug, clap::Args)]
struct ListenAndStore {
    /// Where to listen.
    #[arg(long)]
    listen: SocketAddr,
    /// An empty directory.
    #[arg(long)]
    data_dir: PathBuf,
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Map(args) => http::serve(args.listen, map::Map::default()),
        Command::Wal(args) => {
            wal::open(&args.data_dir).and_then(|store| http::serve(args.listen, store))
        }
        Command::RocksdbFloor(args) => {
            rocksdb_floor::open(&args.data_dir).and_then(|store| http::serve(args.listen, store))
        }
        Command::Postgres(args) => postgres::serve(args),
        Command::RedisBench(args) => redis::run(&args),
        Command::EtcdBench(args) => etcd::run(&args),
        Command::Compare(args) => return compare::run(&args),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("phalanx-peers: {error}");
            ExitCode::FAILURE
        }
    }
}
