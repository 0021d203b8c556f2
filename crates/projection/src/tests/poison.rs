//! Events that cannot be handled.

use std::sync::atomic::{AtomicBool, Ordering};

use phalanx_actors::projection::{
    EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};

use super::super::*;
use super::kit::{World, all, on_both_stores, until};

on_both_stores!(
    what_cannot_be_handled_is_set_aside_and_taken_in_later_in_order,
    what_an_attempt_has_changed_is_not_passed_over_after_a_restart,
    many_dead_letters_hold_back_their_own_aggregates_only,
);

/// Whether the handler below is broken.
static BROKEN: AtomicBool = AtomicBool::new(true);
/// Serializes the tests that use `BROKEN`.
static HANDLER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Records deposits. While `BROKEN`, it fails on an amount of 13 and panics on 31.
#[derive(Debug)]
struct Deposits;

impl Projection for Deposits {
    const NAME: &'static str = "deposits";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "What was paid in, as a text of all amounts.";

    fn tables() -> Vec<Table> {
        vec![Table::new("deposits", "id").text("id").text("amounts")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on_only::<Account, 1>(["MoneyDeposited"], count)
    }
}

fn count(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let AccountEvent::MoneyDeposited { amount_cents, .. } = event else {
        return Err(HandlerError::refused("not asked for"));
    };
    let before = rows.get("deposits", meta.aggregate_id)?;
    let before = before.map_or(Ok(String::new()), |row| {
        row.text("amounts").map(str::to_owned)
    })?;
    let amounts = format!("{before} {amount_cents}");
    let row = Row::default()
        .with("id", meta.aggregate_id)
        .with("amounts", amounts);
    rows.put("deposits", row)?;
    if BROKEN.load(Ordering::SeqCst) {
        assert_ne!(*amount_cents, 31, "thirty-one");
        if *amount_cents == 13 {
            return Err(HandlerError::refused("thirteen"));
        }
    }
    Ok(())
}

fn registry() -> ProjectionRegistry {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Deposits>().unwrap();
    registry
}

fn row(id: &str, amounts: &str) -> serde_json::Value {
    serde_json::json!({"id": id, "amounts": amounts})
}

/// The first notification after resuming from `id`.
fn first(views: &Views, id: &str) -> ChangeNotification {
    let id = ChangeId::parse(id, super::kit::SHARDS).unwrap();
    views
        .follow_within("deposits", &[], Some(id), None)
        .unwrap()
        .told(9)
}

async fn what_an_attempt_has_changed_is_not_passed_over_after_a_restart(mut world: World) {
    let _handler = HANDLER.lock().await;
    BROKEN.store(true, Ordering::SeqCst);
    let projections = world.start(&registry()).await;
    let views = projections.views();
    world.open("a-1", "ada", "EUR");
    for cents in [1, 13, 2] {
        world.deposit("a-1", cents);
    }
    assert_eq!(all(views, "deposits", &world).await, [row("a-1", " 1")]);
    let mut follower = views.follow_within("deposits", &[], None, None).unwrap();
    assert!(matches!(follower.told(9), ChangeNotification::Reset { .. }));
    let before = follower.id();
    BROKEN.store(false, Ordering::SeqCst);
    let letter = views.dead_letters("deposits", 0, 1).await.unwrap()[0].id;
    let mended = views.retry("deposits", letter, false).await.unwrap();
    assert!(mended.resolved, "{mended:?}");
    let told = follower.told(9);
    let ChangeNotification::Reset { reason, id, .. } = told else {
        panic!("{told:?}");
    };
    assert_eq!(reason, Reset::Lost);
    // No new events: every shard's offset is unchanged since the first id.
    projections.stop().await;
    let projections = world.start(&registry()).await;
    let views = projections.views();
    let told = first(views, &before);
    assert!(
        matches!(
            told,
            ChangeNotification::Reset {
                reason: Reset::TooOld,
                ..
            }
        ),
        "{told:?}"
    );
    let told = first(views, &id);
    assert!(matches!(told, ChangeNotification::Nothing), "{told:?}");
    projections.stop().await;
}

async fn what_cannot_be_handled_is_set_aside_and_taken_in_later_in_order(mut world: World) {
    let _handler = HANDLER.lock().await;
    BROKEN.store(true, Ordering::SeqCst);
    let projections = world.start(&registry()).await;
    for id in ["a-1", "a-2", "a-3"] {
        world.open(id, "ada", "EUR");
        world.deposit(id, 1);
    }
    world.deposit("a-1", 13);
    world.deposit("a-2", 31);
    for n in 2..6 {
        for id in ["a-1", "a-2", "a-3"] {
            world.deposit(id, n);
        }
    }
    let views = projections.views();
    let expected = [row("a-1", " 1"), row("a-2", " 1"), row("a-3", " 1 2 3 4 5")];
    assert_eq!(all(views, "deposits", &world).await, expected);

    let letters = views.dead_letters("deposits", 0, 10).await.unwrap();
    let mut told: Vec<_> = letters
        .iter()
        .map(|l| {
            (
                &*l.details.event.aggregate_id,
                l.details.event.sequence_number,
                l.details.event.attempts,
                l.reason.contains("thirt"),
            )
        })
        .collect();
    told.sort_unstable();
    assert_eq!(told, [("a-1", 3, 1, true), ("a-2", 3, 1, true)]);
    let letter = |id: &str| {
        letters
            .iter()
            .find(|l| l.details.event.aggregate_id == id)
            .unwrap()
            .id
    };
    assert_eq!(
        letters[0].details.event.event_type.as_deref(),
        Some("MoneyDeposited")
    );
    until("both are counted", async || {
        views.status("deposits").unwrap().dead_letters == 2
    })
    .await;

    // A failed retry changes only the attempt count.
    let tried = views.retry("deposits", letter("a-1"), false).await.unwrap();
    assert!(!tried.resolved && tried.handled == 0, "{tried:?}");
    assert_eq!(all(views, "deposits", &world).await, expected);
    let again = views.dead_letters("deposits", 0, 10).await.unwrap();
    let again = again
        .iter()
        .find(|l| l.details.event.aggregate_id == "a-1")
        .unwrap();
    assert_eq!((again.id, again.details.event.attempts), (letter("a-1"), 2));

    // The dead letters survive a restart.
    projections.stop().await;
    let projections = world.start(&registry()).await;
    let views = projections.views();
    world.deposit("a-1", 6);
    world.deposit("a-2", 6);
    let expected = [row("a-1", " 1"), row("a-2", " 1"), row("a-3", " 1 2 3 4 5")];
    assert_eq!(all(views, "deposits", &world).await, expected);

    // Skipping the failing event applies the later ones.
    let skipped = views.retry("deposits", letter("a-2"), true).await.unwrap();
    assert!(skipped.resolved && skipped.handled == 5, "{skipped:?}");
    // With the handler fixed, a retry succeeds.
    BROKEN.store(false, Ordering::SeqCst);
    let mended = views.retry("deposits", letter("a-1"), false).await.unwrap();
    assert!(mended.resolved && mended.handled == 6, "{mended:?}");
    world.deposit("a-1", 7);
    world.deposit("a-2", 7);
    let expected = [
        row("a-1", " 1 13 2 3 4 5 6 7"),
        row("a-2", " 1 2 3 4 5 6 7"),
        row("a-3", " 1 2 3 4 5"),
    ];
    assert_eq!(all(views, "deposits", &world).await, expected);
    assert!(
        views
            .dead_letters("deposits", 0, 10)
            .await
            .unwrap()
            .is_empty()
    );
    until("the count", async || {
        views.status("deposits").unwrap().dead_letters == 0
    })
    .await;
    let gone = views.retry("deposits", letter("a-1"), false).await;
    assert!(matches!(gone, Err(OperationError::NoLetter)), "{gone:?}");
    projections.stop().await;
}

/// More dead letters than fit one lookup, and enough for false positives in the filter.
async fn many_dead_letters_hold_back_their_own_aggregates_only(mut world: World) {
    const EACH: u64 = 1200;
    let _handler = HANDLER.lock().await;
    BROKEN.store(true, Ordering::SeqCst);
    for n in 0..EACH {
        world.deposit(&format!("bad-{n}"), 13);
    }
    let projections = world.start(&registry()).await;
    assert!(
        all(projections.views(), "deposits", &world)
            .await
            .is_empty()
    );
    projections.stop().await;

    BROKEN.store(false, Ordering::SeqCst);
    for n in 0..EACH {
        world.deposit(&format!("bad-{n}"), 1);
        world.deposit(&format!("good-{n}"), 1);
    }
    let options = ProjectionOptions {
        batch_bytes: 1 << 20,
        ..world.options()
    };
    let projections = Projections::start(&registry(), options, world.deps()).await;
    let projections = projections.unwrap();
    super::kit::writes(&projections).await;
    let views = projections.views();
    let rows = all(views, "deposits", &world).await;
    assert_eq!(rows.len() as u64, EACH);
    let is_good = |row: &serde_json::Value| row["id"].as_str().unwrap().starts_with("good-");
    assert!(rows.iter().all(is_good));
    assert_eq!(views.status("deposits").unwrap().dead_letters, EACH);

    let letter = views
        .dead_letters("deposits", 0, 1)
        .await
        .unwrap()
        .remove(0);
    let retried = views.retry("deposits", letter.id, false).await.unwrap();
    assert!(retried.resolved && retried.handled == 2, "{retried:?}");
    assert_eq!(views.status("deposits").unwrap().dead_letters, EACH - 1);
    projections.stop().await;
    if world.postgres.is_none() {
        let path = world.options().path;
        let checked = crate::store::sqlite::check::check(&path).await;
        assert_eq!(checked.unwrap(), EACH + 1);
    }
}
