//! Prepares the aggregates before the measurement.
//!
//! An aggregate is ready when its first command succeeds or the domain reports that it was ready
//! already. Refusals from a starting or busy server are retried. Any other failure aborts the run,
//! because measuring unprepared aggregates is meaningless.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::connection::{Connection, ExchangeError};
use super::plan::Plan;
use super::response::json_text;
use super::run::BenchError;
use super::stats::{Live, is_success};
use super::target::Target;
use super::template::Template;

const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Waits until `--view` has caught up on every target, since reading an unwritten row gives 404. Gives up after
/// `--timeout`, because other writers may keep the lag above zero.
pub(super) async fn await_view(plan: &Plan) {
    let caught_up = async {
        for target in &plan.targets {
            while is_view_behind(plan, target).await.unwrap_or(false) {
                sleep(RETRY_BACKOFF).await;
            }
        }
    };
    let _either = timeout(plan.args.timeout, Box::pin(caught_up)).await;
}

/// Whether `--view` still lags on `target`; a 503 counts as lagging. `None` if the request fails or the reply has no
/// lag field. Such failures are left for the measurement to report.
async fn is_view_behind(plan: &Plan, target: &Target) -> Option<bool> {
    let mut connection = Connection::open(target, plan.args.timeout).await.ok()?;
    let mut read = plan.read(target);
    let exchange = connection.exchange(read.patch(0, 0, 0), Instant::now());
    if exchange.await.ok()?.status == 503 {
        return Some(true);
    }
    let reply: serde_json::Value = serde_json::from_slice(connection.body()).ok()?;
    Some(reply.pointer("/lag/events")?.as_u64()? > 0)
}

/// The aggregates that still need preparing, shared by all clients.
#[derive(Debug)]
pub(crate) struct Setup {
    plan: Arc<Plan>,
    live: Arc<Live>,
    next: AtomicU64,
}

/// How an attempt ended.
enum Attempt {
    /// The command took effect.
    Done,
    /// The domain rejected the setup command, which means that the aggregate was already prepared.
    DoneBefore,
    /// A retryable failure, with its reason.
    Again(String),
}

impl Setup {
    pub(super) fn new(plan: Arc<Plan>, live: Arc<Live>) -> Arc<Self> {
        Arc::new(Self {
            plan,
            live,
            next: AtomicU64::new(0),
        })
    }

    /// One client's share of the work: takes aggregates until none is left.
    pub(super) async fn work(self: Arc<Self>, client: usize) -> Result<(), BenchError> {
        let Some(target) = self.plan.target_of(client) else {
            return Ok(());
        };
        let mut templates = self.plan.setup(target);
        let mut connection = None;
        loop {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= self.plan.args.aggregates || templates.is_empty() {
                return Ok(());
            }
            for template in &mut templates {
                if !self
                    .until_done(target, template, number, &mut connection)
                    .await?
                {
                    break;
                }
            }
            self.live.prepared.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Retries a setup command until it succeeds. Returns `false` if the aggregate had already been prepared.
    async fn until_done(
        &self,
        target: &Target,
        template: &mut Template,
        number: u64,
        connection: &mut Option<Connection>,
    ) -> Result<bool, BenchError> {
        let deadline = Instant::now() + self.plan.args.timeout;
        loop {
            let reason = match self.attempt(target, template, number, connection).await? {
                Attempt::Done => return Ok(true),
                Attempt::DoneBefore => return Ok(false),
                Attempt::Again(reason) => reason,
            };
            if Instant::now() >= deadline {
                return Err(BenchError::Setup { number, reason });
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    async fn attempt(
        &self,
        target: &Target,
        template: &mut Template,
        number: u64,
        slot: &mut Option<Connection>,
    ) -> Result<Attempt, BenchError> {
        let again = |error: &ExchangeError| Ok(Attempt::Again(error.to_string()));
        let mut connection = match slot.take() {
            Some(connection) => connection,
            None => match Connection::open(target, self.plan.args.timeout).await {
                Ok(connection) => connection,
                Err(error) => return again(&error),
            },
        };
        let head = match connection
            .exchange(template.patch(number, 100, 0), Instant::now())
            .await
        {
            Ok(head) => head,
            Err(error) => return again(&error),
        };
        let body = String::from_utf8_lossy(connection.body()).into_owned();
        if !head.close {
            *slot = Some(connection);
        }
        match head.status {
            status if is_success(status) => Ok(Attempt::Done),
            422 if json_text(body.as_bytes(), "code") == Some("command-rejected") => {
                Ok(Attempt::DoneBefore)
            }
            503 | 504 | 429 => Ok(Attempt::Again(format!("status {}: {body}", head.status))),
            status => Err(BenchError::Setup {
                number,
                reason: format!("status {status}: {body}"),
            }),
        }
    }
}
