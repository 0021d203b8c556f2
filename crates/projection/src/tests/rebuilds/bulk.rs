//! Rebuilds that are far behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::projection::{HandlerError, Projection, Row, Subscriptions, Table};
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};
use phalanx_journal::Journal;

use super::purges::{MARKER, erase, holds_marker, purge, purged};
use super::registry;
use crate::pipeline::projector::ProjectorMessage;
use crate::state::build::Build;
use crate::store::sqlite::check::check;
use crate::tests::kit::{Accounts, World, all, at_once, on_both_stores, rows, until, writes};
use crate::{NodeOptions, ProjectionDeps, ProjectionOptions, Projections, Views};

on_both_stores!(
    many_flushes_give_the_same_rows_terms_and_dead_letters,
    buffered_rows_survive_a_stop_and_not_an_erasure,
    a_scan_by_column_sees_buffered_rows,
    a_first_fill_is_a_bulk_load_that_survives_a_stop,
    the_live_build_runs_until_a_promoted_one_has_flushed_and_caught_up,
);

const ACCOUNTS: i64 = 90;
const OPEN: u64 = u64::MAX;

/// A row per event. A deposit of 0 cents fails if `IS_SCOPED`, and otherwise deletes the account's rows.
#[derive(Debug)]
struct Entries<const IS_SCOPED: bool>;

impl<const IS_SCOPED: bool> Projection for Entries<IS_SCOPED> {
    const NAME: &'static str = "entries";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "A view under test.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new("entries", "id")
                .text("id")
                .text("account")
                .index(["account"]),
        ]
    }

    fn subscriptions() -> Subscriptions {
        let none = Subscriptions::default();
        let none = if IS_SCOPED {
            none.per_aggregate()
        } else {
            none
        };
        none.on::<Account>(|event, meta, rows| {
            if let AccountEvent::MoneyDeposited {
                amount_cents: 0, ..
            } = event
            {
                return match IS_SCOPED {
                    true => Err(HandlerError::refused("no amount")),
                    false => rows.delete_where("entries", "account", meta.aggregate_id),
                };
            }
            let id = format!("{}/{}", meta.aggregate_id, meta.sequence_number);
            rows.put(
                "entries",
                Row::default()
                    .with("id", id)
                    .with("account", meta.aggregate_id),
            )
        })
    }
}

/// Blocks projectors' reads between `closed_at` and `ends`.
#[derive(Debug)]
struct Gate {
    journal: Journal,
    ends: Vec<Position>,
    closed_at: AtomicU64,
}

impl Gate {
    fn open(world: &World) -> Arc<Self> {
        Arc::new(Self {
            journal: world.journal.clone(),
            ends: world.ends(),
            closed_at: AtomicU64::new(OPEN),
        })
    }

    fn close_at(&self, position: u64) {
        self.closed_at.store(position, Ordering::Relaxed);
    }
}

impl Feed for Gate {
    fn committed_position(&self, shard: ShardId) -> u64 {
        Feed::committed_position(&self.journal, shard)
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        Feed::read_committed(&self.journal, cursor, max_bytes)
    }

    fn fetch_types<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        types: &'a [&'static str],
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        Box::pin(async move {
            let closed =
                self.closed_at.load(Ordering::Relaxed)..self.ends[cursor.shard() as usize].number;
            // Let the purger through, which passes no types.
            if closed.contains(&cursor.position()) && !types.is_empty() {
                tokio::time::sleep(Duration::from_millis(5)).await;
                return Ok(Vec::new());
            }
            self.read_committed(cursor, max_bytes)
        })
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        Feed::wait_committed(&self.journal, shard, beyond)
    }
}

/// 1,800 events.
fn fill(world: &mut World) {
    for number in 0..20 * ACCOUNTS {
        let id = match number % ACCOUNTS {
            0 => MARKER.to_owned(),
            account => format!("a-{account}"),
        };
        if number < ACCOUNTS {
            world.open(&id, &format!("owner x{number}y"), "EUR");
        } else {
            world.deposit(&id, number);
        }
    }
}

async fn start(
    world: &World,
    registry: &ProjectionRegistry,
    gate: &Arc<Gate>,
    rebuild_buffer_bytes: usize,
) -> Projections {
    let node = NodeOptions {
        rebuild_buffer_bytes,
        ..NodeOptions::default()
    };
    let deps = ProjectionDeps {
        feed: Arc::<Gate>::clone(gate),
        ..world.deps()
    };
    let projections = Projections::start_on(node, registry, world.options(), deps)
        .await
        .unwrap();
    writes(&projections).await;
    projections
}

fn next(views: &Views, view: &str) -> Arc<Build> {
    views.0.entries.get(view).unwrap().builds().remove(1)
}

async fn buffered(views: &Views, position: u64) {
    let build = next(views, "entries");
    until("buffered events", async || {
        build
            .shards
            .iter()
            .all(|it| it.handled() >= position && it.is_buffered())
    })
    .await;
}

async fn swapped(views: &Views, view: &str) {
    until("the swap", async || {
        views.status(view).unwrap().rebuild.is_none()
    })
    .await;
}

async fn many_flushes_give_the_same_rows_terms_and_dead_letters(mut world: World) {
    fill(&mut world);
    world.deposit("a-7", 0);
    let mut registry = registry::<Accounts>();
    registry.register::<Entries<true>>().unwrap();
    let projections = start(&world, &registry, &Gate::open(&world), 8192).await;
    let views = projections.views();
    for view in ["accounts", "entries"] {
        let before = all(views, view, &world).await;
        views.rebuild(view).await.unwrap();
        swapped(views, view).await;
        assert_eq!(all(views, view, &world).await, before);
    }
    assert_eq!(views.status("entries").unwrap().dead_letters, 1);
    let search = [("owner[search]".into(), "x7y".into())];
    let found = views.list("accounts", &search, &world.now()).await.unwrap();
    assert_eq!(rows(&found).len(), 1);
    projections.stop().await;
    if world.postgres.is_none() {
        Box::pin(check(&world.options().path)).await.unwrap();
    }
}

async fn buffered_rows_survive_a_stop_and_not_an_erasure(mut world: World) {
    fill(&mut world);
    let (registry, gate) = (registry::<Entries<true>>(), Gate::open(&world));
    let projections = start(&world, &registry, &gate, 1 << 20).await;
    let views = projections.views();
    let mut wanted = all(views, "entries", &world).await;
    gate.close_at(50);
    views.rebuild("entries").await.unwrap();
    buffered(views, 50).await;
    assert!(views.status("entries").unwrap().rebuild.unwrap().percent > 0.0);
    projections.stop().await;

    gate.close_at(200);
    let projections = start(&world, &registry, &gate, 1 << 20).await;
    let views = projections.views();
    assert!(
        next(views, "entries")
            .shards
            .iter()
            .all(|it| it.reached() >= 50)
    );
    buffered(views, 200).await;
    // Some of the account's rows are stored, and some buffered. The purge deletes them ahead of the tombstone.
    erase(&mut world, MARKER);
    let record = purge(&mut world, MARKER);
    until("the deletions", async || {
        next(views, "entries").horizon().get(record.shard) >= record.number
    })
    .await;
    gate.close_at(OPEN);
    purged(views, record).await;
    swapped(views, "entries").await;
    wanted.retain(|row| row["account"] != MARKER);
    assert_eq!(all(views, "entries", &world).await, wanted);
    projections.stop().await;
    assert!(!Box::pin(holds_marker(&world)).await);
}

async fn a_scan_by_column_sees_buffered_rows(mut world: World) {
    fill(&mut world);
    world.deposit("a-7", 0);
    let gate = Gate::open(&world);
    let projections = start(&world, &registry::<Entries<false>>(), &gate, 1 << 20).await;
    let views = projections.views();
    let before = all(views, "entries", &world).await;
    assert_eq!(before.len(), 1780);
    gate.close_at(200);
    views.rebuild("entries").await.unwrap();
    buffered(views, 50).await;
    gate.close_at(OPEN);
    swapped(views, "entries").await;
    assert_eq!(all(views, "entries", &world).await, before);
    projections.stop().await;
}

/// Starts a rebuild of `entries` that stays in its buffer until the gate opens. Also returns the view's rows.
async fn held_rebuild(world: &mut World) -> (Projections, Arc<Gate>, Vec<serde_json::Value>) {
    fill(world);
    let gate = Gate::open(world);
    let projections = Box::pin(start(world, &registry::<Entries<false>>(), &gate, 1 << 20)).await;
    let before = all(projections.views(), "entries", world).await;
    gate.close_at(200);
    projections.views().rebuild("entries").await.unwrap();
    buffered(projections.views(), 50).await;
    (projections, gate, before)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_that_sqlite_refuses_is_reported_and_repeated() {
    let mut world = World::new();
    let (projections, gate, before) = Box::pin(held_rebuild(&mut world)).await;
    let views = projections.views();
    // Another connection holds the write lock.
    let mut store = Box::pin(world.store()).await;
    store.begin().await.unwrap();
    gate.close_at(OPEN);
    until("the failure in the status", async || {
        let rebuild = views.status("entries").unwrap().rebuild.unwrap();
        rebuild.failure.is_some()
    })
    .await;
    store.roll_back().await;
    store.close().await;
    swapped(views, "entries").await;
    assert_eq!(all(views, "entries", &world).await, before);
    projections.stop().await;
    Box::pin(check(&world.options().path)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_survives_an_error_and_a_lost_writer_lock_on_postgresql() {
    // The writer's session holds the lock.
    let lose_lock = "PERFORM pg_terminate_backend(pg_backend_pid())";
    for fault in ["RAISE 'injected'", lose_lock] {
        for is_sealed in [false, true] {
            let Some(world) = World::on_postgres("a failed flush") else {
                return;
            };
            Box::pin(fail_flush_once(world, fault, is_sealed)).await;
        }
    }
}

/// Runs `fault` in the transaction that completes staging or, if `is_sealed`, in one that applies staged rows.
async fn fail_flush_once(mut world: World, fault: &str, is_sealed: bool) {
    let (projections, gate, before) = Box::pin(held_rebuild(&mut world)).await;
    let views = projections.views();
    let build = next(views, "entries").id;
    let event = match is_sealed {
        true => {
            format!("INSERT ON phalanx.b{build}_entries FOR EACH ROW WHEN (NEW.account = 'a-89')")
        }
        false => {
            format!("UPDATE ON phalanx.phalanx_offsets FOR EACH ROW WHEN (NEW.build = {build})")
        }
    };
    // A rollback does not reset a sequence.
    world.sql(&format!(
        "CREATE SEQUENCE public.calls; \
         CREATE FUNCTION public.fault() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN IF nextval('public.calls') = 1 THEN {fault}; END IF; RETURN NEW; END $$; \
         CREATE TRIGGER fault BEFORE {event} EXECUTE FUNCTION public.fault()"
    ));
    gate.close_at(OPEN);
    until("the swap of the same build", async || {
        views.status("entries").unwrap().build == build
    })
    .await;
    assert_eq!(world.sql("SELECT last_value > 1 FROM public.calls"), "t");
    assert_eq!(all(views, "entries", &world).await, before);
    projections.stop().await;
}

/// Holds the view back as a node does, and returns its live build once that is suspended.
async fn suspended(views: &Views) -> Arc<Build> {
    views.hold_back(None);
    let live = views.0.entries.get("entries").unwrap().live();
    until("the suspension", async || {
        live.is_suspended.load(Ordering::Relaxed)
    })
    .await;
    live
}

async fn a_first_fill_is_a_bulk_load_that_survives_a_stop(mut world: World) {
    fill(&mut world);
    let (registry, gate) = (registry::<Entries<true>>(), Gate::open(&world));
    gate.close_at(0);
    let projections = start(&world, &registry, &gate, 1 << 20).await;
    let views = projections.views();
    suspended(views).await;
    gate.close_at(50);
    buffered(views, 50).await;
    assert!(views.status("entries").unwrap().rebuild.unwrap().percent > 0.0);
    assert!(views.list("entries", &[], &at_once()).await.is_err());
    assert!(views.follow_within("entries", &[], None, None).is_err());
    let rebuild = next(views, "entries").id;
    projections.stop().await;

    let projections = start(&world, &registry, &gate, 1 << 20).await;
    let views = projections.views();
    let first = suspended(views).await;
    // A batch that began before the suspension ends at the gate.
    for (shard, _) in first.by_shard() {
        let flush = |reply| ProjectorMessage::Flush { reply };
        views.0.ask_projector(&first, shard, flush).await.unwrap();
    }
    let before = first.positions();
    let ends: Vec<u64> = world.ends().iter().map(|end| end.number).collect();
    views.hold_back(Some(ends.as_slice()));
    gate.close_at(OPEN);
    swapped(views, "entries").await;
    assert_eq!(first.positions(), before);
    assert_eq!(views.status("entries").unwrap().build, rebuild);
    views.hold_back(Some(ends.as_slice()));
    assert_eq!(all(views, "entries", &world).await.len(), 1800);
    projections.stop().await;
}

async fn the_live_build_runs_until_a_promoted_one_has_flushed_and_caught_up(mut world: World) {
    fill(&mut world);
    let gate = Gate::open(&world);
    let projections = start(&world, &registry::<Entries<true>>(), &gate, 1 << 20).await;
    let views = projections.views();
    all(views, "entries", &world).await;
    gate.close_at(50);
    views.rebuild("entries").await.unwrap();
    buffered(views, 50).await;
    let (entry, new) = (
        views.0.entries.get("entries").unwrap(),
        next(views, "entries"),
    );
    let reads = async {
        until("the flush", async || {
            new.shards.iter().all(|it| it.reached() >= 50)
        })
        .await;
        world.deposit("a-7", 1);
        assert_eq!(all(views, "entries", &world).await.len(), 1801);
    };
    tokio::select! {
        _ = Box::pin(views.0.promote(&entry, &new)) => panic!("it has not caught up"),
        () = Box::pin(reads) => {}
    }
    gate.close_at(OPEN);
    swapped(views, "entries").await;
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_is_lent_only_once_it_is_no_longer_far_behind() {
    let Some(mut world) = World::on_postgres("loans of a bulk load") else {
        return;
    };
    fill(&mut world);
    let (registry, gate) = (registry::<Entries<true>>(), Gate::open(&world));
    let writer = start(&world, &registry, &gate, 1 << 20).await;
    let views = writer.views();
    all(views, "entries", &world).await;
    gate.close_at(0);
    views.rebuild("entries").await.unwrap();
    let options = ProjectionOptions {
        node: "non-writer".to_owned(),
        ..world.options()
    };
    let non_writer =
        Projections::start_on(NodeOptions::default(), &registry, options, world.deps());
    let non_writer = non_writer.await.unwrap();
    let (entry, new) = (
        views.0.entries.get("entries").unwrap(),
        next(views, "entries"),
    );
    until("a loan", async || entry.live().sharing.loan().is_some()).await;
    // Waits for the end of the lender's round.
    drop(views.0.planning.lock().await);
    assert!(new.sharing.loan().is_none());
    gate.close_at(50);
    buffered(views, 50).await;
    gate.close_at(OPEN);
    swapped(views, "entries").await;
    until("the new build's loan", async || {
        new.sharing.loan().is_some()
    })
    .await;
    non_writer.stop().await;
    writer.stop().await;
}
