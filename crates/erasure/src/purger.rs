//! Carries out the purges of one shard, on its leader.
//!
//! All state is derived from the log and every step is idempotent, so a new leader resumes the purge. The task
//! sleeps while there is nothing to purge.

use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::{Feed as _, Journal as _};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_base::util::Backoff;
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_cluster::effects::client::unreadable;
use phalanx_journal::LastPurge;
use tokio::time::Instant;

use super::awaiting::Awaiting;
use super::completion::{self, ANSWER_TIMEOUT};
use super::listing::Listing;
use super::metrics::ShardGauges;
use super::request::{self, RequestCommand, RequestState};
use super::service::{COMMAND_TIMEOUT, Service};
use super::{client, schedules};

/// Backoff while aggregates wait for their effects to finish.
const LISTING_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));
/// Backoff for polling the members and the backup.
const CHECK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Paces the retries of one step.
#[derive(Debug)]
struct Attempts {
    backoff: Backoff,
    next: Instant,
}

impl Attempts {
    fn new(backoff: Backoff) -> Self {
        let next = Instant::now();
        Self { backoff, next }
    }

    /// Whether an attempt is due; if so, schedules the next.
    fn begin(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.next;
        if is_due {
            self.next = now + self.backoff.next();
        }
        is_due
    }
}

/// This leader's progress on the current `RequestState`.
#[derive(Debug)]
struct Run {
    request: RequestState,
    known_since: Instant,
    /// The result of [`schedules::erase_all`], once it has run.
    dependencies: Option<Vec<Position>>,
    is_listed: bool,
    listings: Attempts,
    checks: Attempts,
    oldest: Oldest,
}

/// The oldest erasure that is not part of the running purge.
#[derive(Debug, Clone, Copy)]
enum Oldest {
    Unknown,
    /// The last search found no erasure outside the running purge. Holds the number of streams that were awaiting a
    /// purge at the time.
    NoneAmong(u64),
    /// The erasure time, in Unix microseconds.
    At(i64),
}

impl Run {
    fn new(request: RequestState) -> Self {
        Self {
            request,
            known_since: Instant::now(),
            dependencies: None,
            is_listed: false,
            listings: Attempts::new(LISTING_BACKOFF),
            checks: Attempts::new(CHECK_BACKOFF),
            oldest: Oldest::Unknown,
        }
    }
}

#[derive(Debug)]
struct Purger<'a> {
    service: &'a Service,
    leadership: &'a Leadership,
    shard: ShardId,
    run: Run,
    /// The shard's committed position and its last purge record at the time `run.request` was last loaded.
    read_at: (u64, Option<LastPurge>),
}

/// Runs the shard's purger until cancelled. While there is work, it performs one purge step on each timer tick.
pub(super) async fn run(service: &Service, leadership: &Leadership) {
    let shard = leadership.shard();
    let mut purger = Purger {
        service,
        leadership,
        shard,
        run: Run::new(RequestState::default()),
        read_at: (0, None),
    };
    let (gauges, throttle) = (ShardGauges::new(shard), LogThrottle::default());
    let Some(mut erasures) = service.journal.watch_erasures(shard) else {
        return;
    };
    let mut ticks = service.ticks.clone();
    loop {
        erasures.mark_unchanged();
        if purger.is_idle() {
            gauges.set(0, 0);
            if erasures.changed().await.is_err() {
                return;
            }
        }
        ticks.next().await;
        let awaiting = service.journal.purge_progress(shard).awaiting;
        if let Err(failure) = Box::pin(purger.step(awaiting)).await
            && throttle.should_log("failed")
        {
            phalanx_base::warn!(shard, %failure, "a purge cannot continue; retrying");
        }
        let now_us = service.clock.now().as_microsecond();
        let since_us = purger.run.request.since_us.unwrap_or(now_us);
        gauges.set(awaiting, now_us.saturating_sub(since_us));
    }
}

impl Purger<'_> {
    /// Whether there is no work. The cached purge request need not be reloaded: a new purge would show up in the
    /// journal, either as streams waiting to be purged or as a new purge record.
    fn is_idle(&self) -> bool {
        let journal = &self.service.journal;
        journal.purge_progress(self.shard).awaiting == 0
            && !self.run.request.is_running()
            && journal.last_purge(self.shard) == self.read_at.1
    }

    async fn step(&mut self, awaiting: u64) -> Result<(), Failure> {
        self.read_request().await?;
        // Do not return an error from `advance` yet: a purge that is stuck must not keep the next purge from starting.
        let advanced = match self.run.request.is_running() {
            true => self.advance().await,
            false => Ok(()),
        };
        let router = &self.service.router;
        let is_possible = router.require_format(erasure::FORMAT, "a purge").is_ok();
        if awaiting > 0 && is_possible && self.has_interval_passed(awaiting).await? {
            // Purge all shards together, so that views are rebuilt only once.
            client::purge_now(router, COMMAND_TIMEOUT).await?;
        }
        advanced
    }

    async fn read_request(&mut self) -> Result<(), Failure> {
        let (journal, shard) = (&self.service.journal, self.shard);
        // Read `last_purge` first, so that the committed position read next is at or after that purge record.
        let last_purge = journal.last_purge(shard);
        let now_at = (journal.committed_position(shard), last_purge);
        if now_at == self.read_at {
            return Ok(());
        }
        let indexed = journal.wait_indexed(shard, now_at.0);
        indexed.await.map_err(unreadable)?;
        let request = request::load(self.service, shard).await?;
        if request != self.run.request {
            self.run = Run::new(request);
        }
        self.read_at = now_at;
        Ok(())
    }

    async fn advance(&mut self) -> Result<(), Failure> {
        let (service, shard) = (self.service, self.shard);
        if !self.run.is_listed && self.run.listings.begin() {
            self.list().await?;
        }
        if !self.run.checks.begin() {
            return Ok(());
        }
        let obstacles = completion::obstacles(service, shard, u64::MAX, ANSWER_TIMEOUT).await?;
        if obstacles.is_empty() && self.run.is_listed {
            let through = self.run.request.through;
            request::send(service, shard, RequestCommand::End { through }).await?;
            crash_point!("erasure::ended");
            phalanx_base::info!(shard, "the purge is complete");
            // Reset this purge's progress now. `read_request` would not reset it if the next request were identical.
            self.run = Run::new(self.run.request);
        }
        Ok(())
    }

    async fn list(&mut self) -> Result<(), Failure> {
        let (service, leadership, run) = (self.service, self.leadership, &mut self.run);
        service.router.require_format(erasure::FORMAT, "a purge")?;
        if run.dependencies.is_none() {
            let erased = schedules::erase_all(service, leadership, &run.request, run.known_since);
            run.dependencies = Some(Box::pin(erased).await?);
        }
        let dependencies = run.dependencies.clone().unwrap_or_default();
        let mut listing = Listing::new(service, leadership, dependencies);
        listing.add_schedules().await?;
        let blocked = listing.add_aggregates(&run.request).await?;
        let listed = listing.finish().await?;
        run.is_listed = blocked == 0;
        if listed > 0 {
            phalanx_base::info!(
                shard = self.shard,
                listed,
                blocked,
                "purging erased aggregates"
            );
            (run.checks, run.oldest) = (Attempts::new(CHECK_BACKOFF), Oldest::Unknown);
        }
        Ok(())
    }

    async fn has_interval_passed(&mut self, awaiting: u64) -> Result<bool, Failure> {
        match self.run.oldest {
            Oldest::At(_) => {}
            Oldest::NoneAmong(count) if count == awaiting => {}
            Oldest::NoneAmong(_) | Oldest::Unknown => self.run.oldest = self.find_oldest().await?,
        }
        let Oldest::At(erased_us) = self.run.oldest else {
            return Ok(false);
        };
        let now_us = self.service.clock.now().as_microsecond();
        Ok(now_us.saturating_sub(erased_us) >= self.service.interval_us)
    }

    async fn find_oldest(&self) -> Result<Oldest, Failure> {
        let mut awaiting = Awaiting::new(&self.service.journal, self.shard);
        let (mut count, mut oldest_us) = (0, None);
        while let Some(page) = awaiting.next_page().await? {
            count += page.len() as u64;
            let waiting = page.iter().filter(|it| !self.run.request.includes(it));
            oldest_us = waiting.map(|it| it.time_us).chain(oldest_us).min();
        }
        Ok(oldest_us.map_or(Oldest::NoneAmong(count), Oldest::At))
    }
}
