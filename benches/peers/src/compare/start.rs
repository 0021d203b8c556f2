//! How each contestant is started.
//!
//! Every contestant gets an empty directory of its own and every durable one is told to fsync
//! before it replies. A contestant of three nodes replies when two of them have synced. Cancelling
//! at any await stops the processes started so far.

mod etcd;
mod pekko;
mod phalanx;
mod postgres;
mod restate;

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use super::contestant::Contestant;
use super::process::{Process, free_addresses};
use super::running::Running;
use super::variant::Variant;
use super::{Args, CompareError};

pub(super) use etcd::PROGRAM as ETCD;
pub(super) use pekko::is_built as pekko_is_built;
pub(super) use phalanx::data_dir;
pub(super) use postgres::{program as postgres_program, streaming_standbys};
pub(super) use restate::is_installed as restate_is_installed;

/// How long a benchmarked system may take to become ready.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

impl Variant {
    /// Starts the variant in an empty directory.
    pub(super) async fn start(&self, args: &Args) -> Result<Running, CompareError> {
        let directory = tempfile::Builder::new()
            .prefix("phalanx-compare-")
            .permissions(std::fs::Permissions::from_mode(0o755))
            .tempdir_in(&args.scratch_dir)
            .map_err(CompareError::system("make a directory"))?;
        let path = directory.path().to_owned();
        let mut running = Running {
            contestant: self.contestant,
            addresses: Vec::new(),
            primary: None,
            members: Vec::new(),
            token: None,
            processes: Vec::new(),
            directory,
        };
        match self.contestant {
            Contestant::Phalanx
            | Contestant::PhalanxAccount
            | Contestant::Phalanx3
            | Contestant::Phalanx3OneShard => {
                Box::pin(phalanx::start(args, self, &path, &mut running)).await?;
            }
            Contestant::Etcd3 => etcd::start_three(&path, &mut running)?,
            Contestant::Postgres => postgres::start(&path, 0, &mut running).await?,
            Contestant::Postgres3 => postgres::start(&path, 2, &mut running).await?,
            Contestant::Fastify => {
                postgres::start_fastify(&args.fastify, &path, 0, &mut running).await?
            }
            Contestant::Fastify3 => {
                postgres::start_fastify(&args.fastify, &path, 2, &mut running).await?
            }
            Contestant::Pekko => pekko::start(args, self, &path, 1, &mut running).await?,
            Contestant::Pekko3 => pekko::start(args, self, &path, 3, &mut running).await?,
            Contestant::Restate => Box::pin(restate::start(args, &path, &mut running)).await?,
            Contestant::RocksdbFloor | Contestant::Wal | Contestant::Redis | Contestant::Map => {
                let [address] = free_addresses()?;
                running.addresses.push(address);
                let process = match self.contestant {
                    Contestant::Redis => start_redis(&path, address)?,
                    _ => start_peer(self.contestant, &path, address)?,
                };
                running.processes.push(process);
            }
        }
        Ok(running)
    }
}

fn start_peer(
    contestant: Contestant,
    path: &Path,
    address: SocketAddr,
) -> Result<Process, CompareError> {
    let mut command = this_program()?;
    command.args([contestant.name(), "--listen", &address.to_string()]);
    if contestant != Contestant::Map {
        command.arg("--data-dir").arg(path.join("data"));
    }
    Process::start(contestant.name(), &mut command, path, Signal::TERM)
}

fn start_redis(path: &Path, address: SocketAddr) -> Result<Process, CompareError> {
    let mut command = Command::new("redis-server");
    command
        .args(["--bind", "127.0.0.1", "--port", &address.port().to_string()])
        .args([
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
            "--save",
            "",
        ])
        .args(["--no-appendfsync-on-rewrite", "no", "--daemonize", "no"])
        .arg("--dir")
        .arg(path);
    Process::start("redis", &mut command, path, Signal::TERM)
}

fn this_program() -> Result<Command, CompareError> {
    std::env::current_exe()
        .map(Command::new)
        .map_err(CompareError::system("find this program"))
}
