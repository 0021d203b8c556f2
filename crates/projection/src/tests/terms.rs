//! What is stored for lists, floats and searchable columns, and deleting by a column.

use phalanx_actors::projection::{
    ColumnType, EventMeta, Handled, Key, Projection, Row, Rows, Subscriptions, Table, Value,
};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_domain::{Account, AccountEvent};

use super::super::*;
use super::kit::{World, all, on_both_stores, until};
use crate::store::sqlite::check::check;

on_both_stores!(
    terms_follow_their_rows,
    a_view_that_becomes_searchable_stays_current,
    a_build_that_an_older_writer_has_filled_is_replaced,
    sql_tools_see_floats_as_numbers,
);

/// A row per account and deposit amount, with the latest reference. Opening the account deletes its
/// rows.
#[derive(Debug)]
struct Notes<const SEARCHABLE: bool>;

fn handle(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let AccountEvent::MoneyDeposited {
        amount_cents,
        reference,
    } = event
    else {
        return rows.delete_where("notes", "account", meta.aggregate_id);
    };
    let title = reference.as_deref().unwrap_or_default();
    let row = Row::default()
        .with("id", format!("{}{amount_cents}", meta.aggregate_id))
        .with("account", meta.aggregate_id)
        .with("title", title)
        .with("tags", Value::list(title.split(',')))
        .with("quarter", *amount_cents as f64 / 4.0);
    rows.put("notes", row)
}

impl<const SEARCHABLE: bool> Projection for Notes<SEARCHABLE> {
    const NAME: &'static str = "notes";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "The references of deposits.";

    fn tables() -> Vec<Table> {
        let table = Table::new("notes", "id").text("id").text("account");
        let table = table.text("title").list("tags").float("quarter");
        let table = table.index(["account"]);
        match SEARCHABLE {
            true => vec![table.searchable(["title"])],
            false => vec![table],
        }
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Account>(handle)
    }
}

async fn start<const SEARCHABLE: bool>(world: &World) -> Projections {
    let mut registry = ProjectionRegistry::default();
    registry.register::<Notes<SEARCHABLE>>().unwrap();
    Box::pin(world.start(&registry)).await
}

fn note(world: &mut World, account: &str, amount_cents: i64, title: &str) {
    let deposited = AccountEvent::MoneyDeposited {
        amount_cents,
        reference: Some(title.to_owned()),
    };
    world.commit::<Account>(account, &[deposited]);
}

/// The texts that a statement gives.
async fn texts(world: &World, text: &str) -> Vec<String> {
    let mut store = Box::pin(world.store()).await;
    let rows = store.rows(text, &[], &[ColumnType::Text]).await.unwrap();
    store.close().await;
    let text = |value| match value {
        Value::Text(text) => text.to_string(),
        other => format!("{other:?}"),
    };
    rows.into_iter().flatten().map(text).collect()
}

/// The terms of a column as `key:term`, once the view has caught up.
async fn terms(projections: &Projections, world: &World, column: &str) -> Vec<String> {
    all(projections.views(), "notes", world).await;
    let build = projections.views().status("notes").unwrap().build;
    let text =
        format!("SELECT row_key || ':' || term FROM b{build}__{column} ORDER BY row_key, term");
    texts(world, &text).await
}

async fn terms_follow_their_rows(mut world: World) {
    note(&mut world, "a", 1, "Red wine,red,red");
    note(&mut world, "a", 2, "Tea");
    note(&mut world, "b", 1, "Tea");
    let projections = start::<true>(&world).await;
    assert_eq!(
        terms(&projections, &world, "title").await,
        ["a1:red", "a1:wine", "a2:tea", "b1:tea"]
    );
    assert_eq!(
        terms(&projections, &world, "tags").await,
        ["a1:Red wine", "a1:red", "a2:Tea", "b1:Tea"]
    );
    projections.stop().await;

    // After a restart, handlers overwrite rows that are not cached.
    note(&mut world, "a", 1, "White wine");
    let projections = start::<true>(&world).await;
    assert_eq!(
        terms(&projections, &world, "title").await,
        ["a1:white", "a1:wine", "a2:tea", "b1:tea"]
    );
    projections.stop().await;

    let projections = start::<true>(&world).await;
    all(projections.views(), "notes", &world).await;
    let mut follower = projections
        .views()
        .follow_within("notes", &[], None, None)
        .unwrap();
    assert!(matches!(follower.told(9), ChangeNotification::Reset { .. }));
    world.open("a", "ada", "EUR");
    assert_eq!(terms(&projections, &world, "title").await, ["b1:tea"]);
    assert_eq!(terms(&projections, &world, "tags").await, ["b1:Tea"]);
    assert_eq!(all(projections.views(), "notes", &world).await.len(), 1);
    let mut told = Vec::new();
    while let ChangeNotification::Changed(changes) = follower.told(9) {
        told.extend(changes.into_iter().flat_map(|(_, change)| change.rows));
    }
    told.sort();
    assert_eq!(told, [(Key::from("a1"), true), (Key::from("a2"), true)]);
    drop(follower);
    projections.stop().await;
    if world.postgres.is_none() {
        assert_eq!(check(&world.options().path).await.unwrap(), 3);
    }
}

async fn a_view_that_becomes_searchable_stays_current(mut world: World) {
    note(&mut world, "a", 1, "Tea");
    let projections = start::<false>(&world).await;
    all(projections.views(), "notes", &world).await;
    let before = projections.views().status("notes").unwrap().build;
    projections.stop().await;

    let mut registry = ProjectionRegistry::default();
    registry.register::<Notes<true>>().unwrap();
    let mut store = world.store().await;
    let stored = store.builds().await.unwrap().remove(0);
    let loaded = store.load(stored, registry.get("notes").unwrap()).await;
    assert!(loaded.unwrap().definition.is_some(), "it is still filled");
    store.close().await;

    note(&mut world, "a", 2, "Wine");
    let projections = start::<true>(&world).await;
    until("the build with the words answers", async || {
        projections.views().status("notes").unwrap().build > before
    })
    .await;
    assert_eq!(
        terms(&projections, &world, "title").await,
        ["a1:tea", "a2:wine"]
    );
    projections.stop().await;
}

async fn a_build_that_an_older_writer_has_filled_is_replaced(mut world: World) {
    note(&mut world, "a", 1, "Thé");
    start::<true>(&world).await.stop().await;

    let mut registry = ProjectionRegistry::default();
    registry.register::<Notes<true>>().unwrap();
    let mut older = std::sync::Arc::clone(registry.get("notes").unwrap());
    std::sync::Arc::make_mut(&mut older).tables[1].indexes.pop();
    let mut store = Box::pin(world.store()).await;
    let state = crate::state::stored::BuildState::Building;
    let begun = Box::pin(store.create(&older, state)).await.unwrap().id;
    store.close().await;

    let projections = start::<true>(&world).await;
    until("a later build answers", async || {
        projections.views().status("notes").unwrap().build > begun
    })
    .await;
    assert_eq!(
        terms(&projections, &world, "title").await,
        ["a1:thé", "a1:~the"]
    );
    projections.stop().await;
}

async fn sql_tools_see_floats_as_numbers(mut world: World) {
    for cents in [-1, 10, 41] {
        note(&mut world, "a", cents, "Tea");
    }
    let projections = start::<false>(&world).await;
    all(projections.views(), "notes", &world).await;
    let text = "SELECT CAST(sum(quarter) AS TEXT) FROM notes";
    assert_eq!(texts(&world, text).await, ["12.5"]);
    projections.stop().await;
}
