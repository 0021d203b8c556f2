//! A real node: the built binary as a process of its own, with its own data directory and ports.
//!
//! Refuses to leave anything behind: dropping a [`Node`] kills its process and waits for it.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

pub use crate::build::binary;
use crate::http::{Client, Request, Response};
use crate::{admission, memory, ports, wait};

/// The number of shards, unless a test sets another.
pub const SHARDS: u64 = 4;
const READY_WITHIN: Duration = Duration::from_secs(60);
/// The timers of a cluster's members, unless a test asks for those of production. Other tests share the
/// processors, and a stall of a second or two must start no election and close no connection.
const CALM_TIMERS: [(&str, u64); 4] = [
    ("RAFT__ELECTION_TIMEOUT_MIN_MS", 1_000),
    ("RAFT__ELECTION_TIMEOUT_MAX_MS", 2_000),
    ("TRANSPORT__KEEPALIVE_TIMEOUT_MS", 3_000),
    (BALANCE_INTERVAL, 0),
];
const BALANCE_INTERVAL: &str = "CLUSTER__BALANCE_INTERVAL_MS";

/// How to start a node. The same value starts it again on the same data and the same address.
#[derive(Debug, Clone)]
pub struct NodeSetup {
    pub data_dir: PathBuf,
    /// Where clients connect.
    pub address: SocketAddr,
    /// Where other members connect.
    pub cluster_address: SocketAddr,
    config_file: PathBuf,
    pub(crate) log_file: PathBuf,
    variables: Vec<(String, String)>,
    wrapper: Vec<String>,
    binary: String,
}

impl NodeSetup {
    /// A node with its data in `data/` below this directory and its configuration and log beside.
    pub fn new(directory: &Path) -> Self {
        admission::reserve(1);
        let config_file = directory.join("node.toml");
        fs::write(&config_file, "[node]\nid = 1\n").expect("the config file can be written");
        Self {
            data_dir: directory.join("data"),
            address: ports::free_address(),
            cluster_address: ports::free_address(),
            config_file,
            log_file: directory.join("node.log"),
            variables: Vec::new(),
            wrapper: Vec::new(),
            binary: binary().to_owned(),
        }
        .set("CLUSTER__SHARDS", SHARDS)
        .set("MODULES__SAMPLES", true)
    }

    /// Names neither the shard count nor the samples, so that the node's defaults apply.
    pub fn inheriting(self) -> Self {
        self.unset("CLUSTER__SHARDS").unset("MODULES__SAMPLES")
    }

    /// A cluster member with its own subdirectory. `members` lists every member's id and cluster address. It uses
    /// `CALM_TIMERS`: long timeouts and no leader balancing.
    pub fn member(directory: &Path, id: u64, members: &[(u64, SocketAddr)]) -> Self {
        admission::reserve(members.len());
        let directory = directory.join(format!("node-{id}"));
        fs::create_dir_all(&directory).expect("a directory can be made");
        let mut setup = Self::new(&directory);
        let mut config = format!("[node]\nid = {id}\n");
        for (member, address) in members {
            if *member == id {
                setup.cluster_address = *address;
            } else {
                config += &format!("[[cluster.peers]]\nid = {member}\naddress = \"{address}\"\n");
            }
        }
        fs::write(&setup.config_file, config).expect("the config file can be written");
        let set = |setup: Self, (key, value): &(&str, u64)| setup.set(key, value);
        CALM_TIMERS.iter().fold(setup, set)
    }

    /// Gives it the default timers and leader balancing, for tests of faults and elections. Call it before
    /// setting any timer.
    pub fn production_timers(self) -> Self {
        let unset = |setup: Self, (key, _): &(&str, u64)| setup.unset(key);
        CALM_TIMERS.iter().fold(self, unset)
    }

    /// Lets it balance leaders, as in production.
    pub fn balancing(self) -> Self {
        self.unset(BALANCE_INTERVAL)
    }

    fn unset(mut self, key: &str) -> Self {
        let name = format!("PHALANX__{key}");
        self.variables.retain(|(n, _)| *n != name);
        self
    }

    /// Whether requests need a token.
    pub(crate) fn has_auth(&self) -> bool {
        let config = fs::read_to_string(&self.config_file).expect("it was written");
        let is_auth = |(name, _): &(String, String)| name.starts_with("PHALANX__AUTH__");
        config.contains("[auth") || self.variables.iter().any(is_auth)
    }

    /// Lets it speak TLS with other members.
    pub fn using(self, files: &crate::authority::Files) -> Self {
        self.set(
            "TRANSPORT__TLS__CERTIFICATE_FILE",
            files.certificate.display(),
        )
        .set(
            "TRANSPORT__TLS__PRIVATE_KEY_FILE",
            files.private_key.display(),
        )
        .set("TRANSPORT__TLS__CA_FILE", files.ca.display())
    }

    /// Lets it look for a peer at another address.
    pub fn looks_for(&self, peer: &Self, at: SocketAddr) {
        let config = fs::read_to_string(&self.config_file).expect("it was written");
        let config = config.replace(
            &format!("\"{}\"", peer.cluster_address),
            &format!("\"{at}\""),
        );
        fs::write(&self.config_file, config).expect("it can be written");
    }

    /// Appends sections to its configuration file.
    pub fn with_config(self, sections: &str) -> Self {
        let config = fs::read_to_string(&self.config_file).expect("it was written");
        fs::write(&self.config_file, config + sections).expect("it can be written");
        self
    }

    /// Overrides a setting: `set("HTTP__MAX_BODY_BYTES", 1024)`.
    pub fn set(self, key: &str, value: impl ToString) -> Self {
        self.variable(&format!("PHALANX__{key}"), &value.to_string())
    }

    /// Sets or replaces a variable of the process environment.
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.retain(|(n, _)| n != name);
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Moves the data elsewhere.
    pub fn data_in(mut self, data_dir: &Path) -> Self {
        self.data_dir = data_dir.to_owned();
        self
    }

    /// Uses another binary.
    pub fn built_as(mut self, binary: &str) -> Self {
        binary.clone_into(&mut self.binary);
        self
    }

    /// Starts the node through a wrapper, which gets the node's command line as its last arguments. The wrapper must
    /// exec the node or exit with it.
    pub fn wrapped_by(mut self, wrapper: &[&str]) -> Self {
        self.wrapper = wrapper.iter().map(|part| (*part).to_owned()).collect();
        self
    }

    /// Adds an outer wrapper around the current one.
    pub fn also_wrapped_by(mut self, wrapper: &[String]) -> Self {
        self.wrapper.splice(0..0, wrapper.iter().cloned());
        self
    }

    /// The command line of a node, for processes that are started by hand.
    pub fn command(&self) -> Command {
        self.subcommand(&["serve"])
    }

    /// A command of the binary that takes this node's settings: `subcommand(&["restore"])`.
    pub fn subcommand(&self, arguments: &[&str]) -> Command {
        let mut words = self.wrapper.clone();
        words.push(self.binary.clone());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy().into_owned();
            let has_prefix = text.starts_with("PHALANX__") || text.starts_with("OTEL_");
            if has_prefix || text == "FAILPOINTS" || text == "NOTIFY_SOCKET" {
                command.env_remove(name);
            }
        }
        command
            .args(arguments)
            .arg("--config")
            .arg(&self.config_file)
            .env("PHALANX__NODE__DATA_DIR", &self.data_dir)
            .env("PHALANX__HTTP__LISTEN", self.address.to_string())
            .env("PHALANX__CLUSTER__LISTEN", self.cluster_address.to_string())
            .envs(self.variables.iter().map(|(n, v)| (n, v)));
        command
    }

    /// Starts the process without waiting for anything.
    pub fn spawn(&self) -> Node {
        self.spawn_with(&[])
    }

    /// Like `spawn`, with more arguments for `serve`.
    pub fn spawn_with(&self, arguments: &[&str]) -> Node {
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log_file)
            .expect("the log file can be opened");
        let log_from = log.metadata().map_or(0, |metadata| metadata.len());
        let stdout = log.try_clone().expect("a file handle can be duplicated");
        let child = self
            .command()
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(log)
            .spawn()
            .expect("the binary can be started");
        Node {
            child,
            address: self.address,
            log_file: self.log_file.clone(),
            log_from,
            ended: None,
        }
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Panics
    /// With the node's log, when it ends or is not ready in time.
    pub fn start(&self) -> Node {
        let mut node = self.spawn();
        if let Err(reason) = node.wait_ready(READY_WITHIN) {
            panic!("the node is not ready: {reason:?}\n{}", node.log());
        }
        node
    }
}

/// Why a node is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotReady {
    /// Its process has ended.
    Ended(ExitStatus),
    /// The body of its negative `/readyz` answer.
    Refuses(String),
    /// It does not answer.
    Silent,
}

/// A running node.
#[derive(Debug)]
pub struct Node {
    child: Child,
    /// Where clients connect.
    pub address: SocketAddr,
    log_file: PathBuf,
    log_from: u64,
    ended: Option<ExitStatus>,
}

impl Node {
    pub fn client(&self) -> Client {
        Client::new(self.address)
    }

    /// Waits until the node has run for `time`. Stalls of the node or the machine do not count.
    pub fn let_run(&self, time: Duration) {
        const STEP: Duration = Duration::from_millis(100);
        let mut http = self.client();
        for _ in 0..time.as_millis().div_ceil(STEP.as_millis()) {
            wait::let_pass(STEP);
            http.get("/livez");
        }
    }

    /// [`Client::send`] over a connection of its own.
    #[track_caller]
    pub fn send(&self, request: &Request) -> Response {
        self.client().send(request)
    }

    /// [`Client::send_once`] over a connection of its own.
    #[track_caller]
    pub fn send_once(&self, request: &Request) -> Response {
        self.client().send_once(request)
    }

    /// Waits until `/readyz` says 200.
    pub fn wait_ready(&mut self, within: Duration) -> Result<(), NotReady> {
        let mut last = NotReady::Silent;
        let ready = wait::poll(within, || {
            if let Some(status) = self.status() {
                return Some(Err(NotReady::Ended(status)));
            }
            match self.client().try_send(&Request::get("/readyz?verbose")) {
                Ok(response) if response.status == 200 => Some(Ok(())),
                Ok(response) if is_damaged(&response) => {
                    Some(Err(NotReady::Refuses(response.text())))
                }
                Ok(response) => {
                    last = NotReady::Refuses(response.text());
                    None
                }
                Err(_) => None,
            }
        });
        ready.unwrap_or(Err(last))
    }

    /// How the process ended; `None` while it runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait().expect("a child can be waited for");
        }
        self.ended
    }

    /// Waits for the process to end by itself.
    pub fn wait_end(&mut self, within: Duration) -> Option<ExitStatus> {
        wait::poll(within, || self.status())
    }

    /// Kill -9, and waits until the process is gone. Says how it ended: a node may have ended
    /// before.
    pub fn kill(&mut self) -> ExitStatus {
        if let Some(status) = self.status() {
            return status;
        }
        self.child.kill().expect("a child can be killed");
        let status = self.child.wait().expect("a child can be waited for");
        self.ended = Some(status);
        status
    }

    /// The process id.
    pub fn process(&self) -> u32 {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a child can be signalled");
    }

    /// Sends SIGSTOP and waits until every thread has stopped, which can take a while on a busy machine.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        let tasks = format!("/proc/{}/task", self.child.id());
        wait::until("every thread stands still", Duration::from_secs(60), || {
            let threads = std::fs::read_dir(&tasks).expect("the process is there");
            let all = threads.flatten().all(|thread| {
                // `pid (name) state ...`; a thread that has exited counts as stopped.
                let stat = std::fs::read_to_string(thread.path().join("stat"));
                stat.map_or(true, |stat| {
                    let state = stat.rsplit(')').next().unwrap_or_default().trim_start();
                    state.starts_with('T')
                })
            });
            all.then_some(())
        });
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self) {
        if self.status().is_none() {
            kill_process(Pid::from_child(&self.child), Signal::TERM)
                .expect("a child can be signalled");
        }
    }

    /// Stops it in the orderly way.
    ///
    /// # Panics
    /// When it does not end with code 0 in time.
    pub fn stop(&mut self) {
        self.terminate();
        let status = self.wait_end(Duration::from_secs(60));
        assert!(
            status.is_some_and(|status| status.success()),
            "after SIGTERM: {status:?}\n{}",
            self.log()
        );
    }

    /// What this process has written so far.
    pub fn log(&self) -> String {
        let mut text = Vec::new();
        if let Ok(mut file) = File::open(&self.log_file) {
            let sought = file.seek(SeekFrom::Start(self.log_from));
            sought
                .and_then(|_| file.read_to_end(&mut text))
                .expect("the log can be read");
        }
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The process's memory that counts against a limit; see [`memory::anonymous_bytes`].
    pub fn anonymous_bytes(&self) -> u64 {
        memory::anonymous_bytes(self.child.id()).expect("the node is running")
    }

    /// The process's total CPU time.
    pub fn processor_time(&self) -> Duration {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.child.id()))
            .expect("the process can be looked at");
        // The name in parentheses may hold anything; the state follows, then numbers.
        let (_, rest) = stat.rsplit_once(") ").expect("a name");
        let ticks = rest.split(' ').skip(11).take(2);
        let ticks: u64 = ticks.map(|t| t.parse::<u64>().expect("a number")).sum();
        // `/proc` uses ticks of 10 ms, whatever the kernel's tick rate.
        Duration::from_millis(ticks * 10)
    }

    /// The sum of a metric over all its labels; `None` when there is none of this name.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let text = self.send(&Request::get("/metrics")).text();
        let values: Vec<f64> = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter(|line| line.split(['{', ' ']).next() == Some(name))
            .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
            .collect();
        (!values.is_empty()).then(|| values.iter().sum())
    }
}

/// Whether all failing readiness checks are about refused shards, so that waiting is pointless.
fn is_damaged(readiness: &Response) -> bool {
    let body = readiness.json();
    let checks = body["checks"].as_array();
    let failed = checks
        .into_iter()
        .flatten()
        .filter(|check| check["ok"] == false);
    let mut reasons = failed
        .map(|check| check["reason"].as_str().unwrap_or_default())
        .peekable();
    reasons.peek().is_some() && reasons.all(|reason| reason.contains("damaged"))
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.ended.is_none() {
            drop(self.child.kill());
            drop(self.child.wait());
        }
    }
}

/// Whether a process was ended by SIGKILL.
pub fn was_killed(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::KILL.as_raw())
}
