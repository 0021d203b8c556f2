//! Unread views are updated lazily, which readers do not notice.

use std::time::Duration;

use phalanx_actors::views::ProjectionRegistry;

use super::super::*;
use super::kit::{Accounts, World, at_once, rows, until, writes};

/// Longer than any test.
const NEVER: Duration = Duration::from_secs(3600);

async fn start(world: &World) -> Projections {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let options = ProjectionOptions {
        unread_interval: NEVER,
        ..world.options()
    };
    let projections = Projections::start(&registry, options, world.deps());
    let projections = projections.await.unwrap();
    writes(&projections).await;
    projections
}

fn lag(views: &Views) -> u64 {
    views.status("accounts").unwrap().lag.events
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_who_looks_sees_what_was_put_off_and_the_next_ones_need_not_wait() {
    let mut world = World::new();
    for id in ["1", "2", "3", "4", "5", "6", "7", "8"] {
        world.open(id, "ada", "EUR");
    }
    assert!(world.ends().iter().all(|end| end.number > 0));
    let projections = start(&world).await;
    let views = projections.views();
    // Startup applies the existing events.
    until("a view that has begun", async || lag(views) == 0).await;
    for id in ["a", "b", "c"] {
        world.open(id, "ada", "EUR");
    }
    // After fifty commit intervals, nothing has been applied.
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(lag(views), 3);
    // On a busy machine, this may take a second read.
    until("the rows that were put off", async || {
        let page = views.list("accounts", &[], &at_once()).await.unwrap();
        rows(&page).len() == 11
    })
    .await;
    // The view now has a reader, so `unread_interval` no longer applies.
    let position = world.open("d", "ada", "EUR");
    let fresh = Freshness {
        after: vec![position],
        wait: Duration::from_secs(60),
    };
    views.row("accounts", "d", &fresh).await.unwrap();
    world.open("e", "ada", "EUR");
    until("a view that is read and follows", async || lag(views) == 0).await;
    projections.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_follows_changes_is_told_at_once() {
    let mut world = World::new();
    let projections = start(&world).await;
    let views = projections.views();
    let mut follower = views.follow_within("accounts", &[], None, None).unwrap();
    assert!(matches!(
        follower.told(10),
        ChangeNotification::Reset { .. }
    ));
    world.open("a", "ada", "EUR");
    follower.wait().await;
    assert!(matches!(follower.told(10), ChangeNotification::Changed(_)));
    projections.stop().await;
}
