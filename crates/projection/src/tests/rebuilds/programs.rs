//! A new binary, with or without changes to a view of the same version.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use phalanx_actors::projection::{
    Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
};
use phalanx_actors::{Aggregate, Context};
use phalanx_answers::projections::Activity;
use phalanx_domain::{Account, AccountEvent, Order};
use phalanx_journal::MemoryDisk;

use super::purges::{MARKER, erase, holds_marker, purge, purged};
use super::registry;
use crate::state::notes::{Comparison, RuntimeVersion};
use crate::state::sample::Sample;
use crate::tests::kit::{World, all, on_both_stores, rows, until, writes};
use crate::{Freshness, NodeOptions, Projections};

on_both_stores!(
    each_change_rebuilds_the_view_and_the_same_code_does_not,
    an_erased_aggregate_leaves_the_sample_and_causes_no_rebuild,
    a_rebuild_that_the_former_program_began_is_not_trusted,
    a_change_that_the_sample_misses_rebuilds_scoped_rows,
    a_change_that_the_sample_misses_is_reported_for_shared_rows,
);

macro_rules! view {
    ($type:ident, $subscriptions:expr) => {
        /// `EDIT` numbers the revisions of its source code.
        #[derive(Debug)]
        struct $type<const EDIT: i64>;

        impl<const EDIT: i64> Projection for $type<EDIT> {
            const NAME: &'static str = "view";
            const VERSION: u32 = 1;
            const DESCRIPTION: &'static str = "A view under test.";

            fn tables() -> Vec<Table> {
                vec![Table::new("view", "id").text("id").integer("n")]
            }

            fn subscriptions() -> Subscriptions {
                $subscriptions
            }
        }
    };
}

fn none() -> Subscriptions {
    Subscriptions::default()
}

fn update(rows: &mut Rows<'_>, id: &str, change: impl FnOnce(i64) -> i64) -> Handled {
    let before = rows
        .get("view", id)?
        .map_or(Ok(0), |row| row.integer("n"))?;
    rows.put(
        "view",
        Row::default().with("id", id).with("n", change(before)),
    )
}

// Edit 1 counts openings, 2 differs only when two accounts update one row, and 3 has another
// source.
view!(Total, {
    let total = none().on::<Account>(|event, _, rows| match event {
        AccountEvent::MoneyDeposited { amount_cents, .. } => {
            update(rows, "sum", |n| n + amount_cents)
        }
        _ if EDIT == 0 => Ok(()),
        _ => update(
            rows,
            "opened",
            |n| if EDIT == 1 { n + 1 } else { n * 10 + 1 },
        ),
    });
    match EDIT {
        3 => total.on::<Order>(|_, _, _| Ok(())),
        _ => total,
    }
});

view!(
    Balances,
    none().of_state_as::<Edited<EDIT>>(|state, _| Some(Row::default().with("n", state.0)))
);

/// A balance, a number that no row shows, and a set without a stable order.
type State = (i64, i64, HashSet<i64>);

#[derive(Debug)]
struct Edited<const EDIT: i64>;

impl<const EDIT: i64> Aggregate for Edited<EDIT> {
    const TYPE: &'static str = Account::TYPE;
    const DESCRIPTION: &'static str = "An account.";
    type State = State;
    type Command = <Account as Aggregate>::Command;
    type Event = AccountEvent;
    type Rejection = <Account as Aggregate>::Rejection;

    fn decide(
        _: &State,
        _: Self::Command,
        _: &Context<'_>,
    ) -> Result<Vec<AccountEvent>, Self::Rejection> {
        Ok(Vec::new())
    }

    fn evolve((balance, private, amounts): &mut State, event: &AccountEvent) {
        match event {
            AccountEvent::MoneyDeposited { amount_cents, .. } => {
                *balance += amount_cents;
                amounts.insert(*amount_cents);
            }
            _ => *private = EDIT,
        }
    }
}

async fn start<P: Projection>(world: &World, program: u64) -> Projections {
    let node = NodeOptions::default();
    let registry = registry::<P>();
    let started = Projections::open(program, node, &registry, world.options(), world.deps());
    let projections = Box::pin(started).await.unwrap();
    writes(&projections).await;
    projections
}

/// Waits until the live build is current, and sampled and compared by this binary.
async fn settle(projections: &Projections, world: &World) -> Arc<Sample> {
    let views = projections.views();
    let entry = views.0.entries.get("view").unwrap();
    all(views, "view", world).await;
    let mut sample = None;
    until("a sample", async || {
        views.0.begin_upkeep();
        let (is_alone, live) = (entry.builds().len() == 1, entry.live());
        let is_due = views.0.needs_sample(&live, &entry.definition());
        let notes = live.notes.lock().clone().unwrap_or_default();
        sample = notes
            .sample
            .filter(|it| it.program == views.0.program && !it.probes.is_empty());
        let is_compared = notes.comparison != Some(Comparison::Pending);
        is_alone && is_compared && !is_due && !notes.needs_rebuild && sample.is_some()
    })
    .await;
    sample.unwrap()
}

/// Runs as the binary `program`. Returns the final view build's id and values.
async fn run<P: Projection>(world: &World, program: u64) -> (i64, Vec<i64>) {
    let projections = start::<P>(world, program).await;
    settle(&projections, world).await;
    let rows = all(projections.views(), "view", world).await;
    let status = projections.views().status("view").unwrap();
    assert_eq!(status.state, Activity::Running);
    projections.stop().await;
    (
        status.build,
        rows.iter().map(|row| row["n"].as_i64().unwrap()).collect(),
    )
}

/// Deposits of 5,050 cents, with one other event far from both ends.
fn long_stream<A: Aggregate<Event = AccountEvent>>(world: &mut World, id: &str) {
    for amount_cents in 1..=100 {
        let reference = None;
        world.commit::<A>(
            id,
            &[AccountEvent::MoneyDeposited {
                amount_cents,
                reference,
            }],
        );
        if amount_cents == 60 {
            let (owner, currency) = ("ada".to_owned(), "EUR".to_owned());
            world.commit::<A>(id, &[AccountEvent::AccountOpened { owner, currency }]);
        }
    }
}

async fn each_change_rebuilds_the_view_and_the_same_code_does_not(mut world: World) {
    long_stream::<Account>(&mut world, "a");
    long_stream::<Account>(&mut world, "b");
    assert_eq!(run::<Total<0>>(&world, 1).await, (1, vec![10_100]));
    world.deposit("a", 1);
    assert_eq!(run::<Total<0>>(&world, 2).await, (1, vec![10_101]));
    assert_eq!(run::<Total<1>>(&world, 3).await, (2, vec![2, 10_101]));
    assert_eq!(run::<Total<2>>(&world, 4).await, (3, vec![11, 10_101]));
    assert_eq!(run::<Total<3>>(&world, 5).await, (4, vec![11, 10_101]));
    assert_eq!(run::<Total<0>>(&world, 1).await, (5, vec![10_101]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_private_state_rebuilds_the_view_and_the_order_of_a_set_does_not() {
    let mut world = World::new();
    long_stream::<Edited<0>>(&mut world, "a");
    assert_eq!(run::<Balances<0>>(&world, 1).await, (1, vec![5050]));
    assert_eq!(run::<Balances<0>>(&world, 2).await, (1, vec![5050]));
    assert_eq!(run::<Balances<1>>(&world, 3).await, (2, vec![5050]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_private_state_is_compared_with_its_tail() {
    let mut world = World::new();
    let deposit = |cents: i64| AccountEvent::MoneyDeposited {
        amount_cents: cents << 32,
        reference: None,
    };
    long_stream::<Edited<0>>(&mut world, "a");
    world.commit::<Edited<0>>("a", &Vec::from_iter((-1000..=1000).map(deposit)));
    assert_eq!(run::<Balances<0>>(&world, 1).await, (1, vec![5050]));
    for program in 1..=3 {
        world.commit::<Edited<0>>("a", &[deposit(2000 + program), deposit(-2000 - program)]);
        let program = program.cast_unsigned();
        assert_eq!(run::<Balances<0>>(&world, program).await, (1, vec![5050]));
    }
    assert_eq!(run::<Balances<1>>(&world, 4).await, (2, vec![5050]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_differs_adds_nothing_to_the_former_rows() {
    let mut world = World::new();
    world.open("a", "ada", "EUR");
    world.open("b", "bob", "EUR");
    let former = start::<Total<1>>(&world, 1).await;
    settle(&former, &world).await;
    former.views().set_paused("view", true).await.unwrap();
    former.stop().await;
    world.open("c", "cy", "EUR");

    // The pause lets the test block the rebuild first.
    let projections = start::<Total<3>>(&world, 2).await;
    let views = projections.views();
    let planning = views.0.planning.lock().await;
    views.set_paused("view", false).await.unwrap();
    until("the difference", async || {
        views.status("view").unwrap().state == Activity::Outdated
    })
    .await;
    let page = views
        .list("view", &[], &Freshness::default())
        .await
        .unwrap();
    assert_eq!(rows(&page)[0]["n"], 2);
    assert_eq!(page.lag.events, 1);
    drop(planning);
    assert_eq!(all(views, "view", &world).await[0]["n"], 111);
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_differ_in_each_run_cause_no_rebuild() {
    static RUNS: AtomicI64 = AtomicI64::new(0);
    view!(
        Unstable,
        none().on::<Account>(|_, _, rows| update(rows, "n", |_| RUNS.fetch_add(1, Ordering::Relaxed)))
    );
    let mut world = World::new();
    world.deposit("a", 1);
    assert_eq!(
        run::<Unstable<0>>(&world, 1).await,
        run::<Unstable<0>>(&world, 2).await
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rows_of_a_release_without_samples_get_one_without_a_new_event() {
    let mut world = World::new();
    long_stream::<Account>(&mut world, "a");
    run::<Total<0>>(&world, 1).await;
    let mut store = world.store().await;
    for key in ["notes 1", "sample 1"] {
        store.clear_note(key).await.unwrap();
    }
    store.close().await;
    assert_eq!(run::<Total<0>>(&world, 2).await, (1, vec![5050]));
    assert_eq!(run::<Total<1>>(&world, 3).await, (2, vec![1, 5050]));
}

async fn an_erased_aggregate_leaves_the_sample_and_causes_no_rebuild(mut world: World) {
    view!(
        Counts,
        none().per_aggregate().on::<Account>(|_, meta, rows| update(
            rows,
            meta.aggregate_id,
            |n| n + 1
        ))
    );
    world.open(MARKER, "ada", "EUR");
    world.deposit("gone", 1);
    world.deposit("kept", 1);
    run::<Counts<0>>(&world, 1).await;
    erase(&mut world, "gone");
    let projections = start::<Counts<0>>(&world, 2).await;
    let (sample, views) = (settle(&projections, &world).await, projections.views());
    assert!(sample.probes.iter().any(|it| it.pick.stream.id() == MARKER));
    assert_eq!(views.status("view").unwrap().build, 1);

    // A paused view takes no new sample.
    views.set_paused("view", true).await.unwrap();
    erase(&mut world, MARKER);
    purged(views, purge(&mut world, MARKER)).await;
    assert!(!holds_marker(&world).await);
    projections.stop().await;
}

async fn a_rebuild_that_the_former_program_began_is_not_trusted(mut world: World) {
    long_stream::<Account>(&mut world, "a");
    for (program, is_sampled) in [(1, true), (3, false)] {
        let projections = start::<Total<0>>(&world, program).await;
        settle(&projections, &world).await;
        let shared = &projections.views().0;
        let entry = shared.entries.get("view").unwrap();
        // Fill a new build without swapping.
        let planning = shared.planning.lock().await;
        let next = shared.writer.ask(|reply| super::Control::Create {
            definition: entry.definition(),
            original: None,
            reply,
        });
        let next = Arc::new(next.await.unwrap().unwrap());
        shared.fill(&entry, &next);
        next.catch_up(&*shared.feed).await;
        if is_sampled {
            crate::Shared::reserve(&entry, &next);
            let sample = || next.notes.lock().clone()?.sample;
            until("its sample", async || {
                sample().is_some_and(|it| !it.probes.is_empty())
            })
            .await;
        }
        entry.is_withdrawn.store(true, Ordering::Relaxed);
        drop(planning);
        projections.stop().await;
        assert_eq!(run::<Total<1>>(&world, program + 1).await.1, [1, 5050]);
    }
}

// Edits 0 and 1 give a row to the deposit of 50 cents alone, which is in no sample. Edits from 10 on have shared rows.
view!(Rare, {
    let rare = none().on::<Account>(|event, meta, rows| match event {
        AccountEvent::MoneyDeposited { amount_cents, .. } => {
            let is_rare = *amount_cents == 50;
            match (EDIT % 10, is_rare) {
                (0, true) => update(rows, &format!("{}/rare", meta.aggregate_id), |_| 1),
                (1, true) => update(rows, &format!("{}/rare", meta.aggregate_id), |_| 2),
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    });
    match EDIT {
        ..10 => rare.per_aggregate(),
        _ => rare,
    }
});

async fn a_change_that_the_sample_misses_rebuilds_scoped_rows(mut world: World) {
    long_stream::<Account>(&mut world, "a");
    assert_eq!(run::<Rare<0>>(&world, 1).await, (1, vec![1]));
    assert_eq!(run::<Rare<0>>(&world, 2).await, (1, vec![1]));
    // The row changes, goes, and returns.
    assert_eq!(run::<Rare<1>>(&world, 3).await, (2, vec![2]));
    assert_eq!(run::<Rare<2>>(&world, 4).await, (3, vec![]));
    assert_eq!(run::<Rare<0>>(&world, 5).await, (4, vec![1]));
}

async fn a_change_that_the_sample_misses_is_reported_for_shared_rows(mut world: World) {
    async fn differs<P: Projection>(world: &World, program: u64) -> (i64, bool) {
        let projections = start::<P>(world, program).await;
        settle(&projections, world).await;
        let status = projections.views().status("view").unwrap();
        projections.stop().await;
        (status.build, status.differs)
    }
    for id in ["a", "b", "c"] {
        long_stream::<Account>(&mut world, id);
    }
    assert_eq!(differs::<Rare<10>>(&world, 1).await, (1, false));
    assert_eq!(differs::<Rare<10>>(&world, 2).await, (1, false));
    assert_eq!(differs::<Rare<11>>(&world, 3).await, (1, true));
    assert_eq!(differs::<Rare<11>>(&world, 3).await, (1, true));
    assert_eq!(differs::<Rare<10>>(&world, 4).await, (1, false));
}

// Edit 1 adds a scope.
view!(Tally, {
    let tally = none().on::<Account>(|_, meta, rows| update(rows, meta.aggregate_id, |n| n + 1));
    match EDIT {
        0 => tally,
        _ => tally.per_aggregate(),
    }
});

#[tokio::test(flavor = "multi_thread")]
async fn a_view_that_gains_a_scope_stays_current_until_its_rebuild_ends() {
    const RESERVE: u64 = 1 << 30;
    let disk = MemoryDisk::inline();
    let mut world = World::on_disk(disk.clone(), RESERVE);
    world.open("a", "ada", "EUR");
    world.open("b", "bob", "EUR");
    assert_eq!(run::<Tally<0>>(&world, 1).await, (1, vec![1, 1]));

    // Enough disk space for live views, but not for rebuilds.
    disk.set_free_bytes(3 * RESERVE - 1);
    let projections = start::<Tally<1>>(&world, 2).await;
    let views = projections.views();
    let entry = views.0.entries.get("view").unwrap();
    until("the comparison", async || {
        views.0.begin_upkeep();
        let notes = entry.live().notes.lock().clone().unwrap_or_default();
        notes.sample.is_some_and(|it| it.program == 2)
    })
    .await;
    world.deposit("a", 5);
    erase(&mut world, "b");
    let record = purge(&mut world, "b");
    let expected = [serde_json::json!({"id": "a", "n": 2})];
    assert_eq!(all(views, "view", &world).await, expected);
    assert_eq!((entry.live().id, views.is_outdated("view")), (1, false));
    // The old rows predate the scope, so they cannot be purged by key.
    assert_eq!(views.awaiting_purge_rebuild().await, ["view"]);

    disk.set_free_bytes(4 * RESERVE);
    purged(views, record).await;
    assert_eq!(all(views, "view", &world).await, expected);
    assert_eq!(entry.live().id, 2);
    projections.stop().await;
}

static HAS_FUNCTION: AtomicBool = AtomicBool::new(false);

view!(
    Calling,
    none().on::<Account>(|_, meta, rows| {
        if HAS_FUNCTION.load(Ordering::Relaxed) && meta.aggregate_id == "a" {
            update(rows, "a", |n| n + 1)
        } else {
            Err(HandlerError::refused("not a function"))
        }
    })
);

/// The code id stays the same, as a module's revision does when Phalanx is upgraded.
#[tokio::test(flavor = "multi_thread")]
async fn a_newer_module_runtime_retries_dead_letters() {
    let mut world = World::new();
    world.open("a", "ada", "EUR");
    world.open("b", "bob", "EUR");
    let projections = Box::pin(start::<Calling<0>>(&world, 1)).await;
    assert!(all(projections.views(), "view", &world).await.is_empty());
    let build = projections.views().status("view").unwrap().build;
    projections.stop().await;

    let mut store = Box::pin(world.store()).await;
    let mut notes = store.build_notes(build).await.unwrap();
    assert!(!notes.runtime.is_older());
    notes.runtime = RuntimeVersion::unrecorded();
    store.set_build_notes(build, &notes).await.unwrap();
    store.close().await;

    HAS_FUNCTION.store(true, Ordering::Relaxed);
    let projections = Box::pin(start::<Calling<0>>(&world, 1)).await;
    let views = projections.views();
    let entry = views.0.entries.get("view").unwrap();
    until("the end of the retries", async || {
        let notes = entry.live().notes.lock().clone();
        notes.is_some_and(|it| !it.runtime.is_older())
    })
    .await;
    assert_eq!(all(views, "view", &world).await.len(), 1);
    let status = views.status("view").unwrap();
    assert_eq!((status.build, status.dead_letters), (build, 1));
    projections.stop().await;
}
