//! An erased aggregate leaves the rows at its tombstone, and the store after its purge record.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use phalanx_actors::Aggregate;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::BOOKKEEPING_TYPE;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::projection::{
    ColumnType, EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
    Value,
};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_answers::projections::Activity;
use phalanx_domain::views::Customers;
use phalanx_domain::{Account, AccountEvent};
use phalanx_journal::{Journal, MemoryDisk};

use super::registry;
use crate::store::sqlite::check::check;
use crate::tests::kit::{
    Accounts, SHARDS, World, all, at_once, on_both_stores, rows, until, writes,
};
use crate::{Freshness, ProjectionDeps, Projections, ViewError, Views};

on_both_stores!(
    an_erasure_drops_rows_and_letters_and_one_rebuild_removes_the_rest,
    paused_and_unregistered_projections_are_purged_too,
    only_queries_of_a_file_compete_with_the_purge_of_the_journal,
    a_build_that_was_just_replaced_causes_no_second_rebuild,
);

/// The owner of the accounts that are erased.
pub(super) const MARKER: &str = "zqmarkerzq";

/// Has no `on_erased`, and quotes the owner when it refuses a deposit of 13 cents.
#[derive(Debug)]
struct Owners<const IN_TIME_ORDER: bool>;

impl<const IN_TIME_ORDER: bool> Projection for Owners<IN_TIME_ORDER> {
    const NAME: &'static str = if IN_TIME_ORDER { "merged" } else { "owners" };
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The owner of each account.";

    fn tables() -> Vec<Table> {
        vec![Table::new("owners", "id").text("id").text("owner")]
    }

    fn subscriptions() -> Subscriptions {
        let subscriptions = Subscriptions::default().on::<Account>(note_owner);
        match IN_TIME_ORDER {
            true => subscriptions.in_time_order(),
            false => subscriptions,
        }
    }
}

fn note_owner(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    match event {
        AccountEvent::AccountOpened { owner, .. } => {
            let row = Row::default().with("id", meta.aggregate_id);
            rows.put("owners", row.with("owner", owner))
        }
        AccountEvent::MoneyDeposited {
            amount_cents: 13, ..
        } => {
            let row = rows.get("owners", meta.aggregate_id)?.unwrap_or_default();
            let reason = format!("{} is unlucky", row.text("owner")?);
            Err(HandlerError::refused(reason))
        }
        _ => Ok(()),
    }
}

/// Its `on_erased` always fails, like its handler of events.
#[derive(Debug)]
struct Refusing;

impl Projection for Refusing {
    const NAME: &'static str = "refusing";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Nothing.";

    fn tables() -> Vec<Table> {
        vec![Table::new("refusing", "id").text("id")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .on::<Account>(|_, _, _| Err(HandlerError::refused("the event")))
            .on_erased::<Account>(|_, _| Err(HandlerError::refused("the erasure")))
    }
}

fn account(id: &str) -> StreamName {
    StreamName::new(Account::TYPE, id).unwrap()
}

pub(super) fn erase(world: &mut World, id: &str) -> Position {
    let (stream, now_us) = (account(id), jiff::Timestamp::now().as_microsecond());
    let draft = world.draft_with(&stream, 1, now_us, |head| {
        erasure::tombstone(&stream, head.first_sequence, now_us, Vec::new()).unwrap()
    });
    world.append(stream.shard(SHARDS), vec![draft])
}

pub(super) fn purge(world: &mut World, id: &str) -> Position {
    let (shard, now_us) = (
        account(id).shard(SHARDS),
        jiff::Timestamp::now().as_microsecond(),
    );
    let stream = StreamName::in_shard(BOOKKEEPING_TYPE, "purge", shard, SHARDS).unwrap();
    let draft = world.draft_with(&stream, 1, now_us, |head| {
        let (sequence, listed) = (head.first_sequence, vec![account(id)].into());
        erasure::purge_record(&stream, sequence, now_us, &listed, Vec::new()).unwrap()
    });
    world.append(shard, vec![draft])
}

async fn has_purged(views: &Views, record: Position) -> bool {
    views.purged_through().await[record.shard as usize] >= record.number
}

pub(super) async fn purged(views: &Views, record: Position) {
    until("the purge", async || has_purged(views, record).await).await;
}

/// Whether the marker is in a file of the store, or in a table of the database.
pub(super) async fn holds_marker(world: &World) -> bool {
    if world.postgres.is_none() {
        let mut files = std::fs::read_dir(world.directory.path()).unwrap().flatten();
        return files.any(|file| {
            let bytes = std::fs::read(file.path()).unwrap_or_default();
            bytes
                .windows(MARKER.len())
                .any(|it| it == MARKER.as_bytes())
        });
    }
    let mut store = world.store().await;
    let text = "SELECT tablename::text FROM pg_tables WHERE schemaname = 'phalanx'";
    let tables = store.rows(text, &[], &[ColumnType::Text]).await.unwrap();
    for table in tables {
        let Value::Text(table) = &table[0] else {
            unreachable!("a name is a text");
        };
        let text =
            format!("SELECT EXISTS (SELECT 1 FROM {table} AS t WHERE t::text LIKE '%{MARKER}%')");
        if store.query_bool(&text, &[]).await.unwrap() {
            return true;
        }
    }
    false
}

fn ids(rows: &[serde_json::Value]) -> Vec<&str> {
    rows.iter().map(|row| row["id"].as_str().unwrap()).collect()
}

fn builds(views: &Views) -> Vec<i64> {
    views.statuses().iter().map(|status| status.build).collect()
}

/// A running view of accounts that has applied one erasure.
async fn with_erased_account(world: &mut World, deps: ProjectionDeps) -> Projections {
    world.open("gone", MARKER, "EUR");
    world.open("kept", "ada", "EUR");
    let registry = registry::<Accounts>();
    let started = Projections::start(&registry, world.options(), deps).await;
    let projections = started.unwrap();
    writes(&projections).await;
    assert_eq!(all(projections.views(), "accounts", world).await.len(), 2);
    erase(world, "gone");
    assert_eq!(all(projections.views(), "accounts", world).await.len(), 1);
    assert!(holds_marker(world).await);
    projections
}

async fn an_erasure_drops_rows_and_letters_and_one_rebuild_removes_the_rest(mut world: World) {
    // These include a shard's first record, by which PostgreSQL stores identify their history.
    let gone = ["g-1", "g-2", "g-3", "g-4"];
    for id in gone {
        world.open(id, MARKER, "EUR");
        world.deposit(id, 13);
    }
    world.open("kept", "ada", "EUR");
    world.deposit("kept", 13);
    let mut registry = registry::<Accounts>();
    registry.register::<Customers>().unwrap();
    registry.register::<Owners<false>>().unwrap();
    let projections = world.start(&registry).await;
    let views = projections.views();
    assert_eq!(all(views, "accounts", &world).await.len(), 5);
    assert_eq!(all(views, "owners", &world).await.len(), 5);
    assert_eq!(views.dead_letters("owners", 0, 9).await.unwrap().len(), 5);

    let tombstones = gone.map(|id| erase(&mut world, id));
    let fresh = Freshness {
        after: vec![tombstones[0]],
        ..world.now()
    };
    let row = views.row("accounts", "g-1", &fresh).await;
    assert!(matches!(row, Err(ViewError::NoRow { .. })), "{row:?}");
    assert_eq!(ids(&all(views, "accounts", &world).await), ["kept"]);
    assert_eq!(all(views, "owners", &world).await.len(), 5);
    let letters = views.dead_letters("owners", 0, 9).await.unwrap();
    assert_eq!(letters.len(), 1);
    assert_eq!(letters[0].details.event.aggregate_id, "kept");
    assert!(holds_marker(&world).await);
    let before = builds(views);

    // Stop after projecting the purge records, so that the restart finds them only in the store.
    let records = gone.map(|id| purge(&mut world, id));
    all(views, "accounts", &world).await;
    assert!(!has_purged(views, records[0]).await);
    projections.stop().await;
    let projections = world.start(&registry).await;
    let views = projections.views();
    for record in records {
        until("the purge, while the view answers", async || {
            assert_eq!(ids(&all(views, "accounts", &world).await), ["kept"]);
            has_purged(views, record).await
        })
        .await;
    }
    assert!(!holds_marker(&world).await);
    assert_eq!(ids(&all(views, "owners", &world).await), ["kept"]);
    assert_eq!(views.dead_letters("owners", 0, 9).await.unwrap().len(), 1);
    // Accounts, customers and owners: one new build for each view of accounts.
    assert_eq!((before, builds(views)), (vec![1, 2, 3], vec![4, 2, 5]));
    projections.stop().await;
    if world.postgres.is_none() {
        check(&world.options().path).await.unwrap();
    }
}

async fn a_build_that_was_just_replaced_causes_no_second_rebuild(world: World) {
    let projections = world.start(&registry::<Accounts>()).await;
    let views = projections.views();
    all(views, "accounts", &world).await;
    let entry = views.0.entries.get("accounts").unwrap();
    let stale = entry.live().id;
    views.replace(&entry, Some(stale), false).await.unwrap();
    until("the swap", async || {
        !entry.uses(stale) && entry.rebuild.lock().is_none()
    })
    .await;
    views.replace(&entry, Some(stale), false).await.unwrap_err();
    assert_eq!(entry.builds().len(), 1);
    projections.stop().await;
}

async fn only_queries_of_a_file_compete_with_the_purge_of_the_journal(world: World) {
    let projections = world.start(&registry::<Accounts>()).await;
    let views = projections.views();
    views.purged_through().await;
    assert!(!views.has_file_readers());
    all(views, "accounts", &world).await;
    assert_eq!(views.has_file_readers(), world.postgres.is_none());
    projections.stop().await;
}

async fn paused_and_unregistered_projections_are_purged_too(mut world: World) {
    world.open("gone", MARKER, "EUR");
    world.open("kept", "ada", "EUR");
    let mut registry = registry::<Owners<false>>();
    registry.register::<Owners<true>>().unwrap();
    let mut earlier: ProjectionRegistry = registry.clone();
    earlier.register::<Accounts>().unwrap();
    let projections = world.start(&earlier).await;
    for view in ["accounts", "merged", "owners"] {
        assert_eq!(all(projections.views(), view, &world).await.len(), 2);
        projections.views().set_paused(view, true).await.unwrap();
    }
    projections.stop().await;

    let later = ["l-1", "l-2", "l-3", "l-4"];
    for id in later {
        world.open(id, "bob", "EUR");
    }
    erase(&mut world, "gone");
    let record = purge(&mut world, "gone");
    assert!(holds_marker(&world).await);
    let projections = world.start(&registry).await;
    let views = projections.views();
    purged(views, record).await;
    assert!(!holds_marker(&world).await);
    for view in ["merged", "owners"] {
        assert_eq!(views.status(view).unwrap().state, Activity::Paused);
        let page = views.list(view, &[], &at_once()).await.unwrap();
        assert_eq!(ids(&rows(&page)), ["kept"], "{view}");
        views.set_paused(view, false).await.unwrap();
        assert_eq!(all(views, view, &world).await.len(), 1 + later.len());
    }
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_erasure_replaces_the_letter_of_its_aggregate() {
    let mut world = World::new();
    world.open("gone", MARKER, "EUR");
    let projections = world.start(&registry::<Refusing>()).await;
    let views = projections.views();
    all(views, "refusing", &world).await;
    erase(&mut world, "gone");
    all(views, "refusing", &world).await;
    let letters = views.dead_letters("refusing", 0, 9).await.unwrap();
    assert_eq!(letters.len(), 1);
    assert_eq!(letters[0].reason, "the erasure");
    assert_eq!(views.status("refusing").unwrap().dead_letters, 1);
    check(&world.options().path).await.unwrap();

    let id = letters[0].id;
    assert!(!views.retry("refusing", id, false).await.unwrap().resolved);
    assert!(views.retry("refusing", id, true).await.unwrap().resolved);
    projections.stop().await;
}

/// A feed that can pretend not to have applied the erasures, as after a crash.
#[derive(Debug)]
struct Behind {
    journal: Journal,
    is_behind: AtomicBool,
    asked: AtomicU64,
}

fn behind(world: &World) -> (Arc<Behind>, ProjectionDeps) {
    let feed = Arc::new(Behind {
        journal: world.journal.clone(),
        is_behind: AtomicBool::new(true),
        asked: AtomicU64::new(0),
    });
    let deps = ProjectionDeps {
        feed: Arc::<Behind>::clone(&feed),
        ..world.deps()
    };
    (feed, deps)
}

impl Feed for Behind {
    fn committed_position(&self, shard: ShardId) -> u64 {
        self.journal.committed_position(shard)
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.journal.read_committed(cursor, max_bytes)
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        self.journal.wait_committed(shard, beyond)
    }

    fn hides_through(&self, _: ShardId, _: u64) -> bool {
        self.asked.fetch_add(1, Ordering::Relaxed);
        !self.is_behind.load(Ordering::Relaxed)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_reads_nothing_from_a_feed_that_is_behind_the_purge_record() {
    let mut world = World::new();
    let (feed, deps) = behind(&world);
    let projections = with_erased_account(&mut world, deps).await;
    let views = projections.views();
    assert_eq!(feed.asked.load(Ordering::Relaxed), 0);
    let record = purge(&mut world, "gone");
    until("a rebuild that waits", async || {
        feed.asked.load(Ordering::Relaxed) >= 3
    })
    .await;
    let next = views.0.entries.get("accounts").unwrap().builds()[1].positions();
    assert_eq!(next.get(record.shard), 0);
    assert_eq!(views.awaiting_purge_rebuild().await, ["accounts"]);
    feed.is_behind.store(false, Ordering::Relaxed);
    purged(views, record).await;
    assert!(views.awaiting_purge_rebuild().await.is_empty());
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_counts_its_disk_space_and_waits_for_readers_of_the_old_pages() {
    const RESERVE: u64 = 1 << 30;
    let disk = MemoryDisk::inline();
    let mut world = World::on_disk(disk.clone(), RESERVE);
    let deps = world.deps();
    let projections = with_erased_account(&mut world, deps).await;
    let views = projections.views();
    disk.set_free_bytes(3 * RESERVE + 100);
    assert_eq!(views.0.disk_quota.missing_for(100), None);
    assert_eq!(views.0.disk_quota.missing_for(130), Some(30));
    disk.set_free_bytes(4 * RESERVE);

    let mut tool = world.store().await;
    tool.run("BEGIN", &[]).await.unwrap();
    tool.builds().await.unwrap();
    let record = purge(&mut world, "gone");
    until("the swap", async || builds(views) == [2]).await;
    assert!(views.awaiting_purge_rebuild().await.is_empty());
    let early = tokio::time::timeout(Duration::from_secs(2), purged(views, record)).await;
    assert!(early.is_err() && holds_marker(&world).await);
    tool.close().await;
    purged(views, record).await;
    assert!(!holds_marker(&world).await);
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn views_are_rebuilt_together_once_the_disk_has_room() {
    const RESERVE: u64 = 1 << 30;
    let disk = MemoryDisk::inline();
    let mut world = World::on_disk(disk.clone(), RESERVE);
    world.open("gone", MARKER, "EUR");
    let mut registry = registry::<Accounts>();
    registry.register::<Owners<false>>().unwrap();
    // No rebuild ends while the feed is behind.
    let (feed, deps) = behind(&world);
    let started = Projections::start(&registry, world.options(), deps).await;
    let projections = started.unwrap();
    writes(&projections).await;
    let views = projections.views();
    assert_eq!(all(views, "owners", &world).await.len(), 1);
    let rebuilds = || {
        views
            .statuses()
            .iter()
            .filter(|it| it.rebuild.is_some())
            .count()
    };

    disk.set_free_bytes(3 * RESERVE + 100);
    erase(&mut world, "gone");
    let record = purge(&mut world, "gone");
    until("a rebuild", async || rebuilds() > 0).await;
    let second = until("a second rebuild", async || rebuilds() == 2);
    let early = tokio::time::timeout(Duration::from_secs(1), second).await;
    assert!(early.is_err());
    assert_eq!(views.awaiting_purge_rebuild().await, ["accounts", "owners"]);

    disk.set_free_bytes(4 * RESERVE);
    until("both rebuilds", async || rebuilds() == 2).await;
    feed.is_behind.store(false, Ordering::Relaxed);
    purged(views, record).await;
    assert!(!holds_marker(&world).await);
    assert_eq!(builds(views), [3, 4]);
    projections.stop().await;
}
