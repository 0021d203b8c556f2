//! Building a read model again while it answers.

mod bulk;
mod loans;
mod programs;
mod purges;
mod rare_types;
mod scopes;

use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::projection::{Projection, Row, Rows, Subscriptions, Table};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_domain::{Account, AccountEvent};

use super::super::*;
use super::kit::{SHARDS, World, all, at_once, on_both_stores, registry, rows, until};
use crate::pipeline::supervisor::SupervisorMessage;
use crate::pipeline::work::Control;

on_both_stores!(
    a_rebuild_beside_a_busy_view_fails_no_query_and_gives_the_same_rows,
    a_new_version_is_built_while_the_old_rows_answer_and_then_takes_their_place,
    a_rebuild_that_was_interrupted_goes_on_after_a_restart,
);

/// How many events each account has; the second version renames the column.
#[derive(Debug)]
pub(crate) struct Counts<const VERSION: u32>;

impl<const VERSION: u32> Counts<VERSION> {
    const COLUMN: &'static str = if VERSION == 1 { "events" } else { "changes" };

    fn count(
        _: &AccountEvent,
        meta: &phalanx_actors::projection::EventMeta<'_>,
        rows: &mut Rows<'_>,
    ) -> phalanx_actors::projection::Handled {
        let before = match rows.get("counts", meta.aggregate_id)? {
            Some(row) => row.integer(Self::COLUMN)?,
            None => 0,
        };
        let row = Row::default().with("id", meta.aggregate_id);
        rows.put("counts", row.with(Self::COLUMN, before + 1))
    }
}

impl<const VERSION: u32> Projection for Counts<VERSION> {
    const NAME: &'static str = "counts";
    const VERSION: u32 = VERSION;
    const DESCRIPTION: &'static str = "How many events each account has.";

    fn tables() -> Vec<Table> {
        vec![Table::new("counts", "id").text("id").integer(Self::COLUMN)]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(Self::count)
    }
}

async fn a_rebuild_beside_a_busy_view_fails_no_query_and_gives_the_same_rows(mut world: World) {
    for n in 0..40 {
        world.open(&format!("a-{n}"), "ada", "EUR");
    }
    for n in 0..2_000 {
        world.deposit(&format!("a-{}", n % 40), 1);
    }
    let projections = world.start(&registry::<Counts<1>>()).await;
    let views = projections.views();
    let before = all(views, "counts", &world).await;
    assert_eq!(before.len(), 40);
    views.rebuild("counts").await.unwrap();
    let again = views.rebuild("counts").await;
    assert!(
        matches!(again, Err(OperationError::Rebuilding)),
        "{again:?}"
    );
    let mut seen = 0;
    let mut last = 0;
    let mut n = 0_u64;
    while views.status("counts").unwrap().rebuild.is_some() {
        n += 1;
        world.deposit("a-0", 1);
        let page = views.list("counts", &[], &at_once()).await.unwrap();
        assert_eq!(rows(&page).len(), 40);
        // Reads are monotonic.
        let count = rows(&page)[0]["events"].as_u64().unwrap();
        assert!(count >= last, "{count} after {last}");
        last = count;
        seen += 1;
    }
    assert!(seen > 0);
    let after = all(views, "counts", &world).await;
    assert_eq!(after[0]["events"], 51 + n);
    assert_eq!(after[1..], before[1..]);

    // Nothing is left of the old build.
    let mut store = world.store().await;
    until("one build", async || {
        let text = match store.is_shared() {
            true => "SELECT count(*) FROM pg_tables WHERE tablename LIKE 'b%counts'",
            false => "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name LIKE 'b%'",
        };
        let types = [phalanx_actors::projection::ColumnType::Integer];
        let rows = store.rows(text, &[], &types).await.unwrap();
        rows == [[1_i64.into()]]
    })
    .await;
    projections.stop().await;
}

/// A failed swap stops and restarts the old build, while one of its failed projectors may still await a
/// restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_build_has_one_projector_however_often_it_is_to_be_started() {
    let world = World::new();
    let projections = world.start(&registry::<Counts<1>>()).await;
    let shared = &projections.views().0;
    let entry = &shared.entries.get("counts").unwrap();
    shared.fill(entry, &entry.live());
    // The first reply means that the projectors' start is queued, the second that it is done.
    for _ in 0..2 {
        let (reply, done) = tokio::sync::oneshot::channel();
        let leave = SupervisorMessage::StopBuild { build: -1, reply };
        shared.supervisor.send_message(leave).unwrap();
        done.await.unwrap();
    }
    let projectors = shared.supervisor.get_cell().get_children();
    assert_eq!(projectors.len(), 1);
    projections.stop().await;
}

/// A feed of remote shards whose commit positions are initially unknown.
#[derive(Debug, Default)]
struct Elsewhere {
    is_told: AtomicBool,
}

impl Feed for Elsewhere {
    fn committed_position(&self, _shard: ShardId) -> u64 {
        if self.is_told.load(Ordering::Acquire) {
            5
        } else {
            0
        }
    }

    fn read_committed(&self, _: &mut FeedCursor, _: usize) -> Result<Vec<Record>, JournalError> {
        Ok(Vec::new())
    }

    fn wait_committed(&self, _: ShardId, _: u64) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn unreadable_shards(&self) -> Vec<ShardId> {
        let unknown = !self.is_told.load(Ordering::Acquire);
        (0..SHARDS).filter(|_| unknown).collect()
    }
}

/// A node without replicas starts with offsets and known commit positions both at zero.
#[tokio::test(flavor = "multi_thread")]
async fn rows_have_not_caught_up_before_it_is_known_with_what() {
    let world = World::new();
    let projections = world.start(&registry::<Counts<1>>()).await;
    let build = projections.views().0.entries.get("counts").unwrap().live();
    let feed = Elsewhere::default();
    let moment = Duration::from_millis(300);
    let caught_up = tokio::time::timeout(moment, build.catch_up(&feed)).await;
    assert!(caught_up.is_err(), "nobody has said how far the shards are");
    feed.is_told.store(true, Ordering::Release);
    let caught_up = tokio::time::timeout(moment, build.catch_up(&feed)).await;
    assert!(caught_up.is_err(), "nothing of it is in the rows");
    build.shards.iter().for_each(|progress| progress.advance(5));
    build.catch_up(&feed).await;
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_cannot_take_their_place_at_first_do_so_later() {
    let world = World::new();
    let projections = world.start(&registry::<Counts<1>>()).await;
    let views = projections.views();
    let shared = &views.0;
    let entry = &shared.entries.get("counts").unwrap();
    let definition = &entry.definition();
    let made = shared.writer.ask(|reply| Control::Create {
        definition: Arc::clone(definition),
        original: None,
        reply,
    });
    let next = Arc::new(made.await.unwrap().unwrap());
    // Another connection holds the write lock.
    let mut beside = world.store().await;
    beside.begin().await.unwrap();
    assert!(shared.start_rebuild(entry, Arc::clone(&next)));
    until("a swap that the writer has tried for long", async || {
        let asked = tokio::time::Instant::now();
        let build = entry.live();
        let offsets = |reply| Control::Offsets { build, reply };
        shared.writer.ask(offsets).await.unwrap().unwrap();
        asked.elapsed() > Duration::from_secs(2)
    })
    .await;
    assert_ne!(views.status("counts").unwrap().build, next.id);
    beside.roll_back().await;
    until("the swap", async || {
        views.status("counts").unwrap().build == next.id
    })
    .await;
    beside.close().await;
    projections.stop().await;
}

async fn a_new_version_is_built_while_the_old_rows_answer_and_then_takes_their_place(
    mut world: World,
) {
    world.open("a-1", "ada", "EUR");
    let projections = world.start(&registry::<Counts<1>>()).await;
    let first = all(projections.views(), "counts", &world).await;
    assert_eq!(first, [serde_json::json!({"id": "a-1", "events": 1})]);
    projections
        .views()
        .set_paused("counts", true)
        .await
        .unwrap();
    projections.stop().await;

    world.deposit("a-1", 5);
    let projections = world.start(&registry::<Counts<2>>()).await;
    let views = projections.views();
    // The view is paused, so the old rows stay observable.
    let status = views.status("counts").unwrap();
    assert_eq!(
        (status.version, status.rebuild.map(|r| r.version)),
        (1, Some(2))
    );
    let old = views.list("counts", &[], &at_once()).await.unwrap();
    // They lack the column that the new version has dropped.
    let shown = vec![serde_json::json!({"id": "a-1"})];
    assert_eq!((rows(&old), old.lag.events), (shown, 1));
    views.set_paused("counts", false).await.unwrap();
    // A query that waits beyond the old build's offsets gets the new rows.
    let new = views.list("counts", &[], &world.now()).await.unwrap();
    assert_eq!(rows(&new), [serde_json::json!({"id": "a-1", "changes": 2})]);
    assert_eq!(views.status("counts").unwrap().version, 2);
    projections.stop().await;
}

async fn a_rebuild_that_was_interrupted_goes_on_after_a_restart(mut world: World) {
    for n in 0..500 {
        world.open(&format!("a-{n}"), "ada", "EUR");
    }
    let projections = world.start(&registry::<Counts<1>>()).await;
    all(projections.views(), "counts", &world).await;
    projections.views().rebuild("counts").await.unwrap();
    projections.stop().await;
    let projections = world.start(&registry::<Counts<1>>()).await;
    let views = projections.views();
    until("the swap", async || {
        views.status("counts").unwrap().rebuild.is_none()
    })
    .await;
    assert_eq!(all(views, "counts", &world).await.len(), 500);
    projections.stop().await;
}
