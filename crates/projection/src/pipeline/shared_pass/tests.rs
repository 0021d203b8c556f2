//! Counts the reads that reach the feed, and the pages that stay in memory.

use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::views::Accounts;

use super::*;

const END: u64 = 100;

/// Each read returns one record, `step` positions further.
#[derive(Debug)]
struct Counting {
    step: u64,
    reads: AtomicU64,
}

impl Feed for Counting {
    fn committed_position(&self, _: ShardId) -> u64 {
        END
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        _: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let position = cursor.position() + self.step;
        cursor.advance(position, position);
        Ok(vec![Record {
            stream: StreamName::new("account", "a").unwrap(),
            first_sequence: position,
            event_count: 1,
            first_position: position,
            time_us: 0,
            key_hash: 0,
            flags: 0,
            bytes: bytes::Bytes::new(),
        }])
    }

    fn wait_committed(&self, _: ShardId, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// An aggregate type, a purge horizon, and the milliseconds per page.
type View = (&'static str, u64, u64);

fn reader(passes: &Arc<Passes>) -> PassReader {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let build = Arc::new(Build::unknown(registry.iter().next().unwrap(), 1));
    build.rebuild.store(true, Ordering::Relaxed);
    PassReader::new(Arc::clone(passes), build)
}

async fn rebuild(passes: &Arc<Passes>, feed: &Counting, (kind, horizon, ms): View) {
    let mut reader = reader(passes);
    let mut cursor = FeedCursor::after(0, 0);
    for page in 1..=END / feed.step {
        let records = reader
            .fetch(feed, &mut cursor, &[kind], horizon, 1)
            .await
            .unwrap();
        assert_eq!(records[0].first_position, page * feed.step);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
    assert!(reader.joined.is_empty());
}

async fn reads(step: u64, first: View, second: View) -> u64 {
    let passes = Arc::new(Passes {
        max_pages: 4,
        ..Passes::new(1, 1, 0, 1)
    });
    let feed = Counting {
        step,
        reads: AtomicU64::new(0),
    };
    let [first, second] = [first, second].map(|view| Box::pin(rebuild(&passes, &feed, view)));
    futures_util::future::join(first, second).await;
    feed.reads.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn rebuilds_of_similar_speed_read_each_page_once() {
    assert_eq!(reads(1, ("a", 0, 100), ("b", 0, 150)).await, END);
    assert_eq!(reads(2, ("a", 7, 100), ("a", 0, 150)).await, END / 2);
}

#[tokio::test(start_paused = true)]
async fn a_slow_or_stopped_rebuild_is_left_behind() {
    for ms in [500, 3_600_000] {
        assert!(reads(1, ("a", 0, 100), ("a", 0, ms)).await > 2 * END - 20);
    }
}

#[tokio::test(start_paused = true)]
async fn no_page_is_shared_that_may_lack_a_type_or_show_purged_events() {
    assert_eq!(reads(2, ("a", 0, 100), ("b", 0, 150)).await, END);
    assert_eq!(reads(1, ("a", 0, 100), ("a", 7, 150)).await, 2 * END);
}

#[tokio::test(start_paused = true)]
async fn a_lone_rebuild_keeps_only_its_first_pages_for_others() {
    let passes = Arc::new(Passes {
        max_pages: 4,
        ..Passes::new(1, 1, 0, 1)
    });
    let feed = Counting {
        step: 1,
        reads: AtomicU64::new(0),
    };
    let (mut reader, mut cursor) = (reader(&passes), FeedCursor::after(0, 0));
    for cached in [1, 2, 3, 4, 1, 1, 1] {
        let fetch = reader.fetch(&feed, &mut cursor, &["a"], 0, 1);
        fetch.await.unwrap();
        assert_eq!(reader.joined[&0].pass.pages.lock().len(), cached);
    }
}

/// Counts the fetches that have begun. None ever ends.
#[derive(Debug, Default)]
struct Stalled(AtomicU64);

impl Feed for Stalled {
    fn committed_position(&self, _: ShardId) -> u64 {
        END
    }

    fn read_committed(&self, _: &mut FeedCursor, _: usize) -> Result<Vec<Record>, JournalError> {
        Ok(Vec::new())
    }

    fn fetch_types<'a>(
        &'a self,
        _: &'a mut FeedCursor,
        _: &'a [&'static str],
        _: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::pending())
    }

    fn wait_committed(&self, _: ShardId, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn only_readers_that_are_far_behind_queue_for_their_reads() {
    let (passes, feed) = (Arc::new(Passes::new(8, 1, 80, 2)), Stalled::default());
    let fetch = async |(shard, position)| {
        let (mut reader, mut cursor) = (reader(&passes), FeedCursor::after(shard, position));
        // A new view begins as a live build.
        reader.build.rebuild.store(shard < 4, Ordering::Relaxed);
        Box::pin(reader.fetch(&feed, &mut cursor, &["a"], 0, 1)).await
    };
    let starts = (0..8).map(|shard| (shard, 0)).chain([(0, END - 1)]);
    let fetches = futures_util::future::join_all(starts.map(fetch));
    assert!(tokio::time::timeout(MAX_WAIT, fetches).await.is_err());
    assert_eq!(feed.0.load(Ordering::Relaxed), 2 + 1);
}
