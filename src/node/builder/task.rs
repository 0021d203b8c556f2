//! Runs an application's tasks. Unlike the node's own, one that fails is started again, and the node goes on.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use phalanx_base::telemetry::user_code::{Failure, Monitor};
use phalanx_base::util::Backoff;
use phalanx_http::{App, serving_checks};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::application::AnyError;
use crate::client::Client;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Tells a [task](super::NodeBuilder::task) that its node is stopping.
#[derive(Debug, Clone)]
pub struct Stop(watch::Receiver<bool>);

impl Stop {
    /// Completes once the node is stopping. Safe to cancel.
    pub async fn requested(&self) {
        // An error means that the node is gone.
        let mut requested = self.0.clone();
        drop(requested.wait_for(|is_requested| *is_requested).await);
    }

    /// Whether the node is stopping.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.0.has_changed().is_err() || *self.0.borrow()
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
    async fn supervise(self, monitor: Arc<Monitor>, app: Arc<App>, client: Client, stop: Stop) {
        while !is_ready(&app) {
            if stop.is_requested_within(READY_POLL_INTERVAL).await {
                return;
            }
        }
        let mut backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        loop {
            let started = Instant::now();
            // In a block, because the closure may panic before it has made its future.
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
    pub(super) fn start(tasks: Vec<Task>, app: &Arc<App>, client: &Client) -> Self {
        let stop = watch::Sender::new(false);
        let start = |task: Task| {
            let (name, monitor) = (task.name, Arc::new(Monitor::new(task.name)));
            let (app, stop) = (Arc::clone(app), Stop(stop.subscribe()));
            let supervised = task.supervise(Arc::clone(&monitor), app, client.clone(), stop);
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
                let detail = "it did not return after `Stop`, and was cancelled";
                monitor.report(Failure::Timeout, name, &detail);
                handle.abort();
            }
        }
    }
}
