//! A PostgreSQL server for tests, on a directory and a port of its own.
//!
//! A shell supervises the server. Its stdin closes when the value is dropped or the test process dies; it
//! then stops the server and removes the directory. It has its own process group, so it survives a kill of
//! the test's group. If a run is killed while no shell is running, the next run cleans up. Under root, the
//! server runs as `postgres`. This file does not depend on Phalanx, so unit tests use it too.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::{ports, wait};

/// Where Debian keeps the programs, one directory for each version.
const PROGRAMS: &str = "/usr/lib/postgresql";

/// The password of the user `postgres`. Nothing may ever show it.
pub const PASSWORD: &str = "pg-s3cret";

/// Starts the server, waits for stdin to close, stops the server and removes its directory. Resumes a frozen
/// server first, and kills it after ten seconds.
const SCRIPT: &str = "set -u
echo $$ >\"$HOME_DIR/shell\"
\"$BIN/postgres\" -D \"$DATA\" -k \"$HOME_DIR\" -p \"$PORT\" -c listen_addresses=\"$LISTEN\" \
    -c fsync=off -c max_connections=80 -c shared_buffers=64MB \
    -c log_min_messages=error </dev/null >>\"$HOME_DIR/log\" 2>&1 &
server=$!
trap '' HUP INT TERM
keep=no
while read -r word; do keep=$word; done
kill -CONT $server $(cat /proc/$server/task/*/children 2>/dev/null) 2>/dev/null
kill -INT $server 2>/dev/null
n=0
while [ $n -lt 200 ] && [ -e /proc/$server ] && ! grep -q ') Z' /proc/$server/stat; do
    n=$((n + 1))
    sleep 0.05
done
kill -KILL $server 2>/dev/null
wait $server
[ $keep = keep ] || rm -rf \"$HOME_DIR\"";

/// The prefix of a server's directory name. The creator's process id follows.
const PREFIX: &str = "phalanx-pg-";

/// A running server.
#[derive(Debug)]
pub struct Postgres {
    home: PathBuf,
    data: PathBuf,
    /// An address to listen on in addition to loopback, with the same port.
    address: Option<SocketAddrV4>,
    bin: PathBuf,
    port: u16,
    child: Mutex<Option<Child>>,
    databases: AtomicU64,
}

static SHARED: OnceLock<Result<Postgres, String>> = OnceLock::new();

impl Postgres {
    /// The server that all tests of this process share, each with a database of its own; an error says
    /// why there is none here.
    pub fn shared() -> Result<&'static Self, String> {
        SHARED
            .get_or_init(Self::start)
            .as_ref()
            .map_err(Clone::clone)
    }

    /// Starts an unshared server.
    pub fn start() -> Result<Self, String> {
        Self::start_at(None, None)
    }

    /// Like `start`, optionally with a given empty data directory or an additional listen address.
    pub fn start_at(data: Option<&Path>, address: Option<SocketAddrV4>) -> Result<Self, String> {
        let bin = programs().ok_or("PostgreSQL is not installed (Debian: postgresql)")?;
        sweep();
        let home = home()?;
        if let Some(data) = data {
            give_away(data)?;
        }
        let port = match address {
            Some(address) => address.port(),
            None => ports::free_address().port(),
        };
        let server = Self {
            data: data.map_or_else(|| home.join("data"), Path::to_owned),
            home,
            address,
            bin,
            port,
            child: Mutex::new(None),
            databases: AtomicU64::new(0),
        };
        server.initialize()?;
        server.up();
        Ok(server)
    }

    /// Starts a streaming standby of this server, from a base backup.
    pub fn standby(&self) -> Self {
        let home = home().expect("it was made for the primary");
        let standby = Self {
            data: home.join("data"),
            home,
            address: None,
            bin: self.bin.clone(),
            port: ports::free_address().port(),
            child: Mutex::new(None),
            databases: AtomicU64::new(self.databases.load(Ordering::Relaxed)),
        };
        let mut copy = self.program("pg_basebackup");
        copy.args(["--checkpoint=fast", "--no-sync", "-d"])
            .arg(self.url("postgres"))
            .arg("-D")
            .arg(&standby.data);
        let done = copy.output().expect("pg_basebackup runs");
        assert!(done.status.success(), "{done:?}");
        standby.up_as_standby_of(self);
        standby
    }

    /// Starts a server that is down as a standby, and waits until it streams from the primary.
    pub fn up_as_standby_of(&self, primary: &Self) {
        let line = format!("primary_conninfo = '{}'\n", primary.url("postgres"));
        let settings = self.data.join("postgresql.auto.conf");
        fs::write(settings, line).expect("it can be written");
        // The server opens it for writing.
        let signal = self.data.join("standby.signal");
        fs::write(&signal, "").expect("it can be written");
        fs::set_permissions(signal, fs::Permissions::from_mode(0o666)).expect("it is ours");
        self.up();
        self.wait_for("SELECT status = 'streaming' FROM pg_stat_wal_receiver");
    }

    /// Waits until this standby has replayed what the primary has written so far.
    pub fn catch_up_with(&self, primary: &Self) {
        let end = primary.sql("postgres", "SELECT pg_current_wal_flush_lsn()");
        self.wait_for(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'"));
    }

    /// Makes this standby a primary.
    pub fn promote(&self) {
        assert_eq!(self.sql("postgres", "SELECT pg_promote()"), "t");
    }

    /// Waits until a statement gives true.
    pub fn wait_for(&self, condition: &str) {
        wait::until(condition, Duration::from_secs(60), || {
            (self.sql("postgres", condition) == "t").then_some(())
        });
    }

    fn initialize(&self) -> Result<(), String> {
        let password = self.home.join("password");
        fs::write(&password, PASSWORD).map_err(|error| error.to_string())?;
        let mut initdb = self.program("initdb");
        initdb
            .arg("-D")
            .arg(&self.data)
            .args([
                "-A",
                "scram-sha-256",
                "-U",
                "postgres",
                "-E",
                "UTF8",
                "--no-sync",
            ])
            .args(["--locale=C.UTF-8", "--pwfile"])
            .arg(password);
        let done = initdb.output().map_err(|error| error.to_string())?;
        if !done.status.success() {
            return Err(format!("initdb: {}", String::from_utf8_lossy(&done.stderr)));
        }
        let allowed = self.data.join("pg_hba.conf");
        // The address range of the tests' network namespaces.
        let line = b"host all all 198.18.0.0/15 scram-sha-256\n";
        let file = fs::File::options().append(true).open(allowed);
        let written = file.and_then(|mut file| file.write_all(line));
        written.map_err(|error| error.to_string())
    }

    /// A PostgreSQL program. Under root, it runs as `postgres`.
    fn program(&self, name: &str) -> Command {
        let mut command = if is_root() {
            let mut command = Command::new("setpriv");
            command
                .args(["--reuid=postgres", "--regid=postgres", "--init-groups"])
                .arg(self.bin.join(name));
            command
        } else {
            Command::new(self.bin.join(name))
        };
        command.current_dir(&self.home).env("LC_ALL", "C.UTF-8");
        command
    }

    /// Starts the server, if it is down, and waits until it answers.
    pub fn up(&self) {
        let mut slot = self.child.lock().expect("no test panics with it");
        if slot.is_none() {
            let mut command = if is_root() {
                let mut command = Command::new("setpriv");
                command.args([
                    "--reuid=postgres",
                    "--regid=postgres",
                    "--init-groups",
                    "sh",
                ]);
                command
            } else {
                Command::new("sh")
            };
            let child = command
                .args(["-c", SCRIPT])
                .env("BIN", &self.bin)
                .env("DATA", &self.data)
                .env("LISTEN", self.listens())
                .env("HOME_DIR", &self.home)
                .env("PORT", self.port.to_string())
                .current_dir(&self.home)
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn();
            *slot = Some(child.expect("a shell can be started"));
        }
        drop(slot);
        let give_up = Instant::now() + Duration::from_secs(120);
        while self.try_sql("postgres", "SELECT 1", 2).is_err() {
            assert!(
                Instant::now() < give_up,
                "PostgreSQL does not answer: {}",
                fs::read_to_string(self.home.join("log")).unwrap_or_default()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Stops the server; its data stays for the next [`Postgres::up`].
    pub fn down(&self) {
        let child = self.child.lock().expect("no test panics with it").take();
        if let Some(mut child) = child {
            let mut input = child.stdin.take().expect("it has one");
            input.write_all(b"keep\n").expect("the shell reads");
            drop(input);
            child.wait().expect("the shell ends");
        }
        let address = SocketAddr::from(([127, 0, 0, 1], self.port));
        assert!(TcpStream::connect(address).is_err(), "it still listens");
    }

    /// Has the server speak TLS with this certificate and key, in PEM.
    pub fn secure(&self, certificate: &str, key: &str) {
        self.down();
        for (name, text) in [("server.crt", certificate), ("server.key", key)] {
            let path = self.data.join(name);
            fs::write(&path, text).expect("the file can be written");
            let closed = fs::Permissions::from_mode(0o600);
            fs::set_permissions(&path, closed).expect("it can be closed");
            if is_root() {
                let given = Command::new("chown").arg("postgres:").arg(&path).status();
                assert!(given.expect("chown runs").success());
            }
        }
        let settings = self.data.join("postgresql.conf");
        let mut settings = fs::File::options()
            .append(true)
            .open(settings)
            .expect("it is there");
        settings
            .write_all(b"\nssl = on\n")
            .expect("it can be written");
        self.up();
    }

    fn listens(&self) -> String {
        match self.address {
            Some(address) => format!("127.0.0.1,{}", address.ip()),
            // Without IPv6 it only warns.
            None => "127.0.0.1,::1".to_owned(),
        }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether `psql` connects with this URL and these environment variables.
    pub fn libpq_connects(&self, url: &str, variables: &[(String, String)]) -> bool {
        let mut psql = Command::new(self.bin.join("psql"));
        psql.args(["-Xwc", "SELECT 1", url])
            .env("PGCONNECT_TIMEOUT", "30")
            .envs(variables.iter().cloned());
        psql.output().expect("psql runs").status.success()
    }

    /// Its directory, which is gone once it is dropped.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// Whether it answers.
    pub fn answers(&self) -> bool {
        self.try_sql("postgres", "SELECT 1", 2).is_ok()
    }

    /// Suspends all server processes until the result is dropped.
    pub fn freeze(&self) -> Frozen {
        let server = postmaster(&self.data).expect("it runs");
        let mut frozen = Frozen::of(&[server]);
        // Wait until the postmaster has stopped, so that it forks no more children.
        let give_up = Instant::now() + Duration::from_secs(30);
        while state(server) != Some('T') {
            assert!(Instant::now() < give_up, "PostgreSQL does not stand still");
            std::thread::sleep(Duration::from_millis(1));
        }
        frozen.add(&children(server));
        frozen
    }

    /// Suspends one session's backend process until the result is dropped.
    pub fn freeze_session(process: i32) -> Frozen {
        Frozen::of(&[process])
    }

    /// Makes a database; returns its name.
    pub fn database(&self) -> String {
        let number = self.databases.fetch_add(1, Ordering::Relaxed);
        let name = format!("test_{number}");
        self.sql("postgres", &format!("CREATE DATABASE {name}"));
        name
    }

    /// The URL of a database.
    pub fn url(&self, database: &str) -> String {
        let own = SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.port);
        url(self.address.unwrap_or(own), database)
    }

    /// Runs a statement through `psql` and returns one line per row. Retries after a deadlock with a node's
    /// transaction, which `DROP SCHEMA` can cause.
    pub fn sql(&self, database: &str, text: &str) -> String {
        let mut retries = 5;
        loop {
            match self.try_sql(database, text, 30) {
                Ok(out) => return out,
                Err(error) if retries > 0 && error.contains("deadlock detected") => retries -= 1,
                Err(error) => panic!("{text}: {error}"),
            }
        }
    }

    /// `seconds` is only the connect timeout.
    fn try_sql(&self, database: &str, text: &str, seconds: u32) -> Result<String, String> {
        let mut psql = self.program("psql");
        psql.args([
            "-h",
            "127.0.0.1",
            "-U",
            "postgres",
            "-qAtX",
            "-v",
            "ON_ERROR_STOP=1",
        ])
        .args(["-p", &self.port.to_string(), "-d", database, "-c", text])
        .env("PGPASSWORD", PASSWORD)
        .env("PGCONNECT_TIMEOUT", seconds.to_string());
        let done = psql.output().map_err(|error| error.to_string())?;
        if done.status.success() {
            return Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned());
        }
        Err(String::from_utf8_lossy(&done.stderr).into_owned())
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Ok(mut slot) = self.child.lock()
            && let Some(mut child) = slot.take()
        {
            drop(child.stdin.take());
            drop(child.wait());
        }
        // The shell has already removed the directory, unless the server was down.
        drop(fs::remove_dir_all(&self.home));
    }
}

/// The URL of a database at an address.
pub fn url(address: SocketAddrV4, database: &str) -> String {
    format!("postgres://postgres:{PASSWORD}@{address}/{database}")
}

/// Suspended processes, which resume on drop.
#[derive(Debug)]
pub struct Frozen(Vec<Pid>);

impl Frozen {
    fn of(processes: &[i32]) -> Self {
        let mut frozen = Self(Vec::new());
        frozen.add(processes);
        frozen
    }

    fn add(&mut self, processes: &[i32]) {
        for process in processes {
            if let Some(process) = Pid::from_raw(*process) {
                // The process may have exited, which is just as good.
                let _ended = kill_process(process, Signal::STOP);
                self.0.push(process);
            }
        }
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for process in &self.0 {
            let _ended = kill_process(*process, Signal::CONT);
        }
    }
}

/// The first process of the server of a data directory.
fn postmaster(data: &Path) -> Option<i32> {
    let file = fs::read_to_string(data.join("postmaster.pid")).ok()?;
    file.lines().next()?.trim().parse().ok()
}

/// The fields of `/proc/PID/stat` after the name: `state parent ...`.
fn stat(process: i32) -> String {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let rest = stat.rsplit(')').next().unwrap_or_default();
    rest.trim_start().to_owned()
}

/// A process's state letter; `T` means stopped.
fn state(process: i32) -> Option<char> {
    stat(process).chars().next()
}

/// The processes that a process has started and that have not ended.
fn children(of: i32) -> Vec<i32> {
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse::<i32>().ok();
    let is_child = |process: &i32| {
        let stat = stat(*process);
        stat.split_whitespace().nth(1) == Some(&*of.to_string())
    };
    all.filter_map(number).filter(is_child).collect()
}

fn is_alive(process: &str) -> bool {
    !process.is_empty() && Path::new("/proc").join(process).exists()
}

/// Removes the leftovers of runs that were killed while no shell supervised their server.
fn sweep() {
    let all = fs::read_dir(std::env::temp_dir()).into_iter().flatten();
    for home in all.flatten().map(|entry| entry.path()) {
        let name = home.file_name().and_then(|name| name.to_str());
        let Some(rest) = name.and_then(|name| name.strip_prefix(PREFIX)) else {
            continue;
        };
        let maker = rest.split('-').next().unwrap_or_default();
        let shell = fs::read_to_string(home.join("shell")).unwrap_or_default();
        if is_alive(maker) || is_alive(shell.trim()) {
            continue;
        }
        let server = postmaster(&home.join("data"));
        let line = server.map(|server| fs::read(format!("/proc/{server}/cmdline")));
        let line = line.and_then(Result::ok).unwrap_or_default();
        let is_ours = String::from_utf8_lossy(&line).contains(&*home.to_string_lossy());
        if let Some(server) = server.filter(|_| is_ours).and_then(Pid::from_raw) {
            let _ended = kill_process(server, Signal::KILL);
        }
        drop(fs::remove_dir_all(&home));
    }
}

/// Gives a directory to the user that the server runs as.
fn give_away(directory: &Path) -> Result<(), String> {
    let closed = fs::Permissions::from_mode(0o700);
    fs::set_permissions(directory, closed).map_err(|error| error.to_string())?;
    if is_root() {
        let done = Command::new("chown")
            .arg("postgres:")
            .arg(directory)
            .output();
        let given = done.map_err(|error| error.to_string())?;
        if !given.status.success() {
            return Err("there is no user `postgres` to run PostgreSQL as".to_owned());
        }
    }
    Ok(())
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The programs of the newest version that is installed.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir(PROGRAMS).ok()?;
    let mut found: Vec<PathBuf> = versions
        .flatten()
        .map(|version| version.path().join("bin"))
        .filter(|bin| bin.join("postgres").exists() && bin.join("psql").exists())
        .collect();
    found.sort_unstable();
    found.pop()
}

/// Creates a directory owned by the server's user, with a path short enough for a Unix socket.
fn home() -> Result<PathBuf, String> {
    let mut name = String::new();
    let now = std::time::SystemTime::UNIX_EPOCH
        .elapsed()
        .unwrap_or_default();
    let _written = write!(
        name,
        "{PREFIX}{}-{}",
        std::process::id(),
        now.subsec_nanos()
    );
    let home = std::env::temp_dir().join(name);
    fs::create_dir(&home).map_err(|error| format!("{}: {error}", home.display()))?;
    if let Err(error) = give_away(&home) {
        drop(fs::remove_dir(&home));
        return Err(error);
    }
    Ok(home)
}
