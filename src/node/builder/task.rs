//! Runs an application's tasks. Unlike the node's internal tasks, they are restarted on failure.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::telemetry::user_code::{Failure, Monitor};
use phalanx_base::timeline::{Mode, Timeline};
use phalanx_base::util::Backoff;
use phalanx_http::{App, serving_checks};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::application::AnyError;
use crate::client::Client;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);
const CANCELLED: &str =
    "the task was cancelled, because it did not return in time after being asked to stop";

/// Tells a [task](super::NodeBuilder::task) that its node is stopping, or that its cluster has been sealed.
#[derive(Debug, Clone)]
pub struct Stop {
    shutdown: watch::Receiver<bool>,
    /// The cluster's mode. The task started in `Mode::Serving`, so any change means that the cluster was sealed,
    /// even if it has been unsealed since.
    mode: watch::Receiver<Mode>,
}

impl Stop {
    /// Completes once the task should return. Safe to cancel.
    pub async fn requested(&self) {
        tokio::select! {
            () = self.shutting_down() => {}
            () = self.sealed() => {}
        }
    }

    /// Whether the task should return.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.is_shutting_down() || self.mode.has_changed().unwrap_or(true)
    }

    fn is_shutting_down(&self) -> bool {
        self.shutdown.has_changed().is_err() || *self.shutdown.borrow()
    }

    async fn shutting_down(&self) {
        // `wait_for` fails if the node was dropped, which also counts as a shutdown.
        let mut shutdown = self.shutdown.clone();
        drop(shutdown.wait_for(|is_requested| *is_requested).await);
    }

    async fn sealed(&self) {
        let mut mode = self.mode.clone();
        let _gone = mode.changed().await;
    }

    async fn is_requested_within(&self, pause: Duration) -> bool {
        timeout(pause, self.requested()).await.is_ok()
    }
}

type Run = Box<dyn Fn(Client, Stop) -> BoxFuture<'static, Result<(), AnyError>> + Send + Sync>;

pub(super) struct Task {
    pub(super) name: &'static str,
    pub(super) run: Run,
}

impl Task {
    /// Runs the task while the cluster is serving. If the cluster is sealed, the task has `grace` to return.
    async fn supervise(
        self,
        monitor: Arc<Monitor>,
        app: Arc<App>,
        client: Client,
        mut stop: Stop,
        grace: Duration,
    ) {
        while !stop.is_shutting_down() {
            let mode = *stop.mode.borrow_and_update();
            if mode != Mode::Serving || !is_ready(&app) {
                let _due = timeout(READY_POLL_INTERVAL, stop.shutting_down()).await;
                continue;
            }
            let overdue = async {
                stop.sealed().await;
                sleep(grace).await;
            };
            tokio::select! {
                () = self.run_with_retries(&monitor, &client, &stop) => {}
                () = overdue => monitor.report(Failure::Timeout, self.name, &CANCELLED),
            }
            if !stop.is_requested() {
                return;
            }
        }
    }

    /// Retries the task until it succeeds. A stop request takes effect between attempts.
    async fn run_with_retries(&self, monitor: &Monitor, client: &Client, stop: &Stop) {
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        loop {
            let started = Instant::now();
            // Call the closure inside the async block, so that its panics are caught too.
            let attempt = pin!(async { (self.run)(client.clone(), stop.clone()).await });
            match monitor.run(self.name, attempt).await {
                Some(Ok(())) => return,
                Some(Err(error)) => monitor.report(Failure::Error, self.name, &error),
                None => {}
            }
            if started.elapsed() > MAX_PAUSE {
                backoff.reset();
            }
            if stop.is_requested_within(backoff.next()).await {
                return;
            }
        }
    }
}

fn is_ready(app: &App) -> bool {
    let checks = serving_checks(app);
    checks.iter().all(|(_, result)| result.is_ok())
}

#[derive(Debug, Default)]
pub(super) struct RunningTasks {
    stop: watch::Sender<bool>,
    running: Vec<(&'static str, Arc<Monitor>, JoinHandle<()>)>,
}

impl RunningTasks {
    pub(super) fn start(
        tasks: Vec<Task>,
        app: &Arc<App>,
        client: &Client,
        timeline: &Timeline,
        grace: Duration,
    ) -> Self {
        let stop = watch::Sender::new(false);
        let start = |task: Task| {
            let (name, monitor) = (task.name, Arc::new(Monitor::new(task.name)));
            let (shutdown, mode) = (stop.subscribe(), timeline.watch_mode());
            let (app, stop) = (Arc::clone(app), Stop { shutdown, mode });
            let supervised = task.supervise(Arc::clone(&monitor), app, client.clone(), stop, grace);
            (name, monitor, tokio::spawn(supervised))
        };
        let running = tasks.into_iter().map(start).collect();
        Self { stop, running }
    }

    pub(super) fn request_stop(&self) {
        self.stop.send_replace(true);
    }

    pub(super) async fn finish(self, deadline: Instant) {
        for (name, monitor, mut handle) in self.running {
            if timeout_at(deadline, &mut handle).await.is_err() {
                monitor.report(Failure::Timeout, name, &CANCELLED);
                handle.abort();
            }
        }
    }
}
