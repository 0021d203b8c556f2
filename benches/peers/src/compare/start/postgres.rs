//! Starts PostgreSQL from Debian's package, alone or with two synchronous standbys, and the axum or Fastify server in
//! front of it.
//!
//! Each standby is copied with `pg_basebackup` and streams from the primary over TCP. A commit then returns once the
//! primary and one standby have synced it, which makes a majority of the three servers.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use rustix::process::Signal;

use super::{START_TIMEOUT, this_program};
use crate::compare::CompareError;
use crate::compare::process::{Process, find_program, free_addresses};
use crate::compare::running::Running;

/// The connection pool's size. Each client gets a connection, so that none waits for another's
/// commit.
const POOL: &str = "64";

/// Settings for the primary and standbys, which all sync before replying.
const SETTINGS: [&str; 8] = [
    "fsync=on",
    "synchronous_commit=on",
    "full_page_writes=on",
    "hot_standby=on",
    "max_connections=120",
    "shared_buffers=512MB",
    "max_wal_size=4GB",
    "wal_keep_size=4GB",
];

/// PostgreSQL's directories, system user and address.
struct Installation<'a> {
    /// The contestant's directory.
    path: &'a Path,
    /// The subdirectory for databases and sockets, owned by PostgreSQL's user.
    home: PathBuf,
    /// The `postgres` uid and gid, if we are root: PostgreSQL refuses to run as root.
    account: Option<(u32, u32)>,
    /// The TCP address at which the primary listens for standbys and JDBC. PostgreSQL also uses this port number in the
    /// name of its Unix socket.
    primary: SocketAddr,
}

/// Starts the database, its standbys, and the axum server in front of it.
pub(super) async fn start(
    path: &Path,
    standbys: usize,
    running: &mut Running,
) -> Result<(), CompareError> {
    let installation = start_servers(path, standbys, running).await?;
    let [address] = free_addresses()?;
    let process = start_peer(&installation, address)?;
    running.processes.push(process);
    running.addresses.push(address);
    Ok(())
}

/// Starts the database, its standbys, and the Fastify server that `scripts/fastify` has installed in `project`.
pub(super) async fn start_fastify(
    project: &Path,
    path: &Path,
    standbys: usize,
    running: &mut Running,
) -> Result<(), CompareError> {
    let installation = start_servers(path, standbys, running).await?;
    let [address] = free_addresses()?;
    let mut node = Command::new("node");
    node.arg(project.join("account.js"))
        .args([&address.port().to_string(), POOL])
        .env("NODE_ENV", "production")
        .env("PGHOST", installation.socket("primary"))
        .env("PGPORT", installation.primary.port().to_string())
        .envs([("PGUSER", "postgres"), ("PGDATABASE", "postgres")]);
    let process = Process::start("fastify", &mut node, path, Signal::TERM)?;
    running.processes.push(process);
    running.addresses.push(address);
    Ok(())
}

/// Starts only the database and its standbys, for use by Pekko or by Phalanx's views. Returns the primary's port.
pub(super) async fn start_database(
    path: &Path,
    standbys: usize,
    running: &mut Running,
) -> Result<u16, CompareError> {
    Ok(start_servers(path, standbys, running).await?.primary.port())
}

async fn start_servers<'a>(
    path: &'a Path,
    standbys: usize,
    running: &mut Running,
) -> Result<Installation<'a>, CompareError> {
    let [primary] = free_addresses()?;
    let installation = Installation {
        path,
        home: path.join("pg"),
        account: account(path)?,
        primary,
    };
    let names: Vec<String> = (1..=standbys).map(|n| format!("standby{n}")).collect();
    initialize(&installation).await?;
    let process = start_primary(&installation, &names)?;
    running.processes.push(process);
    wait_until_open(running, &installation, "primary").await?;
    for name in &names {
        copy(&installation, name).await?;
        let process = start_standby(&installation, name)?;
        running.processes.push(process);
        wait_until_open(running, &installation, name).await?;
    }
    if standbys > 0 {
        running.primary = Some((installation.socket("primary"), primary.port()));
        wait_for_standbys(running, standbys).await?;
    }
    Ok(installation)
}

impl Installation<'_> {
    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(program(name).unwrap_or_else(|| name.into()));
        if let Some((uid, gid)) = self.account {
            command.uid(uid).gid(gid);
        }
        command.current_dir(&self.home);
        command
    }

    fn data(&self, name: &str) -> PathBuf {
        self.home.join(name)
    }

    /// The directory for a server's Unix socket. Each server needs its own, because the socket is named after the port
    /// number, and all servers use the primary's.
    fn socket(&self, name: &str) -> PathBuf {
        self.home.join(format!("{name}-socket"))
    }

    /// The command that runs the server `name`, with its own socket directory.
    fn server(&self, name: &str) -> Result<Command, CompareError> {
        let socket = self.socket(name);
        make_directory(&socket, self.account)?;
        let mut command = self.program("postgres");
        command
            .arg("-D")
            .arg(self.data(name))
            .arg("-k")
            .arg(socket)
            .args(["-p", &self.primary.port().to_string()]);
        for setting in SETTINGS {
            command.args(["-c", setting]);
        }
        Ok(command)
    }
}

async fn initialize(installation: &Installation<'_>) -> Result<(), CompareError> {
    let mut command = installation.program("initdb");
    command.arg("-D").arg(installation.data("primary")).args([
        "-A",
        "trust",
        "-U",
        "postgres",
        "-E",
        "UTF8",
        "--no-sync",
    ]);
    let process = Process::start("initdb", &mut command, installation.path, Signal::INT)?;
    process.done().await
}

fn start_primary(
    installation: &Installation<'_>,
    standbys: &[String],
) -> Result<Process, CompareError> {
    let mut command = installation.server("primary")?;
    command.args(["-c", "listen_addresses=127.0.0.1"]);
    if !standbys.is_empty() {
        let names = format!("synchronous_standby_names=ANY 1 ({})", standbys.join(", "));
        command.args(["-c", &names]);
    }
    // SIGINT is PostgreSQL's fast shutdown: it does not wait for clients.
    Process::start("postgres", &mut command, installation.path, Signal::INT)
}

/// Copies the primary's data for a standby.
async fn copy(installation: &Installation<'_>, name: &str) -> Result<(), CompareError> {
    let mut command = installation.program("pg_basebackup");
    command
        .arg("-d")
        .arg(replication(installation, name))
        .arg("-D")
        .arg(installation.data(name))
        .args(["--checkpoint=fast", "--wal-method=stream", "--no-sync"]);
    let label = format!("basebackup-{name}");
    let process = Process::start(&label, &mut command, installation.path, Signal::INT)?;
    process.done().await?;
    // This file starts the server as a standby.
    let signal = installation.data(name).join("standby.signal");
    std::fs::write(signal, "").map_err(CompareError::system("mark a standby"))
}

fn start_standby(installation: &Installation<'_>, name: &str) -> Result<Process, CompareError> {
    let mut command = installation.server(name)?;
    let source = format!("primary_conninfo={}", replication(installation, name));
    command
        .args(["-c", "listen_addresses="])
        .args(["-c", &source]);
    Process::start(name, &mut command, installation.path, Signal::INT)
}

/// A standby's connection string, which identifies it as `name`.
fn replication(installation: &Installation<'_>, name: &str) -> String {
    let (host, port) = (installation.primary.ip(), installation.primary.port());
    format!("host={host} port={port} user=postgres application_name={name} sslmode=disable")
}

fn start_peer(
    installation: &Installation<'_>,
    address: SocketAddr,
) -> Result<Process, CompareError> {
    let mut command = this_program()?;
    command
        .args(["postgres", "--listen", &address.to_string()])
        .args(["--pool", POOL, "--database"])
        .arg(database(
            &installation.socket("primary"),
            installation.primary.port(),
        ));
    Process::start(
        "postgres-peer",
        &mut command,
        installation.path,
        Signal::TERM,
    )
}

fn database(socket: &Path, port: u16) -> String {
    let host = socket.display();
    format!("host={host} port={port} user=postgres dbname=postgres")
}

/// Waits until a server answers a query. Checking its socket is not enough, because that opens before it is ready.
async fn wait_until_open(
    running: &mut Running,
    installation: &Installation<'_>,
    name: &str,
) -> Result<(), CompareError> {
    let (socket, port) = (installation.socket(name), installation.primary.port());
    wait(running, "it is not accepting connections", async || {
        streaming_standbys(&socket, port).await.is_ok()
    })
    .await
}

async fn wait_for_standbys(running: &mut Running, wanted: usize) -> Result<(), CompareError> {
    let Some((socket, port)) = running.primary.clone() else {
        return Ok(());
    };
    wait(running, "its standbys are not streaming", async || {
        streaming_standbys(&socket, port).await == Ok(wanted)
    })
    .await
}

async fn wait(
    running: &mut Running,
    otherwise: &str,
    check: impl AsyncFn() -> bool,
) -> Result<(), CompareError> {
    let give_up = Instant::now() + START_TIMEOUT;
    while !check().await {
        for process in &mut running.processes {
            process.check_alive()?;
            if Instant::now() >= give_up {
                return Err(process.error(otherwise.to_owned()));
            }
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Asks the server how many synchronous standbys are streaming from it.
pub(in crate::compare) async fn streaming_standbys(
    socket: &Path,
    port: u16,
) -> Result<usize, String> {
    let count = async {
        let database = database(socket, port);
        let (client, connection) =
            tokio_postgres::connect(&database, tokio_postgres::NoTls).await?;
        let connection = tokio::spawn(connection);
        let text = "SELECT count(*) FROM pg_stat_replication \
                    WHERE state = 'streaming' AND sync_state = 'quorum'";
        let row = client.query_one(text, &[]).await?;
        connection.abort();
        row.try_get::<_, i64>(0)
    };
    let count: Result<i64, tokio_postgres::Error> = count.await;
    let count = count.map_err(|error| format!("PostgreSQL does not answer: {error}"))?;
    Ok(usize::try_from(count).unwrap_or(0))
}

/// Creates PostgreSQL's directory. When running as root, returns the `postgres` uid and gid.
fn account(path: &Path) -> Result<Option<(u32, u32)>, CompareError> {
    let id = |flag: &str| {
        let output = Command::new("id").args([flag, "postgres"]).output();
        let output = output.map_err(CompareError::system("run id"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        text.trim().parse::<u32>().map_err(|_| {
            let reason = "there is no user `postgres` to run PostgreSQL as";
            CompareError::Measure(reason.to_owned())
        })
    };
    let account = if rustix::process::geteuid().is_root() {
        Some((id("-u")?, id("-g")?))
    } else {
        None
    };
    make_directory(&path.join("pg"), account)?;
    Ok(account)
}

fn make_directory(directory: &Path, account: Option<(u32, u32)>) -> Result<(), CompareError> {
    std::fs::create_dir(directory).map_err(CompareError::system("make a directory"))?;
    if let Some((uid, gid)) = account {
        let action = "change a directory's owner to postgres";
        std::os::unix::fs::chown(directory, Some(uid), Some(gid))
            .map_err(CompareError::system(action))?;
    }
    Ok(())
}

/// Finds a PostgreSQL program. Debian keeps them out of `PATH`, in one directory per version, so those directories are
/// searched first.
pub(in crate::compare) fn program(name: &str) -> Option<PathBuf> {
    let mut places: Vec<PathBuf> = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path().join("bin"))
        .collect();
    places.sort_unstable();
    places.reverse();
    find_program(name, &places)
}
