//! Tracks whether this node's views have readers: the time of the last query, and the change subscribers.
//!
//! Projecting each event immediately costs as much as storing it. So without readers, projectors collect events for
//! longer, and a row that changed ten times is written once. To avoid serving stale rows, the first query after an
//! idle period wakes the projectors and waits briefly for them to catch up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::build::BuildId;

/// Views count as unread after this long without a query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first query after an idle period may wait for the views to apply the events that they deferred.
/// Applying one second's worth of events takes far less.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(250);

/// Tracks recent queries and open change subscriptions. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ReaderActivity(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// Whether nodes share the database. If so, views never count as idle, since other nodes may have readers.
    is_shared: bool,
    began: Instant,
    /// Milliseconds from `began` to the last read; 0 before the first.
    last_read_ms: AtomicU64,
    /// Like `last_read_ms`, for live queries only.
    polled_ms: AtomicU64,
    /// The last two builds that were read, each with the time of its last read. The latest comes first.
    last_builds: Mutex<[Option<(BuildId, Instant)>; 2]>,
    /// The time of the last read that ended an idle period. Setting it wakes sleeping projectors.
    returned: watch::Sender<Option<Instant>>,
    /// Each change subscriber holds a clone, so the reference count shows whether there are any.
    followers: Arc<()>,
}

/// Counts as an active reader until dropped.
#[derive(Debug, Clone)]
pub(crate) struct SubscriberGuard {
    _followers: Arc<()>,
}

impl ReaderActivity {
    pub(crate) fn new(is_shared: bool) -> Self {
        Self(Arc::new(Inner {
            is_shared,
            began: Instant::now(),
            last_read_ms: AtomicU64::new(0),
            polled_ms: AtomicU64::new(0),
            last_builds: Mutex::default(),
            returned: watch::Sender::new(None),
            followers: Arc::default(),
        }))
    }

    /// Records a read. Returns `true` if the views may be behind because they had no readers, in which case the reader
    /// should wait for them to catch up.
    pub(crate) fn record_read(&self) -> bool {
        let was_idle = self.is_idle();
        let now = Instant::now();
        let since = now.duration_since(self.0.began).as_millis();
        let since = u64::try_from(since).unwrap_or(u64::MAX).max(1);
        self.0.last_read_ms.store(since, Ordering::Relaxed);
        if was_idle {
            self.0.returned.send_replace(Some(now));
        }
        // Readers that arrive while the views are still catching up must also wait.
        was_idle || matches!(*self.0.returned.borrow(), Some(at) if now < at + CATCH_UP_TIMEOUT)
    }

    /// Records that a read concerns `build`.
    pub(crate) fn record_build(&self, build: BuildId) {
        let [latest, earlier] = &mut *self.0.last_builds.lock();
        let replaced = latest.replace((build, Instant::now()));
        *earlier = replaced.filter(|(it, _)| *it != build).or(*earlier);
    }

    /// Registers a change subscriber.
    pub(crate) fn register_subscriber(&self) -> SubscriberGuard {
        self.record_read();
        SubscriberGuard {
            _followers: Arc::clone(&self.0.followers),
        }
    }

    /// Records that a live query has polled for changes.
    pub(crate) fn poll(&self) {
        self.record_read();
        let last_read_ms = self.0.last_read_ms.load(Ordering::Relaxed);
        self.0.polled_ms.store(last_read_ms, Ordering::Relaxed);
    }

    /// Whether there is a change stream or a live query.
    pub(crate) fn is_followed(&self) -> bool {
        Arc::strong_count(&self.0.followers) > 1 || self.is_recent(&self.0.polled_ms)
    }

    fn is_recent(&self, at_ms: &AtomicU64) -> bool {
        let at = Duration::from_millis(at_ms.load(Ordering::Relaxed));
        !at.is_zero() && self.0.began.elapsed() <= at + IDLE_TIMEOUT
    }

    /// Whether there are no recent reads and no subscribers.
    pub(crate) fn is_idle(&self) -> bool {
        !self.0.is_shared && !self.is_recent(&self.0.last_read_ms) && !self.is_followed()
    }

    /// Like [`Self::is_idle`], but ignores the plain queries of `build`.
    pub(crate) fn is_idle_besides(&self, build: BuildId) -> bool {
        let last = *self.0.last_builds.lock();
        let is_other = |(it, at): &(BuildId, Instant)| *it != build && at.elapsed() <= IDLE_TIMEOUT;
        !self.0.is_shared && !self.is_followed() && !last.iter().flatten().any(is_other)
    }

    /// When to write the next batch while views have no readers. The time is the same for all shards, so that their
    /// batches share one transaction, which writes each database page only once.
    pub(crate) fn next_turn(&self, interval: Duration) -> Instant {
        let since = self.0.began.elapsed();
        let turns = since.as_nanos().div_ceil(interval.as_nanos().max(1));
        self.0.began + interval.saturating_mul(u32::try_from(turns).unwrap_or(u32::MAX))
    }

    /// Signals the first read after an idle period. Subscribe before calling `is_idle`, to avoid a lost wake-up.
    pub(crate) fn returned(&self) -> watch::Receiver<Option<Instant>> {
        self.0.returned.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_audience_leaves_after_a_while_and_is_noticed_when_it_returns() {
        let reader_activity = ReaderActivity::new(false);
        assert!(reader_activity.is_idle());
        // The first readers wait for deferred events; later ones need not.
        assert!(reader_activity.record_read() && reader_activity.record_read());
        assert!(!reader_activity.is_idle());
        tokio::time::advance(CATCH_UP_TIMEOUT).await;
        assert!(!reader_activity.record_read());
        tokio::time::advance(IDLE_TIMEOUT).await;
        assert!(!reader_activity.is_idle());
        tokio::time::advance(Duration::from_millis(2)).await;
        assert!(reader_activity.is_idle());
        let mut returned = reader_activity.returned();
        assert!(!returned.has_changed().unwrap());
        assert!(reader_activity.record_read());
        returned.changed().await.unwrap();
        let everywhere = ReaderActivity::new(true);
        assert!(!everywhere.is_idle() && !everywhere.record_read());
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_is_an_audience_for_as_long_as_it_follows() {
        let reader_activity = ReaderActivity::new(false);
        let attention = reader_activity.register_subscriber();
        tokio::time::advance(3 * IDLE_TIMEOUT).await;
        assert!(!reader_activity.is_idle());
        drop(attention);
        assert!(reader_activity.is_idle());
    }

    #[tokio::test(start_paused = true)]
    async fn streams_and_live_queries_follow_and_plain_queries_do_not() {
        let reader_activity = ReaderActivity::new(false);
        let attention = reader_activity.register_subscriber();
        assert!(reader_activity.is_followed());
        drop(attention);
        reader_activity.poll();
        assert!(reader_activity.is_followed());
        tokio::time::advance(2 * IDLE_TIMEOUT).await;
        reader_activity.record_read();
        assert!(!reader_activity.is_followed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_build_is_read_alone_once_the_readers_of_others_have_left() {
        let readers = ReaderActivity::new(false);
        let alone = || [1, 2].map(|build| readers.is_idle_besides(build));
        assert_eq!(alone(), [true, true]);
        readers.record_build(1);
        assert_eq!(alone(), [true, false]);
        readers.record_build(2);
        readers.record_build(2);
        assert_eq!(alone(), [false, false]);
        tokio::time::advance(2 * IDLE_TIMEOUT).await;
        readers.record_build(2);
        assert_eq!(alone(), [false, true]);
        readers.poll();
        assert_eq!(alone(), [false, false]);
        assert!(!ReaderActivity::new(true).is_idle_besides(1));
    }

    #[tokio::test(start_paused = true)]
    async fn turns_come_at_the_same_moments_for_all() {
        let (reader_activity, second) = (ReaderActivity::new(false), Duration::from_secs(1));
        let began = Instant::now();
        for (passed_ms, next_ms) in [(1, 1000), (998, 1000), (1, 1000), (1, 2000)] {
            tokio::time::advance(Duration::from_millis(passed_ms)).await;
            let next = reader_activity.next_turn(second) - began;
            assert_eq!(next, Duration::from_millis(next_ms));
        }
        assert!(reader_activity.next_turn(Duration::ZERO) <= Instant::now());
    }
}
