//! Runs a node as a process: the runtime, signals and the exit code.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::Settings;
use tokio::sync::mpsc;

use super::NodeBuilder;
use crate::node::NodeError;
use crate::node::care::restart;
use crate::node::process::notify::{Newcomer, Notifier};
use crate::node::process::prerequisites;
use crate::node::process::signals::Signals;

/// The exit code after a background task panics, matching Rust's for a main-thread panic.
const EXIT_PANICKED: u8 = 101;
/// Extra shutdown time after a panic, beyond the grace period. It is limited because the shutdown may otherwise wait
/// forever for the task that panicked.
const PANIC_STOP_MARGIN: Duration = Duration::from_secs(5);

/// How a node stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stopped {
    /// All requests were answered, and all writes are on disk.
    Gracefully,
    /// The node stopped without finishing its shutdown, after a second signal or a timeout that followed a
    /// panic.
    Immediately,
    /// The node stopped itself gracefully, to restart and rebuild the index.
    ToRestart,
}

impl NodeBuilder {
    /// Runs the node until SIGTERM or SIGINT. It starts the runtime, logs errors and
    /// returns the exit code. To rebuild a damaged index, it re-executes the program with the same arguments.
    ///
    /// Startup waits until a network interface has each listen address. If `/etc/fstab` lists a volume for the data
    /// directory, it also waits until that is mounted. SIGHUP does not stop the node. systemd's `Type=notify` is
    /// supported.
    pub(crate) fn run(self, settings: Settings) -> ExitCode {
        restart::allow();
        let outcome = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .on_thread_start(phalanx_journal::mark_runtime_thread)
            .build()
            .map_err(NodeError::Runtime)
            .and_then(|runtime| {
                let stopped = runtime.block_on(self.run_supervised(settings));
                // Shut the runtime down explicitly. Dropping it would wait for blocking tasks, such as a slow
                // DNS lookup.
                if matches!(stopped, Ok(Stopped::Immediately)) {
                    runtime.shutdown_background();
                } else {
                    runtime.shutdown_timeout(Duration::from_secs(1));
                }
                match stopped {
                    Ok(Stopped::ToRestart) => Err(NodeError::Runtime(restart::replace_process())),
                    stopped => stopped,
                }
            });
        phalanx_journal::prepare_for_exit();
        match outcome {
            Ok(_) => ExitCode::SUCCESS,
            Err(error) => {
                tracing::error!(%error, "the node is stopping");
                if !tracing::enabled!(tracing::Level::ERROR) {
                    // With `log.level = "off"` nothing else reports the error.
                    writeln!(
                        io::stderr().lock(),
                        "phalanx: the node is stopping: {error}"
                    )
                    .ok();
                }
                match error {
                    NodeError::Panic(_) => ExitCode::from(EXIT_PANICKED),
                    _ => ExitCode::FAILURE,
                }
            }
        }
    }

    /// Runs the node. If a task panics, even during startup or shutdown, the node gets a limited time to stop. The
    /// panic is then returned as the error.
    async fn run_supervised(self, settings: Settings) -> Result<Stopped, NodeError> {
        let tasks = Tasks::default();
        let limit = Duration::from_millis(settings.node.shutdown_grace_ms) + PANIC_STOP_MARGIN;
        let overdue = async {
            tasks.panicked().await;
            tokio::time::sleep(limit).await;
        };
        let stopped = tokio::select! {
            stopped = tasks.scope(self.run_until_stopped(settings)) => stopped,
            () = overdue => Ok(Stopped::Immediately),
        };
        tasks
            .first_panic()
            .map_or(stopped, |panic| Err(panic.into()))
    }

    async fn run_until_stopped(mut self, mut settings: Settings) -> Result<Stopped, NodeError> {
        // Install the signal handlers first, because a partly started node may already be serving and must stop
        // gracefully.
        let file = self.settings_file.take();
        let loaded = file.as_ref().map(|it| it.loaded.clone());
        let mut signals = Signals::listen(file).map_err(NodeError::Runtime)?;
        let notifier = Notifier::from_environment();
        let stop_limit = Duration::from_millis(settings.node.shutdown_grace_ms) + PANIC_STOP_MARGIN;
        let samples = self.samples;
        let preparing = async {
            prerequisites::wait(&settings, &notifier).await;
            notifier.status("starting");
            Self::inherit(samples, &mut settings).await
        };
        let facts = tokio::select! {
            facts = preparing => facts?,
            signal = signals.next() => {
                tracing::info!(signal, "asked to stop");
                return Ok(Stopped::Gracefully);
            }
        };
        if let Some(loaded) = loaded {
            loaded.fit_inherited_shards(&mut settings);
        }
        let newcomer = Newcomer::of(&settings);
        let data_dir = settings.node.data_dir.clone();
        let mut restarts = false;
        let mut starting = Box::pin(self.launch(settings, facts));
        let mut started = tokio::select! {
            node = &mut starting => Some(node?),
            signal = signals.next() => {
                tracing::info!(signal, "asked to stop while starting; will stop once startup completes");
                None
            }
        };
        let mut refused = None;
        if let Some(node) = &mut started {
            let mut refusals = std::mem::replace(&mut node.refusals, mpsc::unbounded_channel().1);
            tokio::select! {
                Some(failure) = refusals.recv() => refused = Some(failure),
                signal = signals.next() => {
                    tracing::info!(signal, "asked to stop");
                    notifier.stopping(stop_limit);
                }
                never = notifier.follow(node, newcomer) => match never {},
                displaced = node.displaced() => return Err(displaced),
                _ = node.panicked() => {}
                () = restart::needed(&data_dir) => restarts = true,
            }
        }
        let stopping = async {
            let node = match started {
                Some(node) => node,
                None => starting.await?,
            };
            let stopped = node.shutdown().await;
            refused.map_or(stopped, Err)
        };
        tokio::select! {
            stopped = stopping => match stopped {
                _ if restarts => Ok(Stopped::ToRestart),
                stopped => stopped.map(|()| Stopped::Gracefully),
            },
            _ = signals.next() => {
                tracing::warn!("received a signal during the shutdown; stopping at once");
                Ok(Stopped::Immediately)
            }
        }
    }
}
