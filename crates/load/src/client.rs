//! One client: a connection and its request loop.
//!
//! Latency is measured from the actual send time in a closed loop, and from the scheduled one in an
//! open loop. Requests are never retried; a broken connection is counted and replaced.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use super::connection::{Connection, ExchangeError};
use super::pacer::Schedule;
use super::plan::Plan;
use super::response::Head;
use super::route::Directory;
use super::stats::{Live, Stats, is_success};
use super::workload::{Kind, Next, Workload};

/// A pause after a failure to connect, so that a server that is gone is not hammered.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(20);

/// Only one in this many replies is checked for a leader hint, to save the generator's CPU time.
const REPLIES_PER_HINT: u64 = 16;

/// The start and end times of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    /// When the warm-up starts.
    pub(super) start: Instant,
    /// When the warm-up ends and recording starts.
    pub(super) measure_from: Instant,
    /// When the run ends. No request starts at or after this time.
    pub(super) end: Instant,
}

/// One client's state.
#[derive(Debug)]
pub(crate) struct Client {
    plan: Arc<Plan>,
    live: Arc<Live>,
    /// Shared by the clients of one thread, hence never contended.
    stats: Arc<Mutex<Stats>>,
    window: Window,
    workload: Workload,
    directory: Option<Arc<Directory>>,
    replies: u64,
    /// One connection per target, opened lazily.
    connections: Vec<Option<Connection>>,
}

impl Client {
    /// A client that is not connected yet.
    pub(super) fn new(
        plan: Arc<Plan>,
        directory: Option<Arc<Directory>>,
        live: Arc<Live>,
        stats: Arc<Mutex<Stats>>,
        window: Window,
        number: usize,
    ) -> Self {
        let workload = Workload::new(Arc::clone(&plan), directory.clone(), number);
        let connections = plan.targets.iter().map(|_| None).collect();
        Self {
            plan,
            live,
            stats,
            window,
            workload,
            directory,
            replies: 0,
            connections,
        }
    }

    /// Runs a closed loop: sends each request as soon as the previous one has finished, until the window ends.
    pub(super) async fn run_closed(mut self) {
        sleep_until(self.window.start).await;
        let mut now = Instant::now();
        while now < self.window.end {
            now = self.request(now, now).await;
        }
    }

    /// Sends requests as the schedule releases them, until it closes.
    pub(super) async fn run_open(mut self, schedule: Arc<Schedule>) {
        while let Some(intended) = schedule.next().await {
            let now = Instant::now();
            if intended >= self.window.measure_from {
                self.stats
                    .lock()
                    .late(now.saturating_duration_since(intended));
            }
            self.request(intended, now).await;
        }
    }

    /// Sends one request, measuring latency from `intended`. Returns the time at which the request finished.
    async fn request(&mut self, intended: Instant, begun: Instant) -> Instant {
        let recorder = Recorder {
            live: &self.live,
            stats: &self.stats,
            intended,
            measured: intended >= self.window.measure_from,
        };
        let time_limit = self.plan.args.timeout;
        let Some(next) = self.workload.next() else {
            return self.window.end;
        };
        let (Some(slot), Some(target)) = (
            self.connections.get_mut(next.target),
            self.plan.targets.get(next.target),
        ) else {
            return self.window.end;
        };
        let mut connection = match slot.take() {
            Some(connection) => connection,
            None => match Connection::open(target, time_limit).await {
                Ok(connection) => connection,
                Err(error) => {
                    recorder.did_not_connect(&error);
                    if let Some(directory) = &self.directory {
                        directory.avoid(next.target);
                    }
                    sleep(RECONNECT_BACKOFF).await;
                    return Instant::now();
                }
            },
        };
        recorder.sent(&next);
        match connection.exchange(next.bytes, begun).await {
            Ok(head) => {
                let now = Instant::now();
                recorder.answered(next.kind, head, connection.body(), now);
                if self.replies.is_multiple_of(REPLIES_PER_HINT)
                    && let Some(directory) = &self.directory
                {
                    directory.learn(connection.head());
                }
                self.replies += 1;
                if !head.close {
                    *slot = Some(connection);
                }
                now
            }
            Err(error) => {
                recorder.record_failure(&error);
                Instant::now()
            }
        }
    }
}

/// Records the start and outcome of one request.
struct Recorder<'a> {
    live: &'a Live,
    stats: &'a Mutex<Stats>,
    intended: Instant,
    measured: bool,
}

impl Recorder<'_> {
    fn sent(&self, next: &Next<'_>) {
        self.stats.lock().sent(next.target, self.measured);
    }

    fn answered(&self, kind: Kind, head: Head, body: &[u8], now: Instant) {
        if is_success(head.status) {
            self.live.count(kind);
        } else {
            self.live.count_other();
        }
        if self.measured {
            let latency = now.saturating_duration_since(self.intended);
            let mut stats = self.stats.lock();
            stats.reply(kind, head.status, body, latency, now);
        }
    }

    fn did_not_connect(&self, error: &ExchangeError) {
        self.live.count_other();
        if self.measured {
            let mut stats = self.stats.lock();
            stats.did_not_connect(error.name(), Instant::now());
        }
    }

    fn record_failure(&self, error: &ExchangeError) {
        self.live.count_other();
        if self.measured {
            self.stats
                .lock()
                .record_failure(error.name(), Instant::now());
        }
    }
}
