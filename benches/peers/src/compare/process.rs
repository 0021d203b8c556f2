//! Child processes that never outlive the comparison, and free ports for them.
//!
//! Each child has its own process group, so a Ctrl-C in the terminal reaches only this program, which then stops the
//! children cleanly. Invariant: dropping a `Process` signals only that child's group, kills the group if it outlasts a
//! grace period, and waits until it is gone.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use super::CompareError;

/// How long a process may take to exit gracefully.
const GRACE: Duration = Duration::from_secs(40);
/// The interval for polling a process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The lowest port for servers. It is below the ephemeral range, or else a client that connects before the
/// server listens could be assigned the server's port.
const FIRST_PORT: u16 = 20_000;
const PORTS: u16 = 12_000;
static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

/// A running process.
#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    group: Pid,
    name: String,
    output: PathBuf,
    stop_signal: Signal,
    grace: Duration,
}

impl Process {
    /// Starts a program, redirecting its stdout and stderr to `{name}.out` in `directory`.
    pub(super) fn start(
        name: &str,
        command: &mut Command,
        directory: &Path,
        stop_signal: Signal,
    ) -> Result<Self, CompareError> {
        let output = directory.join(format!("{name}.out"));
        let file = File::create(&output).map_err(CompareError::system("create an output file"))?;
        let again = file
            .try_clone()
            .map_err(CompareError::system("share an output file"))?;
        let child = command
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(file)
            .stderr(again)
            .spawn()
            .map_err(CompareError::system(format!("start {name}")))?;
        Ok(Self {
            group: Pid::from_child(&child),
            child,
            name: name.to_owned(),
            output,
            stop_signal,
            grace: GRACE,
        })
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Fails if the process has already exited.
    pub(super) fn check_alive(&mut self) -> Result<(), CompareError> {
        match self.child.try_wait() {
            Ok(None) => Ok(()),
            Ok(Some(status)) => Err(self.error(format!("it ended with {status}"))),
            Err(error) => Err(self.error(error.to_string())),
        }
    }

    /// Waits for the process to exit, and returns an error if it failed.
    pub(super) async fn done(mut self) -> Result<(), CompareError> {
        loop {
            match self.child.try_wait() {
                Ok(None) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(Some(status)) if status.success() => return Ok(()),
                Ok(Some(status)) => return Err(self.error(format!("it ended with {status}"))),
                Err(error) => return Err(self.error(error.to_string())),
            }
        }
    }

    /// An error that shows what the process wrote last.
    pub(super) fn error(&self, reason: String) -> CompareError {
        let text = std::fs::read_to_string(&self.output).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let last = lines
            .get(lines.len().saturating_sub(10)..)
            .unwrap_or_default();
        CompareError::Start {
            name: self.name.clone(),
            reason,
            output: last.join("\n"),
        }
    }

    /// Sends the stop signal, without waiting.
    pub(super) fn request_stop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None))
            && let Err(error) = kill_process_group(self.group, self.stop_signal)
        {
            eprintln!("compare: failed to signal {}: {error}", self.name);
        }
    }

    /// Ends the process at once, as `kill -9` does, without waiting.
    pub(super) fn kill(&self) -> Result<(), CompareError> {
        kill_process_group(self.group, Signal::KILL)
            .map_err(std::io::Error::from)
            .map_err(CompareError::system(format!("kill {}", self.name)))
    }

    /// Waits until the process and its process group have exited. Returns false on timeout.
    fn wait_for_exit(&mut self, max_wait: Duration) -> bool {
        let give_up = Instant::now() + max_wait;
        loop {
            // `try_wait` reaps the process.
            let runs = matches!(self.child.try_wait(), Ok(None));
            if !runs && test_kill_process_group(self.group).is_err() {
                return true;
            }
            if Instant::now() >= give_up {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.request_stop();
        if self.wait_for_exit(self.grace) {
            return;
        }
        let (name, grace) = (&self.name, self.grace);
        eprintln!("compare: {name} did not stop within {grace:?}; killing it");
        // This fails harmlessly if the group has just exited.
        kill_process_group(self.group, Signal::KILL).ok();
        if !self.wait_for_exit(GRACE) {
            eprintln!("compare: {} cannot be killed", self.name);
        }
    }
}

/// Runs a short program that must succeed, and returns its standard output.
pub(super) async fn output_of(
    name: &str,
    command: &mut tokio::process::Command,
) -> Result<String, CompareError> {
    let output = Box::pin(command.stdin(Stdio::null()).kill_on_drop(true).output()).await;
    let output = output.map_err(CompareError::system(format!("run {name}")))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let why = format!("{name} ended with {}: {}", output.status, stderr.trim());
        return Err(CompareError::Measure(why));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Distinct, unused loopback addresses.
pub(super) fn free_addresses<const COUNT: usize>() -> Result<[SocketAddr; COUNT], CompareError> {
    let mut found = Vec::with_capacity(COUNT);
    // Derive the first port from the process id, so that concurrent runs try different ports. The cast is safe
    // because the remainder is below `PORTS`.
    let start = (std::process::id().wrapping_mul(97) % u32::from(PORTS)) as u16;
    for _ in 0..PORTS {
        let step = NEXT_PORT.fetch_add(1, Ordering::Relaxed) % PORTS;
        let port = FIRST_PORT + (start + step) % PORTS;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            found.push(address);
        }
        if let Ok(all) = <[SocketAddr; COUNT]>::try_from(found.as_slice()) {
            return Ok(all);
        }
    }
    Err(CompareError::Measure("no port is free".to_owned()))
}

/// Finds a program, searching `places` first and then `PATH`.
pub(super) fn find_program(name: &str, places: &[PathBuf]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let candidates = places.iter().cloned().chain(std::env::split_paths(&path));
    candidates
        .map(|directory| directory.join(name))
        .find(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(script: &str) -> (Process, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let mut process =
            Process::start("shell", &mut command, directory.path(), Signal::TERM).unwrap();
        process.grace = Duration::from_millis(500);
        // Wait until the script has forked and set its traps.
        let output = process.output.clone();
        while !std::fs::read_to_string(&output).unwrap().contains("ready") {
            process.check_alive().unwrap();
            std::thread::sleep(POLL_INTERVAL);
        }
        (process, directory)
    }

    #[test]
    fn a_dropped_process_is_gone_with_its_children() {
        for script in [
            "sleep 60 & echo ready; wait",
            // These ignore SIGTERM, so they are killed.
            "trap '' TERM; sleep 60 & echo ready; wait; wait",
        ] {
            let (process, _directory) = started(script);
            let group = process.group;
            assert!(test_kill_process_group(group).is_ok());
            drop(process);
            assert!(test_kill_process_group(group).is_err(), "{script}");
        }
    }

    #[test]
    fn addresses_differ() {
        let all: [SocketAddr; 9] = free_addresses().unwrap();
        let ports: std::collections::BTreeSet<u16> = all.iter().map(SocketAddr::port).collect();
        assert_eq!(ports.len(), 9);
    }
}
