//! Runs a temporary cluster as child processes of this executable.
//!
//! Invariant: on any exit other than SIGKILL, its nodes are stopped and their data is deleted. It
//! touches only processes that it started.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use phalanx_base::settings::VARIABLE_PREFIX;
use tokio::signal::unix::{SignalKind, signal};

use super::DemoError;
use crate::cli::client::{RequestError, get};
use crate::cli::cluster::REQUEST_TIMEOUT;
use crate::cli::{build_info, settings};

/// How long the nodes may take to be ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why the cluster does not run.
#[derive(Debug, thiserror::Error)]
pub(super) enum LocalError {
    #[error("failed to make a directory in {} (set TMPDIR to change it): {source}", parent.display())]
    Directory { parent: PathBuf, source: io::Error },
    #[error("failed to prepare the cluster: {0}")]
    Prepare(#[source] io::Error),
    #[error("failed to start node {node}: {source}")]
    Start { node: usize, source: io::Error },
    #[error("node {node} exited ({status}); its log says:\n{log}")]
    Ended {
        node: usize,
        status: ExitStatus,
        log: String,
    },
    #[error("node {node} is not ready after {READY_TIMEOUT:?}: {source}")]
    NotReady {
        node: usize,
        source: Box<RequestError>,
    },
    #[error("interrupted")]
    Interrupted,
}

#[derive(Debug)]
struct Node {
    number: usize,
    url: String,
    log: PathBuf,
    child: Child,
}

/// The running nodes, which are killed on drop.
#[derive(Debug, Default)]
struct Nodes {
    running: Vec<Node>,
    /// Set by cleanup, and stops further nodes from starting. After a signal, the worker thread keeps running and may
    /// still try to start one.
    closed: bool,
}

impl Nodes {
    /// Starts a node. This runs under the lock, so cleanup after a signal cannot miss the new process.
    fn add(&mut self, start: impl FnOnce() -> Result<Node, LocalError>) -> Result<u32, LocalError> {
        if self.closed {
            return Err(LocalError::Interrupted);
        }
        let node = start()?;
        let process = node.child.id();
        self.running.push(node);
        Ok(process)
    }

    /// Removes a node whose process has ended.
    fn take_ended(&mut self) -> Option<(Node, ExitStatus)> {
        let mut nodes = self.running.iter_mut().enumerate();
        let (at, status) = nodes.find_map(|(at, node)| Some((at, node.child.try_wait().ok()??)))?;
        Some((self.running.remove(at), status))
    }

    fn kill(&mut self) {
        self.closed = true;
        self.running.drain(..).for_each(Node::kill);
    }
}

impl Node {
    fn kill(mut self) {
        // An error means that the process has already exited.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The child processes, and the temporary directory with their data and logs.
#[derive(Debug)]
pub(super) struct LocalCluster {
    directory: PathBuf,
    nodes: Mutex<Nodes>,
}

impl LocalCluster {
    /// Runs `work` until it returns or a signal interrupts it, and then cleans up.
    pub(super) fn run(
        work: impl FnOnce(&Self) -> Result<(), DemoError> + Send + 'static,
    ) -> Result<(), DemoError> {
        // The nodes say so too, but only in their log files.
        if let Some(slowness) = build_info::slowness() {
            settings::warn(&slowness);
        }
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .map_err(LocalError::Prepare)?;
        let interrupted = {
            let _context = runtime.enter();
            interrupted().map_err(LocalError::Prepare)?
        };
        let directory = tempfile::Builder::new().prefix("phalanx-demo-").tempdir();
        let directory = directory.map_err(|source| LocalError::Directory {
            parent: std::env::temp_dir(),
            source,
        })?;
        let cluster = Arc::new(Self {
            directory: directory.path().to_owned(),
            nodes: Mutex::default(),
        });
        let shared = Arc::clone(&cluster);
        let work = runtime.spawn_blocking(move || work(&shared));
        let outcome = runtime.block_on(async {
            tokio::select! {
                // Check for a signal first. Ctrl-C also stops the nodes, which can make `work` fail.
                biased;
                () = interrupted => Err(LocalError::Interrupted.into()),
                done = work => done.unwrap_or_else(|error| {
                    Err(LocalError::Prepare(error.into()).into())
                }),
            }
        });
        // `work` may still be running, but is harmless without nodes.
        runtime.shutdown_background();
        cluster.nodes.lock().kill();
        outcome
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Makes a directory for the backup, and returns its URL.
    pub(super) fn create_backup_store(&self) -> Result<String, LocalError> {
        let path = self.directory.join("backup");
        std::fs::create_dir(&path).map_err(LocalError::Prepare)?;
        let path = path.to_string_lossy().replace('%', "%25");
        Ok(format!("file://{path}"))
    }

    /// The command that runs a node from a settings file, with its data in the temporary directory.
    pub(super) fn command(&self, number: usize, config: &Path) -> Result<Command, LocalError> {
        let mut command = Command::new(std::env::current_exe().map_err(LocalError::Prepare)?);
        let data = self.directory.join(format!("node-{number}"));
        command.args(["serve", "--config"]).arg(config);
        // Inherited settings could send sample data to a real database or backup.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with(VARIABLE_PREFIX) {
                command.env_remove(name);
            }
        }
        command.env("PHALANX__NODE__DATA_DIR", data);
        Ok(command)
    }

    /// Starts a node that will answer at `url`, and returns its process id.
    pub(super) fn start(
        &self,
        number: usize,
        url: &str,
        command: &mut Command,
    ) -> Result<u32, LocalError> {
        let failed = |source| LocalError::Start {
            node: number,
            source,
        };
        self.nodes.lock().add(|| {
            let log = self.directory.join(format!("node-{number}.log"));
            let out = std::fs::File::create(&log).map_err(failed)?;
            let child = command
                .stdin(Stdio::null())
                .stdout(out.try_clone().map_err(failed)?)
                .stderr(out)
                .spawn()
                .map_err(failed)?;
            Ok(Node {
                number,
                url: url.to_owned(),
                log,
                child,
            })
        })
    }

    /// The addresses of the nodes that run.
    pub(super) fn urls(&self) -> Vec<String> {
        let nodes = self.nodes.lock();
        nodes.running.iter().map(|node| node.url.clone()).collect()
    }

    /// Fails if a node has exited. The error includes that node's log.
    fn check_running(&self) -> Result<(), LocalError> {
        let Some((node, status)) = self.nodes.lock().take_ended() else {
            return Ok(());
        };
        Err(LocalError::Ended {
            node: node.number,
            status,
            log: std::fs::read_to_string(&node.log).unwrap_or_default(),
        })
    }

    /// Waits until a node says that it is ready. Fails when any node ends meanwhile.
    pub(super) fn wait_until_ready(&self, number: usize) -> Result<(), LocalError> {
        let started = Instant::now();
        loop {
            self.check_running()?;
            let url = {
                let nodes = self.nodes.lock();
                let node = nodes.running.iter().find(|node| node.number == number);
                node.ok_or(LocalError::Interrupted)?.url.clone()
            };
            match get(&url, "/readyz?verbose", REQUEST_TIMEOUT) {
                Ok(_) => return Ok(()),
                Err(source) if started.elapsed() > READY_TIMEOUT => {
                    return Err(LocalError::NotReady {
                        node: number,
                        source: Box::new(source),
                    });
                }
                Err(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Returns an exited node's number and exit status, once per exit.
    pub(super) fn take_ended(&self) -> Option<(usize, ExitStatus)> {
        let (node, status) = self.nodes.lock().take_ended()?;
        Some((node.number, status))
    }
}

/// Completes on SIGINT, SIGQUIT, SIGTERM or SIGHUP. The handlers are installed at once, not on first poll.
fn interrupted() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = quit.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Writes a line. A closed pipe is ignored, so that the cluster is cleaned up all the same.
pub(super) fn say(line: &str) {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asleep() -> Result<Node, LocalError> {
        let child = Command::new("sleep").arg("600").spawn();
        let child = child.map_err(LocalError::Prepare)?;
        Ok(Node {
            number: 1,
            url: String::new(),
            log: PathBuf::new(),
            child,
        })
    }

    #[test]
    fn nothing_is_started_once_the_cluster_has_ended() {
        let mut nodes = Nodes::default();
        nodes.add(asleep).unwrap();
        nodes.kill();
        // After an interruption, the worker thread may still try to start a node.
        let refused = nodes.add(asleep).unwrap_err();
        assert!(matches!(refused, LocalError::Interrupted));
        assert!(nodes.running.is_empty());
    }
}
