//! The node's connection to one engine.

use std::io::{self, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::pool::Host;
use crate::protocol::{self, EXIT_CPU_LIMIT, Reply, Request};
use crate::server;

/// How long a Tokio worker blocks before handing its other tasks to another thread.
pub(crate) const SHORT_WAIT: Duration = Duration::from_millis(1);

/// Runs a closure that may block for a long time, without holding up other Tokio tasks.
pub(crate) fn blocking<T>(wait: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(wait),
        _ => wait(),
    }
}

/// A running engine, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: BufReader<UnixStream>,
    child: Option<Child>,
}

impl Connection {
    /// Starts an engine. Reads and writes on its socket fail after `timeout`, and the engine then counts as dead.
    pub(crate) fn start(host: &Host, timeout: Duration) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_read_timeout(Some(timeout))?;
        ours.set_write_timeout(Some(timeout))?;
        let child = match host {
            Host::Threads => server::spawn(theirs, None).map(|_| None)?,
            Host::Processes { program, arguments } => {
                let mut command = Command::new(program);
                if let Some(name) = std::env::args_os().next() {
                    command.arg0(name);
                }
                // Pass on only `LD_LIBRARY_PATH`, which the program may need to start.
                let library_path =
                    std::env::var_os("LD_LIBRARY_PATH").map(|it| ("LD_LIBRARY_PATH", it));
                (command
                    .args(arguments)
                    .env_clear()
                    .env("TZ", "UTC")
                    .envs(library_path))
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                // A separate process group, so that Ctrl-C does not kill engines while the node
                // finishes commands.
                .process_group(0);
                Some(command.spawn()?)
            }
        };
        Ok(Self {
            socket: BufReader::new(ours),
            child,
        })
    }

    pub(crate) fn round_trip(&mut self, request: &Request<'_>) -> io::Result<Reply> {
        protocol::write(self.socket.get_ref(), request)?;
        let timeout = Timespec::try_from(SHORT_WAIT).unwrap_or_default();
        let mut socket = [PollFd::new(self.socket.get_ref(), PollFlags::IN)];
        match poll(&mut socket, Some(&timeout)) {
            Ok(1..) => protocol::read(&mut self.socket),
            _ => blocking(|| protocol::read(&mut self.socket)),
        }
    }

    /// Kills an unresponsive engine. Returns whether its watchdog had already ended it.
    pub(crate) fn exceeded_cpu_limit(mut self) -> bool {
        blocking(|| self.kill()) == Some(EXIT_CPU_LIMIT)
    }

    /// Returns the exit code, if the process had ended by itself.
    fn kill(&mut self) -> Option<i32> {
        let mut child = self.child.take()?;
        // `kill` fails only if the process is gone.
        let _gone = child.kill();
        child.wait().ok()?.code()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.kill();
    }
}
