//! Schedules integrity checks of the read-model file and rebuilds it when it is corrupt.
//!
//! Rows are derived from events, so a corrupt file is never repaired: all views are rebuilt in a new file.
//! Invariant: views serve nothing from the moment corruption is detected until the new rows have caught up.
//!
//! At startup, views wait at most `check_wait` for the integrity check, and then serve queries while it continues.
//! Each row is still verified when it is read, but a missing or outdated row is detected only when the check ends.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::replay::ports::Feed;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::util::Backoff;
use tokio::time::Instant;

use super::purge;
use super::scrubber::{LOG_BYTES, scrub};
use super::wal_truncation::limit_wal_size;
use crate::pipeline::plan::Planned;
use crate::pipeline::work::Control;
use crate::query::views::Shared;
use crate::state::entry::{Entry, Withheld};
use crate::state::error::StoreError;
use crate::state::metrics;
use crate::store::sqlite::alarm::CorruptionAlarm;
use crate::store::sqlite::check::check;
use crate::store::sqlite::file::is_damage;

/// Backoff between rebuilds in quick succession: the cause of the corruption may persist.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// How often to check that the file is still at its path.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The backoff resets after this long without corruption.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(3600);

/// Checks the read-model file and rebuilds it after corruption.
pub(crate) struct CorruptionRecovery {
    pub(crate) shared: Arc<Shared>,
    pub(crate) alarm: CorruptionAlarm,
    pub(crate) path: PathBuf,
    /// Whether the file is to be checked at the start.
    pub(crate) checks: bool,
    /// How long views wait for the startup check.
    pub(crate) check_wait: Duration,
    /// The interval between later checks; zero disables them.
    pub(crate) interval: Duration,
}

impl CorruptionRecovery {
    /// Returns the reason why views must not serve queries at startup, or `None` if they may.
    fn withholds(&self) -> Option<Withheld> {
        match (self.alarm.was_found_at_start(), self.checks) {
            (true, _) => Some(Withheld::Rebuilt),
            (false, true) => Some(Withheld::Checked),
            (false, false) => None,
        }
    }

    /// Blocks view queries if the file must first be checked or rebuilt. Returns the recovery task, which unblocks
    /// them.
    pub(crate) fn begin(self) -> impl Future<Output = ()> + Send {
        if let Some(why) = self.withholds() {
            self.withhold(why);
        }
        let is_checking = self.withholds() == Some(Withheld::Checked);
        self.alarm.set_checking(is_checking);
        self.alarm.begin();
        self.run()
    }

    /// Runs until aborted.
    async fn run(self) {
        match self.withholds() {
            Some(Withheld::Rebuilt) => self.release_when_caught_up(),
            Some(Withheld::Checked) => {
                self.check_at_start().await;
                self.alarm.set_checking(false);
            }
            None => {}
        }
        let mut backoff = BACKOFF;
        let mut last: Option<Instant> = None;
        loop {
            tokio::select! {
                () = self.alarm.raised() => {}
                () = self.scrub() => continue,
                () = self.wait_until_file_gone() => continue,
                () = limit_wal_size(&self.shared, &self.path, LOG_BYTES) => continue,
                never = purge::run(&self.shared) => match never {},
            }
            self.withhold(Withheld::Rebuilt);
            let pause = if last.is_some_and(|last| last.elapsed() < BACKOFF_RESET_AFTER) {
                backoff.next()
            } else {
                backoff.reset();
                Duration::ZERO
            };
            tokio::time::sleep(pause).await;
            last = Some(Instant::now());
            match self.start_over().await {
                Ok(()) => self.release_when_caught_up(),
                Err(error) => {
                    phalanx_base::error!(
                        %error,
                        "failed to rebuild the read models; retrying"
                    );
                    // The failed rebuild may be half done, so raise the alarm to start another one.
                    self.alarm.raise(&error);
                }
            }
        }
    }

    async fn check_at_start(&self) {
        let started = Instant::now();
        let checking = async {
            while is_check_held() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            check(&self.path).await
        };
        let releasing = async {
            tokio::time::sleep(self.check_wait).await;
            self.release_all();
            std::future::pending::<Infallible>().await
        };
        let checked = tokio::select! {
            checked = checking => checked,
            never = releasing => match never {},
            // Another task detected corruption first.
            () = self.alarm.raised() => return,
        };
        let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        match checked {
            Ok(rows) => {
                phalanx_base::info!(rows, took_ms, "the read models passed the integrity check");
            }
            Err(error) if is_damage(&error) => return self.alarm.raise(&error),
            Err(error) => phalanx_base::error!(
                %error,
                "failed to check the read models; rows are still verified when read"
            ),
        }
        self.release_all();
    }

    /// Lets all views serve queries again, unless corruption has been detected.
    fn release_all(&self) {
        for entry in self.shared.entries.all() {
            self.alarm.release(&entry, &entry.live());
        }
    }

    /// Polls until the file is no longer at its path.
    async fn wait_until_file_gone(&self) {
        while !self.alarm.check_file_gone() {
            tokio::time::sleep(FILE_POLL_INTERVAL).await;
        }
    }

    /// Scrubs the file periodically until corruption is found.
    async fn scrub(&self) {
        if self.interval.is_zero() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(self.interval).await;
            let started = Instant::now();
            match scrub(&self.path).await {
                Ok(Some(rows)) => {
                    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                    phalanx_base::debug!(
                        rows,
                        took_ms,
                        "the read models passed the integrity check"
                    );
                    metrics::checks("whole").increment(1);
                }
                Ok(None) => {
                    phalanx_base::info!(
                        "the read models change too fast to be scrubbed; retrying later"
                    );
                    metrics::checks("put-off").increment(1);
                }
                Err(error) if is_damage(&error) => {
                    metrics::checks("damaged").increment(1);
                    return self.alarm.raise(&error);
                }
                Err(error) => {
                    phalanx_base::warn!(%error, "failed to scrub the read models; retrying later");
                    metrics::checks("failed").increment(1);
                }
            }
        }
    }

    fn withhold(&self, why: Withheld) {
        for entry in self.shared.entries.all() {
            entry.withhold(why);
        }
    }

    /// Replaces the read-model file with an empty one, and restarts the projectors to rebuild the views in it.
    async fn start_over(&self) -> Result<(), StoreError> {
        let _alone = self.shared.planning.lock().await;
        if !self.shared.stop_all_projectors().await {
            return Err(StoreError::Stopping);
        }
        // Wait for running queries to finish, and block new ones until the new file exists.
        let readers = self.shared.readers.replace().await;
        let definitions = self.shared.entries.definitions();
        let planned = self
            .shared
            .writer
            .ask(|reply| Control::StartOver { definitions, reply });
        let planned = planned.await.unwrap_or(Err(StoreError::Stopping))?;
        self.alarm.reset();
        for Planned {
            definition, live, ..
        } in planned
        {
            let Some(entry) = self.shared.entries.get(definition.name) else {
                continue;
            };
            entry.swap(Arc::clone(&live));
            if *entry.paused.borrow() {
                let name = entry.name;
                let paused = self.shared.writer.ask(|reply| Control::Pause {
                    name,
                    paused: true,
                    reply,
                });
                paused.await.unwrap_or(Err(StoreError::Stopping))?;
            }
            self.shared.fill(&entry, &live);
        }
        drop(readers);
        Ok(())
    }

    /// Lets each view serve queries again once it has caught up with the current commit positions.
    fn release_when_caught_up(&self) {
        for entry in self.shared.entries.all() {
            let (alarm, feed) = (self.alarm.clone(), Arc::clone(&self.shared.feed));
            Tasks::current().spawn("view-release", release(alarm, entry, feed));
        }
    }
}

/// Lets a test prolong the startup check.
fn is_check_held() -> bool {
    phalanx_base::util::failpoints::fail_point!("projection::hold_check", |_| true);
    false
}

async fn release(alarm: CorruptionAlarm, entry: Arc<Entry>, feed: Arc<dyn Feed>) {
    let mut swaps = entry.swaps();
    // Loop because a deployment may replace the view's live build while this task waits for it to catch up.
    while entry.withheld().is_some() && !entry.is_removed.load(Ordering::Relaxed) {
        let build = Arc::clone(&swaps.borrow_and_update());
        tokio::select! {
            _swapped = swaps.changed() => continue,
            () = build.catch_up(&*feed) => {}
        }
        if alarm.release(&entry, &build) {
            phalanx_base::info!(projection = build.name, "the damaged view has been rebuilt");
        } else if alarm.is_raised() {
            return;
        }
    }
}
