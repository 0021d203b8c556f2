//! Lets rebuilds that are far behind share their reads of the log.
//!
//! A `Pass` is a sliding window of cached pages from one shard. The first reader to reach the end of the window fetches
//! the next page. Before evicting the oldest page, it waits a limited time for readers that still need that page. A
//! reader that finds no suitable page starts a new `Pass`.
//!
//! Invariant: every page given to a reader has all records of the reader's aggregate types, and reflects at least the
//! purges that the reader requires (its `horizon`).

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};
use phalanx_base::util::cgroup;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::state::build::Build;

/// The total size of the cached pages, assuming one `Pass` per shard.
const WINDOW_BYTES: usize = 16 << 20;
/// The longest that a projector waits for slower readers of the same `Pass`. Waiting uses up this allowance, and time
/// spent not waiting restores it.
const MAX_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A new reader does not start from a cached page older than this, because the page may contain aggregates that have
/// since been erased.
const MAX_JOIN_AGE: Duration = Duration::from_secs(2);

/// A store's shared caches of log pages.
#[derive(Debug)]
pub(crate) struct Passes {
    by_shard: Mutex<HashMap<ShardId, Vec<Weak<Pass>>>>,
    max_pages: usize,
    /// A reader at most this many events behind in a shard bypasses the cache.
    min_lag: u64,
    /// Limits the concurrent fetches of readers that are far behind. Each may start a blocking thread, for which the
    /// allocator then keeps about 10 MiB.
    fetches: Semaphore,
}

#[derive(Debug, Default)]
struct Pass {
    /// Consecutive pages, oldest first.
    pages: Mutex<VecDeque<Arc<Page>>>,
    members: Mutex<Vec<Weak<Member>>>,
    /// The position after which the next page begins. It changes only while `pages` is locked.
    end: AtomicU64,
    /// The number of pages cached so far.
    fetched: AtomicUsize,
    fetching: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Member {
    pass: Arc<Pass>,
    position: AtomicU64,
}

#[derive(Debug)]
struct Request {
    after: u64,
    horizon: u64,
    types: Vec<&'static str>,
}

#[derive(Debug)]
struct Page {
    request: Request,
    end: FeedCursor,
    records: Vec<Record>,
    read_at: Instant,
}

enum Lookup {
    Page(Arc<Page>),
    AtEnd,
    Outside,
}

impl Page {
    fn covers(&self, position: u64) -> bool {
        (self.request.after..self.end.position()).contains(&position)
    }

    fn serves(&self, request: &Request) -> bool {
        let follows =
            |last: u64, it: &Record| (it.first_position <= last + 1).then_some(it.last_position());
        self.covers(request.after)
            && self.request.horizon >= request.horizon
            && (self.request.types == request.types
                || self
                    .records
                    .iter()
                    .try_fold(self.request.after, follows)
                    .is_some())
    }

    fn read(&self, request: &Request, cursor: &mut FeedCursor) -> Vec<Record> {
        // A cursor caches index lookups for its aggregate types. So copy the page's end cursor only if the reader wants
        // the same types.
        match self.end.next_index() {
            _ if self.request.types == request.types => cursor.clone_from(&self.end),
            Some(index) => cursor.advance(self.end.position(), index),
            None => *cursor = FeedCursor::after(self.end.shard(), self.end.position()),
        }
        let unread = self
            .records
            .iter()
            .filter(|it| it.last_position() > request.after);
        unread.cloned().collect()
    }
}

impl Pass {
    fn look_up(&self, request: &Request) -> Lookup {
        let pages = self.pages.lock();
        match pages.iter().find(|page| page.serves(request)) {
            Some(page) => Lookup::Page(Arc::clone(page)),
            None if self.end.load(Ordering::Relaxed) == request.after => Lookup::AtEnd,
            None => Lookup::Outside,
        }
    }

    fn is_needed(&self, page: &Page) -> bool {
        let members = self.members.lock();
        let mut members = members.iter().filter_map(Weak::upgrade);
        members.any(|it| page.covers(it.position.load(Ordering::Relaxed)))
    }

    /// Whether caching the page after `position` would evict a page that another reader still needs.
    fn is_full_at(&self, position: u64, max_pages: usize) -> bool {
        let pages = self.pages.lock();
        pages.len() >= max_pages
            && self.end.load(Ordering::Relaxed) == position
            && self.is_needed(&pages[0])
    }

    /// Caches the next page. Until the window is full it keeps every page, for rebuilds that start a little later.
    /// From then on it keeps only those that a member has yet to read.
    fn push(&self, page: Page, max_pages: usize) {
        let mut pages = self.pages.lock();
        self.end.store(page.end.position(), Ordering::Relaxed);
        pages.push_back(Arc::new(page));
        if self.fetched.fetch_add(1, Ordering::Relaxed) >= max_pages {
            while pages.len() > max_pages || pages.front().is_some_and(|it| !self.is_needed(it)) {
                pages.pop_front();
            }
        }
    }
}

impl Passes {
    pub(crate) fn new(
        shards: u32,
        page_bytes: usize,
        far_behind_events: u64,
        max_fetches: usize,
    ) -> Self {
        Self {
            by_shard: Mutex::default(),
            max_pages: (cgroup::scaled(WINDOW_BYTES) / (shards as usize * page_bytes).max(1))
                .max(1),
            min_lag: far_behind_events / u64::from(shards.max(1)),
            fetches: Semaphore::new(max_fetches),
        }
    }

    fn is_far_behind(&self, feed: &dyn Feed, cursor: &FeedCursor) -> bool {
        let end = feed.committed_position(cursor.shard());
        end.saturating_sub(cursor.position()) > self.min_lag
    }

    /// [`Feed::fetch_types`], for which readers that are far behind take turns.
    async fn fetch(
        &self,
        feed: &dyn Feed,
        cursor: &mut FeedCursor,
        types: &[&'static str],
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let _permit = match self.is_far_behind(feed, cursor) {
            // The semaphore is never closed.
            true => self.fetches.acquire().await.ok(),
            false => None,
        };
        feed.fetch_types(cursor, types, max_bytes).await
    }

    fn join(&self, shard: ShardId, request: &Request) -> Arc<Member> {
        let mut by_shard = self.by_shard.lock();
        let passes = by_shard.entry(shard).or_default();
        passes.retain(|it| it.strong_count() > 0);
        let found = passes
            .iter()
            .filter_map(Weak::upgrade)
            .find(|it| match it.look_up(request) {
                Lookup::Page(page) => page.read_at.elapsed() < MAX_JOIN_AGE,
                Lookup::AtEnd => true,
                Lookup::Outside => false,
            });
        let pass = found.unwrap_or_else(|| {
            let pass = Arc::new(Pass {
                end: AtomicU64::new(request.after),
                ..Pass::default()
            });
            passes.push(Arc::downgrade(&pass));
            pass
        });
        let member = Arc::new(Member {
            pass: Arc::clone(&pass),
            position: AtomicU64::new(request.after),
        });
        let mut members = pass.members.lock();
        members.retain(|it| it.strong_count() > 0);
        members.push(Arc::downgrade(&member));
        member
    }
}

/// One projector's access to the shared page caches.
#[derive(Debug)]
pub(super) struct PassReader {
    passes: Arc<Passes>,
    build: Arc<Build>,
    joined: HashMap<ShardId, Arc<Member>>,
    /// How much longer this reader may wait for slower readers, and when its last wait ended.
    credit: (Duration, Instant),
}

impl PassReader {
    pub(super) fn new(passes: Arc<Passes>, build: Arc<Build>) -> Self {
        Self {
            passes,
            build,
            joined: HashMap::new(),
            credit: (MAX_WAIT, Instant::now()),
        }
    }

    fn shares(&self, feed: &dyn Feed, cursor: &FeedCursor) -> bool {
        self.build.is_rebuild() && self.passes.is_far_behind(feed, cursor)
    }

    /// [`Feed::fetch_types`] through the cache. `feed` must have applied the purges up to `horizon`.
    pub(super) async fn fetch(
        &mut self,
        feed: &dyn Feed,
        cursor: &mut FeedCursor,
        types: &[&'static str],
        horizon: u64,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let (shard, after, max_pages) = (cursor.shard(), cursor.position(), self.passes.max_pages);
        let mut joined = self.joined.remove(&shard);
        if !self.shares(feed, cursor) {
            return self.passes.fetch(feed, cursor, types, max_bytes).await;
        }
        let request = Request {
            after,
            horizon,
            types: types.to_vec(),
        };
        loop {
            let member = joined
                .take()
                .unwrap_or_else(|| self.passes.join(shard, &request));
            let pass = &*member.pass;
            self.wait_for_others(pass, after).await;
            let _fetching = pass.fetching.lock().await;
            let found = pass.look_up(&request);
            let records = match found {
                Lookup::Outside => continue,
                Lookup::Page(page) => page.read(&request, cursor),
                Lookup::AtEnd => {
                    let records = self.passes.fetch(feed, cursor, types, max_bytes).await?;
                    if !records.is_empty() {
                        let page = Page {
                            request,
                            end: cursor.clone(),
                            records: records.clone(),
                            read_at: Instant::now(),
                        };
                        pass.push(page, max_pages);
                    }
                    records
                }
            };
            member.position.store(cursor.position(), Ordering::Relaxed);
            // Keep using the shared page cache only while far behind. Its pages are freed when the last reader leaves.
            if self.shares(feed, cursor) {
                self.joined.insert(shard, Arc::clone(&member));
            }
            return Ok(records);
        }
    }

    async fn wait_for_others(&mut self, pass: &Pass, position: u64) {
        let (left, since) = self.credit;
        let deadline = Instant::now() + (left + since.elapsed()).min(MAX_WAIT);
        while pass.is_full_at(position, self.passes.max_pages)
            && Instant::now() + POLL_INTERVAL < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let now = Instant::now();
        self.credit = (deadline.saturating_duration_since(now), now);
    }
}

#[cfg(test)]
mod tests;
