//! A page of tied sort values reads only its own rows, not all ties.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use phalanx_actors::projection::Projection as _;
use phalanx_actors::views::{Dialect, ProjectionRegistry};
use phalanx_domain::views::Accounts;
use sqlx::Connection as _;

use crate::query::selection::Selection;
use crate::tests::kit::{World, on_both_stores, rows};

on_both_stores!(the_index_serves_the_first_page_of_equal_balances);

const ACCOUNTS: u64 = 3000;

async fn the_index_serves_the_first_page_of_equal_balances(mut world: World) {
    for number in 0..ACCOUNTS {
        world.open(&format!("a-{number:04}"), "ada", "EUR");
    }
    let mut registry = ProjectionRegistry::default();
    registry.register::<Accounts>().unwrap();
    let projections = world.start(&registry).await;
    let (views, table) = (projections.views(), &Accounts::tables()[0]);
    for sort in ["-balance_cents", "balance_cents"] {
        let query = [("sort".into(), sort.into()), ("limit".into(), "20".into())];
        let page = rows(&views.list("accounts", &query, &world.now()).await.unwrap());
        assert_eq!([&page[0]["id"], &page[19]["id"]], ["a-0000", "a-0019"]);

        let selection = Selection::parse(table, 1, &query).unwrap();
        let build = views.status("accounts").unwrap().build;
        let text = |dialect| {
            selection
                .statement(table, dialect, build)
                .0
                .replace('?', "21")
        };
        let work = match world.postgres {
            Some(_) => most_rows(&world, &text(Dialect::Postgres)),
            None => instructions(&world, text(Dialect::Sqlite)).await,
        };
        assert!((20..ACCOUNTS).contains(&work), "{sort}: {work}");
    }
    projections.stop().await;
}

/// The most rows that one step of PostgreSQL's plan has given.
fn most_rows(world: &World, statement: &str) -> u64 {
    let explain = "EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF)";
    let plan = world.sql(&format!(
        "SET search_path = phalanx; ANALYZE; {explain} {statement}"
    ));
    let count = |rest: &str| rest.split([' ', '.']).next().unwrap().parse().unwrap();
    plan.split("actual rows=").skip(1).map(count).max().unwrap()
}

/// Counts the statement's SQLite VM instructions.
async fn instructions(world: &World, statement: String) -> u64 {
    let url = format!("sqlite:{}?mode=ro", world.options().path.display());
    let mut connection = sqlx::SqliteConnection::connect(&url).await.unwrap();
    let count = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&count);
    let step = move || counter.fetch_add(1, Ordering::Relaxed) < u64::MAX;
    connection
        .lock_handle()
        .await
        .unwrap()
        .set_progress_handler(1, step);
    let query = sqlx::query(sqlx::AssertSqlSafe(statement));
    assert_eq!(query.fetch_all(&mut connection).await.unwrap().len(), 21);
    count.load(Ordering::Relaxed)
}
