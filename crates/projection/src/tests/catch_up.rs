//! Views that are held back until they have caught up, as the library's callers see them.

use phalanx_actors::projection::Projection;
use phalanx_actors::views::ProjectionRegistry;

use super::super::*;
use super::kit::{World, all, at_once, on_both_stores, rows, until};
use super::rebuilds::Counts;

on_both_stores!(
    no_read_is_answered_before_the_ends_of_all_shards_are_in_the_rows,
    an_empty_view_of_an_empty_journal_answers_the_first_query,
    the_rows_of_an_older_version_answer_but_deny_no_row,
    a_view_stays_whole_through_a_rebuild,
    a_rebuild_ends_only_at_the_ends_of_all_shards,
);

async fn held_back<P: Projection>(world: &World) -> Projections {
    let mut registry = ProjectionRegistry::default();
    registry.register::<P>().unwrap();
    let projections = world.start(&registry).await;
    projections.views().hold_back(None);
    projections
}

fn ends(world: &World) -> Vec<u64> {
    world.ends().iter().map(|end| end.number).collect()
}

/// Runs `test` while the views catch up with `ends`.
async fn catching_up(views: &Views, ends: Vec<u64>, test: impl Future<Output = ()>) {
    tokio::select! {
        () = views.catch_up_with(&ends) => unreachable!("it runs until it is dropped"),
        () = Box::pin(test) => {}
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, ViewError>) {
    let is_refusal = |reason: &str| reason.contains("`counts` has not caught up");
    assert!(
        matches!(&result, Err(ViewError::Away { reason }) if is_refusal(reason)),
        "{result:?}"
    );
}

async fn no_read_is_answered_before_the_ends_of_all_shards_are_in_the_rows(mut world: World) {
    let last = world.open("a-1", "ada", "EUR");
    let projections = held_back::<Counts<1>>(&world).await;
    let views = projections.views();
    // The leader has an event that has not arrived here.
    let mut ends = ends(&world);
    ends[last.shard as usize] += 1;
    catching_up(views, ends, async {
        assert_refused(views.row("counts", "a-1", &at_once()).await);
        assert_refused(views.list("counts", &[], &at_once()).await);
        assert_refused(views.follow_within("counts", &[], None, None));
        world.deposit("a-1", 5);
        assert_eq!(all(views, "counts", &world).await[0]["events"], 2);
        let absent = views.row("counts", "a-2", &at_once()).await;
        assert!(matches!(absent, Err(ViewError::NoRow { .. })), "{absent:?}");
        assert!(views.follow_within("counts", &[], None, None).is_ok());
    })
    .await;
    projections.stop().await;
}

async fn an_empty_view_of_an_empty_journal_answers_the_first_query(world: World) {
    let projections = held_back::<Counts<1>>(&world).await;
    let views = projections.views();
    catching_up(views, ends(&world), async {
        let page = views.list("counts", &[], &at_once()).await.unwrap();
        assert!(rows(&page).is_empty());
    })
    .await;
    projections.stop().await;
}

async fn the_rows_of_an_older_version_answer_but_deny_no_row(mut world: World) {
    world.open("a-1", "ada", "EUR");
    let projections = held_back::<Counts<1>>(&world).await;
    let views = projections.views();
    catching_up(views, ends(&world), async {
        all(views, "counts", &world).await;
    })
    .await;
    // This keeps the next version from being built.
    views.set_paused("counts", true).await.unwrap();
    projections.stop().await;

    let projections = held_back::<Counts<2>>(&world).await;
    let views = projections.views();
    catching_up(views, ends(&world), async {
        world.open("a-2", "ada", "EUR");
        assert!(views.row("counts", "a-1", &at_once()).await.is_ok());
        assert_refused(views.row("counts", "a-2", &at_once()).await);
        views.set_paused("counts", false).await.unwrap();
        assert_eq!(all(views, "counts", &world).await.len(), 2);
        until("the new version is whole", async || {
            views.coverage("counts") == Some(Coverage::Whole)
        })
        .await;
    })
    .await;
    projections.stop().await;
}

async fn a_view_stays_whole_through_a_rebuild(mut world: World) {
    world.open("a-1", "ada", "EUR");
    let projections = held_back::<Counts<1>>(&world).await;
    let views = projections.views();
    catching_up(views, ends(&world), async {
        all(views, "counts", &world).await;
    })
    .await;
    // `catch_up_with` has ended, so the new build must inherit its coverage.
    let before = views.status("counts").unwrap().build;
    views.rebuild("counts").await.unwrap();
    until("the swap", async || {
        views.status("counts").unwrap().build != before
    })
    .await;
    assert_eq!(views.coverage("counts"), Some(Coverage::Whole));
    projections.stop().await;
}

async fn a_rebuild_ends_only_at_the_ends_of_all_shards(mut world: World) {
    let last = world.open("a-1", "ada", "EUR");
    let projections = held_back::<Counts<1>>(&world).await;
    let views = projections.views();
    let status = || views.status("counts").unwrap();
    until("the first fill", async || status().lag.events == 0).await;
    let before = status().build;
    views.rebuild("counts").await.unwrap();
    until("the end of the local log", async || {
        status().rebuild.is_none_or(|it| it.events_left == 0)
    })
    .await;
    let mut ends = ends(&world);
    ends[last.shard as usize] += 1;
    // First the ends are unknown. Then the leader has an event that has not arrived here.
    for known in [None, Some(ends.as_slice())] {
        views.hold_back(known);
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        assert_eq!(status().build, before);
    }
    world.deposit("a-1", 5);
    until("the swap", async || status().build != before).await;
    projections.stop().await;
}
