//! Elects the node that writes a shared read-model database, and runs this node as writer or
//! non-writer.
//!
//! ```text
//!            the lock is free                     the session breaks, a transaction fails
//! follow ----------------------> write (projectors run) ------------------------------> follow
//!   |  polls the offsets                               another node asks for the lock
//!   '--> away: the database cannot be read; retried with exponential backoff
//! ```
//!
//! A non-writer polls the views' offsets. It polls often while a query is waiting
//! for a position, and rarely otherwise. All waiting queries share one poll. A notification per commit would avoid
//! polling, but PostgreSQL serializes all commits that notify, and a lost notification would still need a poll.
//!
//! The same failure is logged at most once a minute. Invariant: this node runs projectors only while it holds the
//! writer lock, or for the shards that the writer has [lent](super::lender) to it.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, FeedCursor};
use phalanx_answers::projections::StoreRole;
use phalanx_base::util::Backoff;
use sqlx::postgres::PgConnection;
use tokio::time::Instant;

use super::borrower::Borrower;
use super::history_check::HistoryCheck;
use super::lender::Lender;
use super::polling::{PolledMetadata, poll_metadata};
use super::purge::Purger;
use crate::pipeline::plan::Planned;
use crate::pipeline::work::Control;
use crate::query::views::Shared;
use crate::state::demand::LockDemandGuard;
use crate::state::entry::Rebuild;
use crate::state::error::{OperationError, StoreError};
use crate::state::lag::Reached;
use crate::store::postgres::server::{Owner, ShardEnd, WriterLock, is_schema_missing};
use crate::store::postgres::session::{Connector, narrow_encoding};

/// How often the writer polls for other nodes' requests.
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How often an idle non-writer node polls and tries to take the writer lock.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// After releasing the writer lock, a node waits this long before competing again.
const HANDOVER_DELAY: Duration = Duration::from_secs(3);

/// How long the writer lock must have been free before it is taken by a node whose view versions are older than those
/// in the database.
const OLDER_VERSION_DELAY: Duration = Duration::from_secs(30);

/// How long an operation waits for the writer lock.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(8);

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// The backoff resets after this long without a failure.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10);

/// How often the same failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How often a new node checks whether it belongs to a cluster.
const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Tells whether this node belongs to a cluster yet.
pub trait Membership: Debug + Send + Sync {
    /// Whether the node has bootstrapped or joined a cluster.
    fn has_cluster(&self) -> bool;
}

/// Competes for the writer lock and switches this node between writer and non-writer.
pub(crate) struct WriterElection {
    shared: Arc<Shared>,
    connector: Connector,
    /// How often the database is polled while a query is waiting for a view to reach a position.
    interval: Duration,
    /// This node's name in the database.
    node: String,
    /// The cluster that the database must belong to.
    owner: Owner,
    /// Cached fingerprints of each shard's first record.
    firsts: Vec<Option<String>>,
    history: HistoryCheck,
    purger: Purger,
    borrower: Borrower,
    connection: Option<PgConnection>,
    /// The name of the database's character encoding, if that encoding cannot represent all of Unicode.
    narrow_encoding: Option<String>,
    streak: FailureStreak,
    /// This node does not compete for the writer lock before this time.
    yield_lock_until: Instant,
    next_lock_attempt: Instant,
    /// Whether this node started projectors as the writer, and has not stopped them yet.
    runs_projectors: bool,
    /// When this node first found the writer lock free but was not yet allowed to take it. See `OLDER_VERSION_DELAY`.
    free_since: Option<Instant>,
}

/// Consecutive failures, and when they were last logged.
#[derive(Debug, Default)]
struct FailureStreak {
    failures: u32,
    last: Option<Instant>,
    last_logged: Option<Instant>,
    is_ongoing: bool,
}

impl FailureStreak {
    /// Records a failure and returns the backoff.
    fn failed(&mut self, reason: &str) -> Duration {
        let now = Instant::now();
        if self
            .last
            .is_none_or(|last| now - last > BACKOFF_RESET_AFTER)
        {
            self.failures = 0;
        }
        self.last = Some(now);
        self.failures += 1;
        if !self.is_ongoing
            || self
                .last_logged
                .is_none_or(|last_logged| now - last_logged > LOG_INTERVAL)
        {
            self.last_logged = Some(now);
            self.is_ongoing = true;
            phalanx_base::warn!(
                reason,
                "the read-model database cannot be used; commands still work, but views are not \
                 updated"
            );
        }
        BACKOFF.after(self.failures)
    }

    /// Logs the recovery once failures have stopped for a while.
    fn succeeded(&mut self) {
        if self.is_ongoing
            && self
                .last
                .is_none_or(|last| last.elapsed() > BACKOFF_RESET_AFTER / 5)
        {
            self.is_ongoing = false;
            phalanx_base::info!("the read-model database is available again");
        }
    }
}

impl WriterElection {
    pub(crate) fn new(
        shared: Arc<Shared>,
        connector: Connector,
        interval: Duration,
        node: String,
        owner: Owner,
    ) -> Self {
        let now = Instant::now();
        let shards = shared.shards;
        Self {
            owner,
            firsts: (0..shards).map(|_| None).collect(),
            shared,
            connector,
            interval,
            node,
            history: HistoryCheck::default(),
            purger: Purger::new(),
            borrower: Borrower::new(),
            connection: None,
            narrow_encoding: None,
            streak: FailureStreak::default(),
            yield_lock_until: now,
            next_lock_attempt: now,
            runs_projectors: false,
            free_since: None,
        }
    }

    /// Runs until aborted.
    pub(crate) async fn run(self, membership: Option<Arc<dyn Membership>>) {
        // A new node does not know its timeline yet. If it claimed an empty database now, the restored cluster that it
        // later joins would refuse that database.
        while membership.as_ref().is_some_and(|it| !it.has_cluster()) {
            tokio::time::sleep(MEMBERSHIP_POLL_INTERVAL).await;
        }
        let lender = Lender::run(Arc::clone(&self.shared), self.node.clone(), self.interval);
        tokio::join!(Box::pin(lender), Box::pin(self.compete()));
    }

    async fn compete(mut self) {
        loop {
            let writes = self.shared.standing.is(StoreRole::Writing);
            if self.runs_projectors && !writes {
                // The writer lock was lost since the previous iteration.
                self.step_down().await;
            }
            let done = if writes {
                self.writer_round().await
            } else {
                self.follow().await
            };
            match done {
                Ok(()) => self.streak.succeeded(),
                Err(error) => {
                    self.connection = None;
                    self.step_down().await;
                    let state = match error {
                        StoreError::Foreign(_) => StoreRole::Away,
                        _ => self.shared.standing.now().state,
                    };
                    self.shared.standing.set_error(state, error.to_string());
                    let pause = self.streak.failed(&error.to_string());
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }

    async fn connect(&mut self) -> Result<PgConnection, StoreError> {
        let mut connection = Box::pin(self.connector.connect()).await?;
        let encoding = narrow_encoding(&mut connection).await?;
        if let Some(encoding) = encoding.as_ref().filter(|_| self.narrow_encoding.is_none()) {
            phalanx_base::warn!(
                "the read-model database uses the encoding {encoding}, so any text that it cannot \
                 store will stop all views; use a database with UTF8 encoding"
            );
        }
        self.narrow_encoding = encoding;
        Ok(connection)
    }

    async fn poll_metadata(&mut self) -> Result<PolledMetadata, StoreError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let seen = poll_metadata(&mut connection).await;
        // Drop the connection if the poll failed or the server is a PostgreSQL standby. A new connection may reach the
        // primary.
        let is_reusable = match &seen {
            Ok(seen) => !seen.is_in_recovery,
            Err(error) => is_schema_missing(error),
        };
        self.connection = is_reusable.then_some(connection);
        match (seen, &self.narrow_encoding) {
            // An encoding that cannot store all text is refused only for a new store. Existing tables keep working as
            // long as their text fits the encoding.
            (Err(error), Some(encoding)) if is_schema_missing(&error) => {
                Err(StoreError::Away(format!(
                    "the database's encoding is {encoding}; create a database with UTF8 encoding"
                )))
            }
            (seen, _) => seen,
        }
    }

    /// Polls the database. Also returns a shard, if any, whose view rows are not yet confirmed to match this node's
    /// log.
    async fn poll_and_check_history(
        &mut self,
    ) -> Result<(PolledMetadata, Option<ShardId>), StoreError> {
        let ends = self.ends().await;
        // After an error, the connection may lead to a different database, so earlier checks no longer count.
        let mut history = std::mem::take(&mut self.history);
        if self.shared.standing.is(StoreRole::Away) {
            history.distrust();
        }
        let seen = self.poll_metadata().await?;
        seen.check(&self.owner.to_string(), &ends)?;
        let unconfirmed = history.check(&*self.shared.feed, &seen.sources()).await;
        self.history = history;
        Ok((seen, unconfirmed?))
    }

    /// One iteration of the election loop while this node is the writer.
    async fn writer_round(&mut self) -> Result<(), StoreError> {
        let mut changes = self.shared.standing.subscribe();
        let lost = changes.wait_for(|stand| stand.state != StoreRole::Writing);
        // A timeout means that this node is still the writer.
        let lost = tokio::time::timeout(REQUEST_POLL_INTERVAL, lost)
            .await
            .is_ok();
        if lost {
            let reason = self.shared.standing.now().reason;
            let reason = reason.unwrap_or_else(|| "a transaction failed".to_owned());
            return Err(StoreError::Away(reason));
        }
        let ends = self.ends().await;
        let good = self
            .shared
            .writer
            .ask(|reply| Control::Ping { ends, reply });
        good.await.unwrap_or(Err(StoreError::Stopping))?;
        let builds = self
            .shared
            .entries
            .all()
            .into_iter()
            .map(|entry| entry.live());
        let written: Vec<_> = builds.map(|live| (live.id, Reached::now(&live))).collect();
        let seen = self.poll_metadata().await?;
        // Detect lost commits now, rather than at the next write.
        if !written.iter().all(|(id, at)| seen.reached(*id).covers(at)) {
            let reason = "the database has lost rows that this node wrote";
            return Err(StoreError::Away(reason.to_owned()));
        }
        self.history.trust(&seen.sources());
        self.apply_requests(&seen).await;
        let lock_requested = seen
            .lock_requester
            .as_ref()
            .is_some_and(|lock_requester| *lock_requester != self.node);
        let incomplete = self.shared.missing.load(Ordering::Relaxed) > 0;
        if lock_requested || incomplete {
            self.yield_lock_until = Instant::now() + HANDOVER_DELAY;
            phalanx_base::info!("another node now writes the read models");
            self.step_down().await;
        } else {
            Box::pin(self.purger.step(&self.shared)).await;
        }
        Ok(())
    }

    /// Applies the pauses and rebuilds that other nodes requested.
    async fn apply_requests(&self, seen: &PolledMetadata) {
        let _alone = self.shared.planning.lock().await;
        for entry in &self.shared.entries.all() {
            let name = entry.name;
            let paused = seen.paused.iter().any(|paused| paused == name);
            if *entry.paused.borrow() != paused {
                entry.paused.send_replace(paused);
            }
            if entry.rebuild.lock().is_some() || entry.is_withdrawn.load(Ordering::Relaxed) {
                continue;
            }
            let live = entry.live().id;
            let next = seen.building(&entry.definition(), self.shared.shards);
            if let Some(next) = next.filter(|next| next.id > live) {
                self.shared.start_rebuild(entry, Arc::new(next));
            }
        }
    }

    /// One iteration of the election loop while this node is not the writer.
    async fn follow(&mut self) -> Result<(), StoreError> {
        match self.poll_and_check_history().await {
            Ok((_, Some(shard))) => {
                let state = self.shared.standing.now().state;
                let reason = format!(
                    "the view rows from shard {shard} are not yet verified against this node's log"
                );
                // Retry without sleeping: `poll_and_check_history` has already waited for this node's log to catch up.
                self.shared.standing.set_error(state, reason);
                return Ok(());
            }
            Ok((seen, None)) => {
                seen.show(&self.shared).await;
                self.shared.standing.set_writer(seen.writer.clone());
                if !self.shared.standing.is(StoreRole::Following) {
                    self.shared.standing.set(StoreRole::Following);
                }
                self.borrower.offer(&self.shared, &self.node).await;
                self.borrower.follow(&self.shared, &seen).await;
            }
            Err(error) if is_schema_missing(&error) => {}
            Err(error) => {
                let reason = error.to_string();
                self.shared.standing.set_error(StoreRole::Away, reason);
                return Err(error);
            }
        }
        let demand = self.shared.lock_demand.as_ref();
        let wanted = demand.is_some_and(|demand| demand.count.load(Ordering::Relaxed) > 0);
        let now = Instant::now();
        let due = now >= self.next_lock_attempt && now >= self.yield_lock_until;
        if (due || wanted) && self.shared.missing.load(Ordering::Relaxed) == 0 {
            self.try_become_writer(wanted).await?;
        }
        if self.shared.standing.is(StoreRole::Writing) {
            return Ok(());
        }
        let shared = Arc::clone(&self.shared);
        if wanted {
            tokio::time::sleep(self.interval).await;
            return Ok(());
        }
        let news = async {
            match &shared.lock_demand {
                Some(demand) => demand.news.notified().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = tokio::time::sleep(IDLE_POLL_INTERVAL) => {}
            () = news => {}
            () = async {
                shared.writer.hurried().await;
                tokio::time::sleep(self.interval).await;
            } => {}
        }
        Ok(())
    }

    /// Tries to take the writer lock, and becomes the writer if that succeeds.
    async fn try_become_writer(&mut self, wanted: bool) -> Result<(), StoreError> {
        self.next_lock_attempt = Instant::now() + IDLE_POLL_INTERVAL;
        if wanted {
            let lock_requested = self
                .shared
                .writer
                .ask(|reply| Control::RequestLock { reply });
            lock_requested.await.unwrap_or(Err(StoreError::Stopping))?;
        }
        // Hold the `planning` lock only to read the generation, so that a slow database cannot block deployments.
        let shared = Arc::clone(&self.shared);
        let generation = *shared.planning.lock().await;
        let definitions = shared.entries.definitions();
        let ends = self.ends().await;
        let allow_older_version = self
            .free_since
            .is_some_and(|since| since.elapsed() > OLDER_VERSION_DELAY);
        let feed = Arc::clone(&self.shared.feed);
        let taken = self.shared.writer.ask(|reply| Control::AcquireLock {
            feed,
            ends,
            definitions,
            allow_older_version,
            reply,
        });
        match taken.await.unwrap_or(Err(StoreError::Stopping))? {
            (WriterLock::Held, planned) => {
                self.free_since = None;
                self.borrower.stop(&shared).await;
                let current = shared.planning.lock().await;
                if *current == generation {
                    self.write(planned);
                } else {
                    // A deployment changed the views while the writer lock was being acquired, so `planned` is out of
                    // date. Release the lock and try again.
                    self.next_lock_attempt = Instant::now();
                    shared
                        .writer
                        .ask(|reply| Control::ReleaseLock { reply })
                        .await;
                }
            }
            (WriterLock::Elsewhere, _) => {
                self.free_since = None;
                let state = self.shared.standing.now().state;
                self.shared.standing.set(state);
            }
            (WriterLock::NotYet(reason), _) => {
                self.free_since.get_or_insert_with(Instant::now);
                let state = self.shared.standing.now().state;
                self.shared.standing.set_error(state, reason);
            }
        }
        Ok(())
    }

    /// Becomes the writer. It must publish the view builds first, then set the `Writing` role, and only then start the
    /// projectors, because a failed projector is restarted only in that role.
    fn write(&mut self, planned: Vec<Planned>) {
        self.runs_projectors = true;
        self.purger = Purger::new();
        let mut begun = Vec::new();
        for planned in planned {
            let Some(entry) = self.shared.entries.get(planned.definition.name) else {
                continue;
            };
            entry.paused.send_replace(planned.paused);
            entry.swap(Arc::clone(&planned.live));
            if let Some(next) = &planned.next {
                Shared::reserve(&entry, next);
            }
            begun.push((entry, planned));
        }
        self.shared.standing.set(StoreRole::Writing);
        self.shared.standing.set_writer(Some(self.node.clone()));
        phalanx_base::info!("this node now writes the read models");
        for (entry, planned) in begun {
            self.shared.fill(&entry, &planned.live);
            if let Some(next) = planned.next {
                self.shared.spawn_rebuild(&entry, next);
            }
        }
    }

    /// Stops writing, whether this node still holds the writer lock or not.
    async fn step_down(&mut self) {
        self.runs_projectors = false;
        let _alone = self.shared.planning.lock().await;
        self.borrower.stop(&self.shared).await;
        self.shared.stop_all_projectors().await;
        if self.shared.standing.is(StoreRole::Writing) {
            let laid = self
                .shared
                .writer
                .ask(|reply| Control::ReleaseLock { reply });
            // Ignore a missing reply: it means that the writer task has stopped, and so holds no lock.
            let _gone = laid.await;
            self.shared.standing.set(StoreRole::Following);
        }
    }

    async fn ends(&mut self) -> Vec<ShardEnd> {
        let feed = &*self.shared.feed;
        let mut ends = Vec::new();
        for (shard, first) in (0..).zip(&mut self.firsts) {
            if first.is_none() {
                *first = first_record(feed, shard).await;
            }
            ends.push(ShardEnd {
                shard,
                first: first.clone(),
            });
        }
        ends
    }
}

/// Fingerprints a shard's history by the time and checksum of its first record.
async fn first_record(feed: &dyn Feed, shard: ShardId) -> Option<String> {
    let mut cursor = FeedCursor::after(shard, 0);
    let first = feed.fetch_committed(&mut cursor, 1).await.ok()?;
    let record = first.first()?;
    let sum = crc32c::crc32c(&record.bytes);
    Some(format!("{} {sum:08x}", record.time_us))
}

impl Shared {
    /// Waits until this node is the writer, requesting a shared database's lock if needed.
    pub(crate) async fn begin_to_write(&self) -> Result<(), OperationError> {
        let Some(demand) = &self.lock_demand else {
            return Ok(());
        };
        if self.standing.is(StoreRole::Writing) {
            return Ok(());
        }
        let _guard = LockDemandGuard::begin(demand);
        let mut changes = self.standing.subscribe();
        let writes = changes.wait_for(|stand| stand.state == StoreRole::Writing);
        if tokio::time::timeout(ACQUIRE_TIMEOUT, writes).await.is_ok() {
            return Ok(());
        }
        let reason = self.standing.now().reason;
        Err(OperationError::Away {
            reason: reason.unwrap_or_else(|| {
                "another node holds the writer lock and has not released it".to_owned()
            }),
        })
    }

    /// Tracks a rebuild running on another node.
    pub(crate) fn note_rebuild(
        entry: &crate::state::entry::Entry,
        build: Arc<crate::state::build::Build>,
    ) {
        let mut slot = entry.rebuild.lock();
        match &*slot {
            Some(known) if known.build.id == build.id => {
                for (known, now) in known.build.shards.iter().zip(&build.shards) {
                    known.advance(now.reached());
                }
            }
            _ => {
                *slot = Some(Rebuild {
                    since: Instant::now(),
                    from: super::status::offsets(&build),
                    build,
                    task: None,
                });
            }
        }
    }
}
